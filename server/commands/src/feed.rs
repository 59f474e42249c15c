//! Change feeds: FEED.CREATE, FEED.DROP, FEED.LIST.
//!
//! A feed is a stream to which the engine appends the changes of all keys with a prefix. Clients read it with
//! the commands of streams.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec, Scope};
use holdfast_engine::context::rules;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::handler::{Command, Merge, Spread};
use holdfast_engine::keyspace::View;
use holdfast_engine::keyspace::feeds::{ListedFeed, check_placement};
use holdfast_engine::record::{Value, feed_of, is_stream};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::stream::feed::{Rule, count_after, is_lost};
use holdfast_engine::value::stream::{Entries, Group as ConsumerGroup};

/// Most feeds of a keyspace. Each write compares its keys with all of them.
const FEEDS_MAX: usize = 64;

/// The greatest VALUES. A feed copies each value into its stream and into the record.
const VALUE_LEN_MAX: u64 = 64 << 20;

/// Longest EVENTS. There are fewer classes.
const LETTERS_MAX: usize = 32;

/// The classes of all changes. The others (`n`, `o`, `c`) report a change a second time.
const ALL_EVENTS: &[u8] = b"Ak";

const INCOMPLETE: CommandError = CommandError::known(
    "ERR a feed needs PREFIX and MAXLEN: FEED.CREATE stream PREFIX prefix MAXLEN count",
);

const BAD_LEN: CommandError = CommandError::known(
    "ERR MAXLEN must be at least 1: it is the number of entries that the feed keeps",
);

const BAD_EVENTS: CommandError = CommandError::known(
    "ERR EVENTS takes classes of notify-keyspace-events: use letters of 'Ag$lshzxetknoc'",
);

const BAD_VALUES: CommandError = CommandError::known("ERR VALUES must be 0 to 67108864 bytes");

const NO_FEED: CommandError =
    CommandError::known("ERR no such feed in this database: see FEED.LIST");

fn parse_rule(args: Args<'_>) -> Result<Rule, CommandError> {
    let (mut prefix, mut len_max, mut events, mut value_len_max) = (None, None, None, None);
    let mut options = Options::after(args, 2);
    while let Some(option) = options.next() {
        let value = options.value()?;
        let number = || integer(value).map(|number| u64::try_from(number).ok());
        if is(option, "PREFIX") && prefix.is_none() {
            prefix = Some(value);
        } else if is(option, "MAXLEN") && len_max.is_none() {
            len_max = Some(number()?.filter(|len| *len > 0).ok_or(BAD_LEN)?);
        } else if is(option, "EVENTS") && events.is_none() {
            let is_valid =
                (1..=LETTERS_MAX).contains(&value.len()) && EventClass::of_letters(value).is_some();
            events = Some(is_valid.then_some(value).ok_or(BAD_EVENTS)?);
        } else if is(option, "VALUES") && value_len_max.is_none() {
            value_len_max = Some(number()?.filter(|len| *len <= VALUE_LEN_MAX).ok_or(BAD_VALUES)?);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let (prefix, len_max) = prefix.zip(len_max).ok_or(INCOMPLETE)?;
    Ok(Rule {
        prefix: prefix.into(),
        events: events.unwrap_or(ALL_EVENTS).into(),
        len_max,
        value_len_max,
    })
}

/// The place of the value of PREFIX.
fn place_of_prefix(args: Args<'_>) -> Option<usize> {
    (3..args.len()).step_by(2).find(|place| is(args[place - 1], "PREFIX"))
}

/// `FEED.CREATE stream PREFIX prefix MAXLEN count [EVENTS classes] [VALUES max-bytes]`: OK. O(shards).
fn create(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, rule) = (args[1], parse_rule(args)?);
    if let Some(record) = view.peek(key) {
        let advice = match feed_of(record) {
            Some(_) => "a feed already: choose another name, or FEED.DROP it first",
            None if is_stream(record) => "an ordinary stream: choose another name, or DEL it first",
            None => return Err(CommandError::WRONG_TYPE),
        };
        return Err(CommandError::new(format!("BUSYKEY '{}' is {advice}", key.escape_ascii())));
    }
    if view.keyspace().feeds().iter().len() >= FEEDS_MAX {
        return Err(CommandError::new(format!(
            "ERR there may be at most {FEEDS_MAX} feeds: FEED.DROP one, or watch a shorter prefix with one feed"
        )));
    }
    if view.keyspace().group_rules().needs_colocation {
        check_placement(&view.keyspace().colocation(), key, &rule.prefix)?;
    }
    view.create_feed(key, rule, effects);
    effects.changed(1);
    Ok(Reply::Ok)
}

/// `FEED.DROP stream`: OK. Deletes a feed with its entries and consumer groups. O(shards).
fn drop(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    view.peek(key).and_then(feed_of).ok_or(NO_FEED)?;
    view.drop_feed(key, effects);
    effects.changed(1);
    effects.event(EventClass::GENERIC, "del", view.db(), key);
    Ok(Reply::Ok)
}

fn number(n: u64) -> Reply {
    Reply::Integer(i64::try_from(n).unwrap_or(i64::MAX))
}

fn map<const N: usize>(fields: [(&str, Reply); N]) -> Reply {
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name.as_bytes()), value)).into())
}

fn describe_group(entries: &Entries, name: &[u8], group: &ConsumerGroup) -> Reply {
    map([
        ("name", Reply::bulk(name)),
        ("lag", number(count_after(entries, group.last_id))),
        ("pending", Reply::count(group.pending().len())),
        ("gap", Reply::flag(is_lost(entries, group.last_id))),
    ])
}

fn describe(view: &View<'_>, feed: &ListedFeed) -> Option<Reply> {
    let ListedFeed { place, key, rule, .. } = feed;
    let Value::Object(Object::Stream(stream)) = view.stored(place.db, key)?.value() else {
        return None;
    };
    let entries = &stream.entries;
    let groups = stream.groups.iter().map(|(name, group)| describe_group(entries, name, group));
    Some(map([
        ("name", Reply::bulk(key)),
        ("db", number(place.db.0.into())),
        ("prefix", Reply::bulk(&rule.prefix)),
        ("maxlen", number(rule.len_max)),
        ("events", Reply::bulk(&rule.events)),
        ("values", rule.value_len_max.map_or(Reply::Nil, number)),
        ("length", number(entries.len())),
        ("last-seq", number(entries.added)),
        ("last-id", Reply::bulk(&entries.last_id.text())),
        ("groups", Reply::Array(groups.collect())),
    ]))
}

/// `FEED.LIST`: the feeds of all databases that the user may read, with their consumer groups. O(N) in those.
fn list(view: &View<'_>, _: Args<'_>) -> CommandResult {
    let feeds = view.keyspace().feeds();
    let visible = feeds.iter().filter(|feed| view.host().may_read_key(feed.place.db, &feed.key));
    Ok(Reply::Array(visible.filter_map(|feed| describe(view, feed)).collect()))
}

/// FEED.DROP. A cluster that replicates another server also runs it on its own.
pub const DROP: Command = Command::write("feed.drop", 2, Group::Stream, drop)
    .keys(&[KeySpec::one(1, Access::Delete)])
    .scope(Scope::All)
    .flags(Flags::ADMIN.with(Flags::NOSCRIPT))
    .for_feeds()
    .since_protocol(rules::FEEDS)
    .doc("holdfast 0.2", "O(1)", "stream", "Deletes a change feed with its entries.")
    .differs("Holdfast's own.");

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("feed.create", -2, Group::Stream, create)
        .keys(&[KeySpec::one(1, Access::Create)])
        .scope(Scope::All)
        .flags(Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::DENYOOM))
        .reads_prefix(place_of_prefix)
        .for_feeds()
        .since_protocol(rules::FEEDS)
        .doc(
            "holdfast 0.2",
            "O(1)",
            "stream PREFIX prefix MAXLEN count [EVENTS classes] [VALUES max-bytes]",
            "Creates a stream to which the server appends every change of the keys with a prefix.",
        )
        .differs("Holdfast's own."),
    DROP,
    Command::read("feed.list", 1, Group::Stream, list)
        .spread(Spread::Everywhere(Merge::Join))
        .scope(Scope::All)
        .flags(Flags::FILTERS_KEYS)
        .since_protocol(rules::FEEDS)
        .doc(
            "holdfast 0.2",
            "O(N) where N is the number of feeds and of their consumer groups.",
            "",
            "Lists the change feeds, with their rules and the lag of their consumer groups.",
        )
        .differs("Holdfast's own."),
];
