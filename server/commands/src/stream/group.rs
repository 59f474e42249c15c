//! XGROUP: creates, changes and deletes groups and their consumers.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::stream::group::DeadLetters;
use holdfast_engine::value::stream::{Group as StreamGroup, Stream, StreamId};

use super::dead::{OWN_LETTERS, check_slot};
use super::{
    any_id, bad_subcommand, bookkeeping_event, edit_group, edit_stream, event, no_group, strict_id,
};

const NO_KEY: CommandError = CommandError::known(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

/// The options of CREATE and SETID.
#[derive(Debug, Default)]
struct Options<'a> {
    mkstream: bool,
    entries_read: Option<i64>,
    /// The index of its argument.
    entries_read_at: usize,
    /// The stream for dead letters, and after how many deliveries they go there.
    dead_letters: Option<(&'a [u8], u64)>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, may_make: bool) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut rest = &args[5..];
        while let [option, after @ ..] = rest {
            rest = match after {
                _ if may_make && is(option, "MKSTREAM") => {
                    options.mkstream = true;
                    after
                }
                [stream, word, count, after @ ..]
                    if may_make && is(option, DEADLETTER) && is(word, "MAXDELIVERIES") =>
                {
                    let count = u64::try_from(integer(count)?).ok().filter(|count| *count > 0);
                    let count = count.ok_or(CommandError::known(
                        "ERR value for MAXDELIVERIES must be positive",
                    ))?;
                    options.dead_letters = Some((*stream, count));
                    after
                }
                [count, after @ ..] if is(option, "ENTRIESREAD") => {
                    options.entries_read_at = args.len() - after.len() - 1;
                    options.entries_read = match integer(count)? {
                        -1 => None,
                        count @ 0.. => Some(count),
                        _ => {
                            return Err(CommandError::known(
                                "ERR value for ENTRIESREAD must be positive or -1",
                            ));
                        }
                    };
                    after
                }
                _ => return Err(bad_subcommand(args)),
            };
        }
        Ok(options)
    }

    /// Lowers ENTRIESREAD to the number of entries that the stream has ever had, as Redis 8 does.
    fn cap_entries_read(&mut self, view: &mut View<'_>, key: &[u8]) -> Result<(), CommandError> {
        let Some(read) = self.entries_read.filter(|_| view.follows_redis_8()) else {
            return Ok(());
        };
        let stream = view.uncounted(|view| super::stream_at(view, key))?;
        let added = stream.map_or(0, |stream| stream.entries.added);
        if read.cast_unsigned() > added {
            self.entries_read = Some(added.cast_signed());
            view.replace_argument(self.entries_read_at, added.to_string().into_bytes());
        }
        Ok(())
    }
}

/// The option of CREATE that names a stream for dead letters.
const DEADLETTER: &str = "DEADLETTER";

/// The place of the key of the stream for dead letters.
fn dead_letter_key(args: Args<'_>) -> Option<usize> {
    /// The place of the first option.
    const OPTIONS: usize = 5;
    let at = args.get(OPTIONS..)?.iter().position(|option| is(option, DEADLETTER))?;
    Some(OPTIONS + at + 1)
}

/// Checks that a group of the stream at `key` can have `to` for its dead letters.
fn check_dead_letters(view: &View<'_>, key: &[u8], to: &[u8]) -> Result<(), CommandError> {
    if key == to {
        return Err(OWN_LETTERS);
    }
    view.uncounted(|view| super::stream_at(view, to)).map(drop)
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [DEADLETTER stream MAXDELIVERIES n] [ENTRIESREAD
/// entries-read]`: OK. O(1).
///
/// An entry that was delivered `n` times and would be again by XCLAIM, XAUTOCLAIM or XREADGROUP
/// with CLAIM is added to the other stream instead, and acknowledged.
fn create(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    /// The number of arguments with each option once.
    const ARGS_MAX: usize = 12;
    let (key, name) = (args[2], args[3]);
    let mut options = Options::parse(args, true)?;
    options.cap_entries_read(view, key)?;
    view.uncounted(|view| super::stream_at(view, key))?;
    let is_there = view.peek(key).is_some();
    if !is_there && !options.mkstream {
        return Err(NO_KEY);
    }
    if args.len() > ARGS_MAX {
        return Err(bad_subcommand(args));
    }
    if let Some((to, _)) = options.dead_letters {
        if !view.context().rules().dead_letters_cross_slots {
            check_slot(view, (key, to))?;
        }
        check_dead_letters(view, key, to)?;
    }
    let given = match args[4] {
        b"$" => None,
        id => Some(strict_id(id, 0)?),
    };
    let add = |stream: &mut Stream| -> Result<(), CommandError> {
        if stream.groups.contains_key(name) {
            return Err(CommandError::known("BUSYGROUP Consumer Group name already exists"));
        }
        let last_id = given.unwrap_or(stream.entries.last_id);
        let mut group = StreamGroup::new(last_id, options.entries_read);
        let letters = options.dead_letters.map(|(to, most)| DeadLetters::new(to, most));
        group.dead_letters = letters.map(Box::new);
        stream.groups.insert(name.into(), Box::new(group));
        Ok(())
    };
    if is_there {
        edit_stream(view, key, effects, |stream| add(stream).map(Edit::Bookkeeping))?;
        bookkeeping_event(view, "xgroup-create", key, effects);
    } else {
        let mut stream = Stream::default();
        add(&mut stream)?;
        view.set_object(key, Object::Stream(Box::new(stream)), None, effects);
        event(view, "xgroup-create", key, effects);
    }
    effects.changed(1);
    Ok(Reply::Ok)
}

/// Changes an existing group with `work`.
///
/// # Errors
/// Redis's errors for a missing key or group, or the error of `work`.
fn change<T>(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    work: impl FnOnce(StreamId, &mut StreamGroup) -> Result<Edit<T>, CommandError>,
) -> Result<T, CommandError> {
    let (key, name) = (args[2], args[3]);
    if view.uncounted(|view| super::stream_at(view, key))?.is_none() {
        return Err(NO_KEY);
    }
    edit_group(view, (key, name), effects, |entries, group| work(entries.last_id, group))?
        .ok_or_else(|| no_group(key, name))
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD entries-read]`: OK. O(1).
fn setid(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let mut options = Options::parse(args, false)?;
    options.cap_entries_read(view, args[2])?;
    change(view, args, effects, |last_id, group| {
        if args.len() != 5 && args.len() != 7 {
            return Err(bad_subcommand(args));
        }
        group.last_id = match args[4] {
            b"$" => last_id,
            id => any_id(id, 0)?,
        };
        group.entries_read = options.entries_read;
        Ok(Edit::Bookkeeping(()))
    })?;
    bookkeeping_event(view, "xgroup-setid", args[2], effects);
    effects.changed(1);
    Ok(Reply::Ok)
}

/// `XGROUP DESTROY key group`: 1 if the group existed, else 0. O(N) in its pending entries.
fn destroy(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[2];
    let removed = edit_stream(view, key, effects, |stream| {
        Ok(match stream.groups.remove(args[3]) {
            Some(_) => Edit::Bookkeeping(true),
            None => Edit::Declined(false),
        })
    })?;
    let removed = removed.ok_or(NO_KEY)?;
    if removed {
        bookkeeping_event(view, "xgroup-destroy", key, effects);
        effects.changed(1);
        // Wake the group's blocked readers, which then get an error.
        if view.host().has_blocked_clients() {
            effects.ready(view.db(), key);
        }
    }
    Ok(Reply::flag(removed))
}

/// `XGROUP CREATECONSUMER key group consumer`: 1 if the consumer is new, else 0. O(1).
fn createconsumer(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let now = view.now();
    let created = change(view, args, effects, |_, group| {
        Ok(match group.create_consumer(args[4], now) {
            true => Edit::Bookkeeping(true),
            false => Edit::Declined(false),
        })
    })?;
    if created {
        bookkeeping_event(view, "xgroup-createconsumer", args[2], effects);
        effects.changed(1);
    }
    Ok(Reply::flag(created))
}

/// `XGROUP DELCONSUMER key group consumer`: the number of the consumer's pending entries, which are
/// no longer pending. O(N) in their number.
fn delconsumer(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let waited = change(view, args, effects, |_, group| {
        Ok(match group.delete_consumer(args[4]) {
            Some(waited) => Edit::Bookkeeping(Some(waited)),
            None => Edit::Declined(None),
        })
    })?;
    if waited.is_some() {
        bookkeeping_event(view, "xgroup-delconsumer", args[2], effects);
        effects.changed(1);
    }
    Ok(Reply::count(waited.unwrap_or(0)))
}

const HELP: &[&str] = &[
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
    "HELP",
    "    Prints this help.",
];

/// `XGROUP HELP`: what the subcommands do.
fn help(_view: &View<'_>, _args: Args<'_>) -> CommandResult {
    Ok(Reply::Array(HELP.iter().copied().map(Reply::simple).collect()))
}

/// Tells replicas of a new group, without its dead letters, which Redis does not have.
fn tell_created(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let mut create = vec![&b"XGROUP"[..]];
    let mut rest = &args[1..];
    while let [word, after @ ..] = rest {
        // The first four are no options.
        if create.len() > 4 && is(word, DEADLETTER) {
            rest = after.get(3..).unwrap_or_default();
        } else {
            create.push(word);
            rest = after;
        }
    }
    told.push(view.db(), &create);
}

const SUBCOMMANDS: &[Command] = &[
    Command::write("create", -5, Group::Stream, create).for_feeds()
        .retold(Retold::With(tell_created))
        .of("xgroup")
        .keys(&[
            KeySpec::one(2, Access::Insert),
            KeySpec::unknown(dead_letter_key, Access::Insert),
        ])
        .flags(Flags::DENYOOM)
        .doc(
            "5.0.0",
            "O(1)",
            "key group <id | $> [MKSTREAM] [DEADLETTER stream MAXDELIVERIES count] [ENTRIESREAD entries-read]",
            "Creates a consumer group.",
        )
        .differs("Has DEADLETTER: what was delivered so often goes to another stream."),
    Command::write("createconsumer", 5, Group::Stream, createconsumer).for_feeds()
        .retold(Retold::Same)
        .of("xgroup")
        .keys(&[KeySpec::one(2, Access::Insert)])
        .flags(Flags::DENYOOM)
        .doc("6.2.0", "O(1)", "key group consumer", "Creates a consumer in a consumer group."),
    Command::write("delconsumer", 5, Group::Stream, delconsumer).for_feeds()
        .retold(Retold::Same)
        .of("xgroup")
        .keys(&[KeySpec::one(2, Access::Remove)])
        .doc("5.0.0", "O(1)", "key group consumer", "Deletes a consumer from a consumer group."),
    Command::write("destroy", 4, Group::Stream, destroy).for_feeds()
        .retold(Retold::Same)
        .of("xgroup")
        .keys(&[KeySpec::one(2, Access::Remove)])
        .doc(
            "5.0.0",
            "O(N) where N is the number of entries in the group's pending entries list (PEL).",
            "key group",
            "Destroys a consumer group.",
        ),
    Command::read("help", 2, Group::Stream, help)
        .of("xgroup")
        .without_key_flags()
        .flags(Flags::LOADING.with(Flags::STALE))
        .doc("5.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
    Command::write("setid", -5, Group::Stream, setid).for_feeds()
        .retold(Retold::Same)
        .of("xgroup")
        .keys(&[KeySpec::one(2, Access::Modify)])
        .doc(
            "5.0.0",
            "O(1)",
            "key group <id | $> [ENTRIESREAD entries-read]",
            "Sets the last-delivered ID of a consumer group.",
        ),
];

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::container("xgroup", Group::Stream, SUBCOMMANDS).doc(
    "5.0.0",
    "Depends on subcommand.",
    "",
    "A container for consumer groups commands.",
)];
