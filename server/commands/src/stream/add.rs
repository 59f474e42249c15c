//! XADD, and the options it shares with XTRIM.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, Told, View, Withheld};
use holdfast_engine::limits::Limits;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::{ClockMillis, Date, DateOffset};
use holdfast_engine::value::Object;
use holdfast_engine::value::stream::entries::BLOCK_LEN_MAX;
use holdfast_engine::value::stream::{BlockLimits, Keep, Stream, StreamId, Trim};

use super::producers::Mark;
use super::recorded::tell_remembered;
use super::references::References;
use super::trim::Trimmed;
use super::{bookkeeping_event, edit_stream, event, id_reply, peek_stream, strict_id};

/// The options of XADD before the id, or those of XTRIM.
#[derive(Debug, Default)]
pub(super) struct AddOptions<'a> {
    trim: Option<Trim>,
    references: Option<References>,
    /// NOMKSTREAM: do not create the stream.
    only_existing: bool,
    due: Option<Due>,
    /// `IDMP` or `IDMPAUTO`
    mark: Option<Mark<'a>>,
}

/// When a delayed message is to be added.
#[derive(Debug, Clone, Copy)]
enum Due {
    /// `DELAY`: this number of milliseconds from now.
    After(i64),
    /// `AT`: at this date.
    At(Date),
}

impl Due {
    fn is_named(option: &[u8]) -> bool {
        is(option, "DELAY") || is(option, "AT")
    }

    fn parse(option: &[u8], time: &[u8]) -> Result<Self, CommandError> {
        let ms = integer(time)?;
        Ok(if is(option, "AT") { Self::At(Date(ms)) } else { Self::After(ms) })
    }

    /// The time; `None` if it has come.
    ///
    /// # Errors
    /// If the delay is negative, or the time after the year 9999.
    fn resolve(
        self,
        now: ClockMillis,
        offset: DateOffset,
    ) -> Result<Option<ClockMillis>, CommandError> {
        /// The last millisecond of the year 9999.
        const LATEST: Date = Date(253_402_300_799_999);
        let at = match self {
            Self::After(..0) => {
                return Err(CommandError::known("ERR The DELAY argument must be >= 0."));
            }
            Self::After(ms) => now.checked_add_ms(ms),
            Self::At(date) => Some(offset.time(date)),
        };
        let at = at
            .filter(|at| offset.date(*at) <= LATEST)
            .ok_or(CommandError::known("ERR The message would be due after the year 9999"))?;
        Ok((at > now).then_some(at))
    }
}

/// The command whose options are parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    Xadd,
    Xtrim,
}

const TOO_SMALL: CommandError = CommandError::known(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);

/// The id argument of XADD.
#[derive(Debug, Clone, Copy)]
enum NewId {
    /// `*`
    Any,
    /// `ms-*`
    Within(u64),
    /// `ms-seq`
    Given(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, CommandError> {
        if text == b"*" {
            return Ok(Self::Any);
        }
        match StreamId::parse_open(text) {
            Some(ms) => Ok(Self::Within(ms)),
            None => Ok(Self::Given(strict_id(text, 0)?)),
        }
    }

    /// The id that the client has chosen for a delayed message; `None` for `*`.
    fn chosen(self) -> Result<Option<StreamId>, CommandError> {
        match self {
            Self::Any => Ok(None),
            Self::Given(id) => Ok(Some(id)),
            Self::Within(_) => {
                Err(CommandError::known("ERR A delayed message needs * or a complete ID"))
            }
        }
    }

    /// The new id, which must be greater than all ids of the stream.
    fn resolve(self, stream: &Stream, view_now: u64) -> Result<StreamId, CommandError> {
        let entries = &stream.entries;
        if entries.last_id == StreamId::MAX {
            return Err(CommandError::known(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            ));
        }
        let id = match self {
            Self::Any => entries.next_id(view_now).and_then(|id| stream.free_from(id)),
            Self::Within(ms) => entries.next_id_within(ms).and_then(|id| stream.free_from(id)),
            Self::Given(id) if stream.is_promised(id) => {
                return Err(CommandError::known(
                    "ERR The ID specified in XADD belongs to a delayed message",
                ));
            }
            Self::Given(id) => Some(id).filter(|id| *id > entries.last_id),
        };
        id.ok_or(TOO_SMALL)
    }
}

impl<'a> AddOptions<'a> {
    /// Trims the stream, if the options ask for it.
    pub(super) fn trim(&self, stream: &mut Stream) -> Trimmed {
        let references = self.references.unwrap_or(References::Kept);
        self.trim.map_or(Trimmed::Oldest(0), |trim| Trimmed::from(stream, trim, references))
    }

    /// Makes the trim the recorded one, if the view repeats a record.
    pub(super) fn follow(&mut self, view: &mut View<'_>) {
        if let Some(choice) = view.given_choice() {
            self.trim = Trimmed::chosen(&choice);
        }
    }

    /// Tells the journal, the log and replicas what the trim has removed. That may depend on the blocks.
    pub(super) fn tell(&self, trimmed: &Trimmed, view: &mut View<'_>, key: &[u8]) {
        if self.trim.is_some() {
            trimmed.note(view, key);
        }
        trimmed.tell(view, key);
    }

    /// Parses options from index 2 on. Also returns the index of the first argument that is not an
    /// option.
    ///
    /// # Errors
    /// Redis's errors. For XTRIM, any other argument is an error too.
    pub(super) fn parse(
        args: Args<'a>,
        reader: Reader,
        limits: &Limits,
    ) -> Result<(Self, usize), CommandError> {
        let mut options = Self::default();
        let mut keep = None;
        let (mut approximate, mut limit) = (false, None);
        let mut at = 2;
        while let Some(option) = args.get(at) {
            let more = args.len() - 1 - at;
            let by_len = is(option, "MAXLEN");
            if reader == Reader::Xadd && *option == b"*" {
                break;
            } else if more > 0 && (by_len || is(option, "MINID")) {
                if keep.is_some() {
                    return Err(CommandError::known(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                         compatible",
                    ));
                }
                approximate = more >= 2 && args[at + 1] == b"~";
                if approximate || more >= 2 && args[at + 1] == b"=" {
                    at += 1;
                }
                keep = Some(threshold(args[at + 1], by_len)?);
                at += 2;
            } else if more > 0 && is(option, "LIMIT") {
                limit =
                    Some(u64::try_from(integer(args[at + 1])?).map_err(|_| {
                        CommandError::known("ERR The LIMIT argument must be >= 0.")
                    })?);
                at += 2;
            } else if options.references.is_none()
                && let Some(references) = References::of(option)
            {
                options.references = Some(references);
                at += 1;
            } else if reader == Reader::Xadd && more > 0 && Due::is_named(option) {
                if options.due.is_some() {
                    return Err(CommandError::known(
                        "ERR syntax error, DELAY and AT can be given only once, and not together",
                    ));
                }
                options.due = Some(Due::parse(option, args[at + 1])?);
                at += 2;
            } else if reader == Reader::Xadd
                && let Some((mark, count)) =
                    Mark::read(option, &args[at + 1..], options.mark.is_none())?
            {
                options.mark = Some(mark);
                at += 1 + count;
            } else if reader == Reader::Xadd && is(option, "NOMKSTREAM") {
                options.only_existing = true;
                at += 1;
            } else if reader == Reader::Xadd {
                // This must be the id.
                NewId::parse(option)?;
                if options.mark.is_some() {
                    return Err(CommandError::known(
                        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
                break;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        if limit.is_some_and(|limit| limit > 0) && keep.is_none() {
            return Err(CommandError::known(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if reader == Reader::Xtrim && keep.is_none() {
            return Err(CommandError::known(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        if limit.is_some() && !approximate {
            return Err(CommandError::known(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        options.trim = keep.map(|keep| Trim {
            keep,
            whole_blocks: approximate,
            limit: match limit {
                Some(limit) => limit,
                None if approximate => default_limit(limits),
                None => 0,
            },
        });
        Ok((options, at))
    }
}

/// Most entries that `~` removes without LIMIT: those of 100 full blocks.
fn default_limit(limits: &Limits) -> u64 {
    const BLOCKS: i64 = 100;
    const UNBOUNDED: u64 = 10_000;
    const MAX: u64 = 1_000_000;
    match u64::try_from(limits.stream_node_max_entries().saturating_mul(BLOCKS)) {
        Ok(0) | Err(_) => UNBOUNDED,
        Ok(limit) => limit.min(MAX),
    }
}

fn threshold(text: &[u8], by_len: bool) -> Result<Keep, CommandError> {
    if !by_len {
        return Ok(Keep::From(strict_id(text, 0)?));
    }
    match u64::try_from(integer(text)?) {
        Ok(count) => Ok(Keep::Newest(count)),
        Err(_) => Err(CommandError::known("ERR The MAXLEN argument must be >= 0.")),
    }
}

/// `XADD key [NOMKSTREAM] [DELAY ms | AT unix-ms] [IDMP producer id | IDMPAUTO producer]
/// [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]`: the id of the
/// new entry; nil with NOMKSTREAM if the key does not exist. O(1), plus the number of removed
/// entries; O(log N) with N delayed messages.
///
/// KEEPREF, DELREF and ACKED are those of XTRIM.
///
/// With IDMP, a message that the producer has sent before is not added again: the reply is the id
/// that it got. With IDMPAUTO, that is a message of the same fields and values.
///
/// With DELAY or AT, no reader sees the message before it is due. The `ms` of its id is that time.
fn xadd(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let limits = view.limits();
    let (mut options, at) = AddOptions::parse(args, Reader::Xadd, limits)?;
    options.follow(view);
    let fields = args.get(at + 1..).unwrap_or_default();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CommandError::wrong_arity("xadd"));
    }
    let new_id = NewId::parse(args[at])?;
    if matches!(new_id, NewId::Given(StreamId::MIN)) {
        return Err(CommandError::known("ERR The ID specified in XADD must be greater than 0-0"));
    }
    if fields.iter().map(|text| text.len()).sum::<usize>() > BLOCK_LEN_MAX {
        return Err(CommandError::known("ERR Elements are too large to be stored"));
    }
    let offset = view.date_offset();
    let due = match options.due {
        Some(due) => due.resolve(view.now(), offset)?,
        None => None,
    };
    let chosen = if due.is_some() { new_id.chosen()? } else { None };
    let now = view.now();
    let now_ms = u64::try_from(offset.date(now).0).unwrap_or(0);
    let rules = view.context().rules();
    let sent = options.mark.map(|mark| (mark.producer, mark.message_id(fields, rules)));
    let first_id = options.mark.and_then(|mark| mark.first_message_id(fields, rules));
    // Returns the id, and what was trimmed; `None` if the message is not new.
    let add = |stream: &mut Stream| -> Result<(StreamId, Option<Trimmed>), CommandError> {
        if let Some((producer, message)) = &sent
            && let Some(known) = &mut stream.producers
            && let Some(id) = known
                .find(producer, message, now)
                .or_else(|| known.find(producer, first_id.as_ref()?, now))
        {
            return Ok((id, None));
        }
        let id = match due {
            Some(due) => stream.delay(due, offset, chosen, fields).ok_or(TOO_SMALL)?,
            None => {
                let id = new_id.resolve(stream, now_ms)?;
                stream.entries.add(id, fields, BlockLimits::from(limits));
                id
            }
        };
        if let Some((producer, message)) = &sent {
            stream.producers.get_or_insert_default().remember(producer, message, id, now);
        }
        Ok((id, Some(options.trim(stream))))
    };
    let added = edit_stream(view, key, effects, |stream| {
        add(stream).map(|added| match added {
            (_, Some(_)) => Edit::Made(added),
            (_, None) => Edit::Bookkeeping(added),
        })
    })?;
    let (id, trimmed) = match added {
        Some(added) => {
            if due.is_none() && added.1.is_some() && view.host().has_blocked_clients() {
                effects.ready(view.db(), key);
            }
            added
        }
        None if options.only_existing => return Ok(Reply::Nil),
        None => {
            let mut stream = Stream::default();
            let added = add(&mut stream)?;
            view.set_object(key, Object::Stream(Box::new(stream)), None, effects);
            added
        }
    };
    effects.changed(1);
    let Some(trimmed) = trimmed else { return Ok(id_reply(id)) };
    let added = due.is_none().then_some(id);
    tell_added(view, key, (added, fields));
    if let (Some(id), Some((producer, message))) = (added, &sent) {
        tell_remembered(view, key, (producer, message), id);
    }
    options.tell(&trimmed, view, key);
    match due {
        Some(due) => {
            view.withhold(Withheld::Message(offset.date(due)));
            bookkeeping_event(view, "xdelay", key, effects);
        }
        None => event(view, "xadd", key, effects),
    }
    if trimmed.count() > 0 {
        event(view, "xtrim", key, effects);
    }
    Ok(id_reply(id))
}

/// Tells replicas the entry that XADD has made, with the id that it got here.
fn tell_added(view: &mut View<'_>, key: &[u8], (id, fields): (Option<StreamId>, &[&[u8]])) {
    if !view.tells() {
        return;
    }
    let mut told = Told::default();
    if let Some(id) = id {
        let id = id.text();
        let mut add: Vec<&[u8]> = vec![b"XADD", key, &id[..]];
        add.extend(fields);
        told.push(view.db(), &add);
    } else if peek_stream(view, key).is_ok_and(|of| of.is_some_and(|of| of.entries.is_empty())) {
        // The stream exists, for commands on its groups.
        told.value(view.db(), key, view.peek(key), view.date_offset());
    }
    view.tell(&told);
}

/// Adds an entry of alternating fields and values with the next id. Creates the stream if it does
/// not exist.
///
/// # Errors
/// `WRONGTYPE`, or if no id is left.
pub(super) fn append(
    view: &mut View<'_>,
    key: &[u8],
    fields: &[&[u8]],
    effects: &mut Effects,
) -> Result<(), CommandError> {
    let limits = view.limits();
    let now_ms = u64::try_from(view.date_of(view.now()).0).unwrap_or(0);
    let add = |stream: &mut Stream| -> Result<StreamId, CommandError> {
        let id = NewId::Any.resolve(stream, now_ms)?;
        stream.entries.add(id, fields, BlockLimits::from(limits));
        Ok(id)
    };
    let id = match edit_stream(view, key, effects, |stream| add(stream).map(Edit::Made))? {
        Some(id) => {
            if view.host().has_blocked_clients() {
                effects.ready(view.db(), key);
            }
            id
        }
        None => {
            let mut stream = Stream::default();
            let id = add(&mut stream)?;
            view.set_object(key, Object::Stream(Box::new(stream)), None, effects);
            id
        }
    };
    tell_added(view, key, (Some(id), fields));
    event(view, "xadd", key, effects);
    effects.changed(1);
    Ok(())
}

fn pin_id(args: Args<'_>, reply: &Reply) -> Option<Vec<Vec<u8>>> {
    let mut pinned: Vec<_> = args.iter().map(|arg| arg.to_vec()).collect();
    if let Reply::Bulk(id) = reply {
        let (options, at) = AddOptions::parse(args, Reader::Xadd, &Limits::default()).ok()?;
        if options.due.is_some() || options.mark.is_some() {
            return None;
        }
        pinned[at] = id.to_vec();
    }
    Some(pinned)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("xadd", -5, Group::Stream, xadd).retold(Retold::Never).pinned(pin_id)
    .keys(&[KeySpec::one(1, Access::Modify)])
    .flags(Flags::DENYOOM.with(Flags::FAST))
    .doc(
        "5.0.0",
        "O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.",
        "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [DELAY milliseconds | AT unix-time-milliseconds] [IDMPAUTO producer-id | IDMP producer-id idempotent-id] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
        "Appends a new message to a stream. Creates the key if it doesn't exist.",
    )
    .differs("Has DELAY and AT: no reader sees the message before it is due; XDEL cancels it. Has KEEPREF, DELREF, ACKED, IDMP and IDMPAUTO, as Redis 8.6.")];
