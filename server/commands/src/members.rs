//! Expiries of members: SEXPIRE, ZEXPIRE and their variants, in the manner of HEXPIRE.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{ExpiryForm, integer, is};
use holdfast_engine::handler::{Command, Retell, Retold};
use holdfast_engine::keyspace::{Edit, Newer, Told, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::set::Set;
use holdfast_engine::value::sorted_set::SortedSet;

use super::hash::expire::{Condition, parse_instant, seconds, split_fields, unknown_argument};
use super::live_members::{Collection, edit, find, remove_emptied};

/// The member does not exist.
const NO_MEMBER: i64 = -2;
/// The member has no expiry.
const NO_EXPIRY: i64 = -1;
/// A condition is false.
const FORBIDDEN: i64 = 0;
/// Done.
const DONE: i64 = 1;
/// The time is in the past, so the member was deleted.
const DELETED: i64 = 2;

/// The names of events.
trait Events: Collection {
    /// Members have got expiries.
    const SET: &'static str;
    /// Members have lost theirs.
    const CLEARED: &'static str;
    /// Members were deleted.
    const DELETED: &'static str;
}

impl Events for Set {
    const SET: &'static str = "sexpire";
    const CLEARED: &'static str = "spersist";
    const DELETED: &'static str = "srem";
}

impl Events for SortedSet {
    const SET: &'static str = "zexpire";
    const CLEARED: &'static str = "zpersist";
    const DELETED: &'static str = "zrem";
}

/// The error for a second MEMBERS.
pub(crate) const REPEATED_MEMBERS: CommandError =
    CommandError::known("ERR MEMBERS keyword specified multiple times");
/// The error for options without MEMBERS.
pub(crate) const NO_MEMBERS: CommandError = CommandError::known("ERR missing MEMBERS argument");

/// Parses `[NX|XX|GT|LT]` and `MEMBERS nummembers member [member …]`, in any order.
fn parse_options(mut args: Args<'_>) -> Result<(Condition, Args<'_>), CommandError> {
    let (mut condition, mut members, mut are_several) = (None, None, false);
    while let [word, after @ ..] = args {
        if !is(word, "MEMBERS") {
            let named = Condition::of(word).ok_or_else(|| unknown_argument(word))?;
            are_several |= condition.replace(named).is_some_and(|before| before != named);
            args = after;
        } else if members.is_some() {
            return Err(REPEATED_MEMBERS);
        } else if after.len() < 2 {
            let error = "ERR MEMBERS requires at least nummembers and one member argument";
            return Err(CommandError::known(error));
        } else {
            let bad_count = "ERR Parameter `numMembers` should be greater than 0";
            let (found, after) = split_fields(after, 1, bad_count)?;
            (members, args) = (Some(found), after);
        }
    }
    let members = members.ok_or(NO_MEMBERS)?;
    if are_several {
        return Err(CommandError::known("ERR Multiple condition flags specified"));
    }
    Ok((condition.unwrap_or(Condition::Always), members))
}

/// Passes `parsed` on. As in Redis, a key of another type is reported before invalid arguments.
fn type_first<C: Collection, T>(
    view: &View<'_>,
    key: &[u8],
    parsed: Result<T, CommandError>,
) -> Result<T, CommandError> {
    parsed.map_err(|error| view.uncounted(|view| find::<C>(view, key)).err().unwrap_or(error))
}

/// Parses `MEMBERS nummembers member [member …]`, which must be all of `args`.
fn parse_members(args: Args<'_>) -> Result<Args<'_>, CommandError> {
    let [word, count, members @ ..] = args else { return Err(CommandError::SYNTAX) };
    if !is(word, "MEMBERS") {
        return Err(CommandError::known(
            "ERR Mandatory argument MEMBERS is missing or not at the right position",
        ));
    }
    let count = integer(count)
        .ok()
        .filter(|count| *count > 0)
        .ok_or(CommandError::known("ERR Number of members must be a positive integer"))?;
    if count.unsigned_abs() != members.len() as u64 {
        return Err(CommandError::known(
            "ERR The `nummembers` parameter must match the number of arguments",
        ));
    }
    Ok(members)
}

fn codes_reply(codes: Vec<i64>) -> Reply {
    Reply::Array(codes.into_iter().map(Reply::Integer).collect())
}

fn set_expiry<C: Events>(
    view: &mut View<'_>,
    args: Args<'_>,
    form: ExpiryForm,
    effects: &mut Effects,
) -> CommandResult {
    let (key, name) = (args[1], String::from_utf8_lossy(args[0]).to_ascii_lowercase());
    let parsed = parse_instant(args[2], form, view, &name)
        .and_then(|at| Ok((at, parse_options(&args[3..])?)));
    let (at, (condition, members)) = type_first::<C, _>(view, key, parsed)?;
    let passed = at <= view.now();
    let done = edit(view, key, effects, |set: &mut C| {
        let mut codes = Vec::with_capacity(members.len());
        for member in members {
            codes.push(match set.has(member) {
                false => NO_MEMBER,
                true if !condition.allows(set.expiry_of(member), at) => FORBIDDEN,
                true if passed => {
                    set.take(member);
                    DELETED
                }
                true => {
                    set.set_expiry(member, Some(at));
                    DONE
                }
            });
        }
        let changes = codes.iter().filter(|code| **code > FORBIDDEN).count();
        let result = (codes, changes, set.count() == 0);
        Ok(if changes > 0 { Edit::Made(result) } else { Edit::Declined(result) })
    })?;
    let (codes, changes, emptied) =
        done.unwrap_or_else(|| (vec![NO_MEMBER; members.len()], 0, false));
    if changes > 0 {
        effects.changed(changes as u64);
        let event = if passed { C::DELETED } else { C::SET };
        effects.event(C::CLASS, event, view.db(), key);
    }
    if emptied {
        remove_emptied(view, key, effects);
    }
    Ok(codes_reply(codes))
}

/// `SEXPIRE key seconds [NX|XX|GT|LT] MEMBERS nummembers member [member …]`: for each member -2 if
/// it does not exist, 0 if a condition is false, 1 if the expiry was set, 2 if the time is in the
/// past and the member was deleted. ZEXPIRE is the same for sorted sets. O(N).
fn expire<C: Events>(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    set_expiry::<C>(view, args, ExpiryForm::InSeconds, effects)
}

/// `SPEXPIRE key milliseconds …`, as SEXPIRE. O(N).
fn pexpire<C: Events>(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    set_expiry::<C>(view, args, ExpiryForm::InMillis, effects)
}

/// `SEXPIREAT key unix-time-seconds …`, as SEXPIRE. O(N).
fn expireat<C: Events>(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> CommandResult {
    set_expiry::<C>(view, args, ExpiryForm::AtSecond, effects)
}

/// `SPEXPIREAT key unix-time-milliseconds …`, as SEXPIRE. O(N).
fn pexpireat<C: Events>(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> CommandResult {
    set_expiry::<C>(view, args, ExpiryForm::AtMilli, effects)
}

/// `SPERSIST key MEMBERS nummembers member [member …]`: for each member -2 if it does not exist, -1
/// if it has no expiry, 1 if the expiry was removed. O(N).
fn persist<C: Events>(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let members = type_first::<C, _>(view, key, parse_members(&args[2..]))?;
    let codes = edit(view, key, effects, |set: &mut C| {
        let mut codes = Vec::with_capacity(members.len());
        for member in members {
            codes.push(match set.expiry_of(member) {
                Some(_) => {
                    set.set_expiry(member, None);
                    DONE
                }
                None if set.has(member) => NO_EXPIRY,
                None => NO_MEMBER,
            });
        }
        Ok(if codes.contains(&DONE) { Edit::Made(codes) } else { Edit::Declined(codes) })
    })?;
    let codes = codes.unwrap_or_else(|| vec![NO_MEMBER; members.len()]);
    let changes = codes.iter().filter(|code| **code == DONE).count();
    if changes > 0 {
        effects.changed(changes as u64);
        effects.event(C::CLASS, C::CLEARED, view.db(), key);
    }
    Ok(codes_reply(codes))
}

/// The reply with `tell` applied to the expiry of each member.
fn of_expiries<C: Events>(
    view: &View<'_>,
    args: Args<'_>,
    tell: impl Fn(ClockMillis) -> i64,
) -> CommandResult {
    let set: Option<&C> = find(view, args[1])?;
    let members = parse_members(&args[2..])?;
    let code_of = |member: &&[u8]| match set.filter(|set| set.has(member)) {
        Some(set) => match set.expiry_of(member) {
            Some(at) if at <= view.now() => NO_MEMBER,
            at => at.map_or(NO_EXPIRY, &tell),
        },
        None => NO_MEMBER,
    };
    Ok(codes_reply(members.iter().map(code_of).collect()))
}

/// `STTL key MEMBERS nummembers member [member …]`: for each member the seconds left, rounded up;
/// -1 if it has no expiry, -2 if it does not exist. O(N).
fn ttl<C: Events>(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries::<C>(view, args, |at| seconds(at.ms_since(view.now())))
}

/// `SPTTL key MEMBERS nummembers member [member …]`: as STTL, in milliseconds. O(N).
fn pttl<C: Events>(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries::<C>(view, args, |at| at.ms_since(view.now()))
}

/// `SEXPIRETIME key MEMBERS nummembers member [member …]`: for each member its expiry in seconds
/// since the Unix epoch, rounded up; -1 and -2 as in STTL. O(N).
fn expiretime<C: Events>(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries::<C>(view, args, |at| seconds(view.date_of(at).0))
}

/// `SPEXPIRETIME key MEMBERS nummembers member [member …]`: as SEXPIRETIME, in milliseconds. O(N).
fn pexpiretime<C: Events>(view: &View<'_>, args: Args<'_>) -> CommandResult {
    of_expiries::<C>(view, args, |at| view.date_of(at).0)
}

/// Tells replicas whether the set at `key` has each of these members, and until when.
pub(crate) fn tell_members(view: &View<'_>, key: &[u8], members: Args<'_>, told: &mut Told) {
    let Some(Value::Object(Object::Set(set))) = view.peek(key).map(Record::value) else {
        return told.removal(view.db(), key);
    };
    let (present, absent): (Vec<&[u8]>, Vec<_>) =
        members.iter().partition(|member| set.contains(member));
    let mut expiries = Newer::new(key);
    for member in &present {
        expiries.expire_member(member, set.expiry_of(member).map(|at| view.date_of(at)));
    }
    told.members(view.db(), b"SADD", key, present.into_iter());
    told.members(view.db(), b"SREM", key, absent.into_iter());
    told.newer(view.db(), &expiries);
}

fn tell_expiries(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let (_, members) = parse_options(&args[3..]).expect("Invariant: the command has run");
    tell_members(view, args[1], members, told);
}

fn tell_persisted(view: &View<'_>, args: Args<'_>, _: &Reply, told: &mut Told) {
    let members = parse_members(&args[2..]).expect("Invariant: the command has run");
    tell_members(view, args[1], members, told);
}

const UPDATE: &[KeySpec] = &[KeySpec::one(1, Access::Modify)];
const READ: &[KeySpec] = &[KeySpec::one(1, Access::Read)];
const SET_FLAGS: Flags = Flags::DENYOOM.with(Flags::FAST);
const COMPLEXITY: &str = "O(N) where N is the number of specified members";
const MEMBERS: &str = "key MEMBERS nummembers member [member ...]";

const SECONDS: &str = "key seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]";
const MILLIS: &str = "key milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]";
const AT_SECOND: &str =
    "key unix-time-seconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]";
const AT_MILLI: &str =
    "key unix-time-milliseconds [NX | XX | GT | LT] MEMBERS nummembers member [member ...]";

/// Documents a command of this file.
const fn documented(row: Command, syntax: &'static str, summary: &'static str) -> Command {
    let (since, difference) = match row.group {
        Group::Set => ("8.12.0", "As Redis 8.12."),
        _ => ("holdfast 0.1", "Holdfast's own, as SEXPIRE and its like for sets."),
    };
    row.doc(since, COMPLEXITY, syntax, summary).differs(difference)
}

/// Replicas learn only the named members of a set. Redis has no expiries for those of a sorted set.
const fn retold(row: Command, tell: Retell) -> Command {
    if matches!(row.group, Group::Set) { row.retold(Retold::With(tell)) } else { row }
}

/// A row that sets expiries.
const fn sets(row: Command, syntax: &'static str) -> Command {
    let row = retold(row, tell_expiries);
    documented(row.keys(UPDATE).flags(SET_FLAGS), syntax, "Sets when members expire.")
}

/// A row that tells expiries.
const fn tells(row: Command, summary: &'static str) -> Command {
    documented(row.keys(READ).flags(Flags::FAST), MEMBERS, summary)
}

/// A row that removes expiries.
const fn removes(row: Command) -> Command {
    let row = retold(row, tell_persisted);
    documented(row.keys(UPDATE).flags(Flags::FAST), MEMBERS, "Removes the expiries of members.")
}

const LEFT_S: &str = "Returns the seconds until members expire.";
const LEFT_MS: &str = "Returns the milliseconds until members expire.";
const TIME_S: &str = "Returns when members expire, in Unix seconds.";
const TIME_MS: &str = "Returns when members expire, in Unix milliseconds.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    sets(Command::write("sexpire", -6, Group::Set, expire::<Set>), SECONDS),
    sets(Command::write("spexpire", -6, Group::Set, pexpire::<Set>), MILLIS),
    sets(
        Command::write("sexpireat", -6, Group::Set, expireat::<Set>).deadline(ExpiryForm::AtSecond),
        AT_SECOND,
    ),
    sets(
        Command::write("spexpireat", -6, Group::Set, pexpireat::<Set>)
            .deadline(ExpiryForm::AtMilli),
        AT_MILLI,
    ),
    removes(Command::write("spersist", -5, Group::Set, persist::<Set>)),
    tells(Command::read("sttl", -5, Group::Set, ttl::<Set>), LEFT_S),
    tells(Command::read("spttl", -5, Group::Set, pttl::<Set>), LEFT_MS),
    tells(Command::read("sexpiretime", -5, Group::Set, expiretime::<Set>), TIME_S),
    tells(Command::read("spexpiretime", -5, Group::Set, pexpiretime::<Set>), TIME_MS),
    sets(Command::write("zexpire", -6, Group::SortedSet, expire::<SortedSet>), SECONDS),
    sets(Command::write("zpexpire", -6, Group::SortedSet, pexpire::<SortedSet>), MILLIS),
    sets(Command::write("zexpireat", -6, Group::SortedSet, expireat::<SortedSet>), AT_SECOND),
    sets(Command::write("zpexpireat", -6, Group::SortedSet, pexpireat::<SortedSet>), AT_MILLI),
    removes(Command::write("zpersist", -5, Group::SortedSet, persist::<SortedSet>)),
    tells(Command::read("zttl", -5, Group::SortedSet, ttl::<SortedSet>), LEFT_S),
    tells(Command::read("zpttl", -5, Group::SortedSet, pttl::<SortedSet>), LEFT_MS),
    tells(Command::read("zexpiretime", -5, Group::SortedSet, expiretime::<SortedSet>), TIME_S),
    tells(Command::read("zpexpiretime", -5, Group::SortedSet, pexpiretime::<SortedSet>), TIME_MS),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use crate::testing::Bench;

    #[test]
    fn members_expire() {
        for (add, set, ttl, card) in [
            ("SADD k a b c", "SPEXPIRE", "SPTTL", "SCARD k"),
            ("ZADD k 1 a 2 b 3 c", "ZPEXPIRE", "ZPTTL", "ZCARD k"),
        ] {
            let mut bench = Bench::new();
            bench.check(&[
                (add, "3"),
                (&format!("{set} k 100 MEMBERS 2 a none"), "[1 -2]"),
                (&format!("{set} k 50 NX MEMBERS 2 a b"), "[0 1]"),
                (&format!("{ttl} k MEMBERS 4 a b c none"), "[100 50 -1 -2]"),
            ]);
            bench.pass_ms(50);
            bench.check(&[(card, "2"), ("HSWEEP k", "1"), (card, "2")]);
            bench.pass_ms(50);
            bench.check(&[
                (card, "1"),
                (&format!("{set} k 0 MEMBERS 1 c"), "[2]"),
                ("EXISTS k", "0"),
            ]);
        }
    }

    #[test]
    fn what_comes_back_has_no_expiry() {
        let mut bench = Bench::new();
        bench.check(&[
            ("SADD k a b", "2"),
            ("SEXPIRE k 1 MEMBERS 2 a b", "[1 1]"),
            ("SREM k a", "1"),
            ("SADD k a", "1"),
            ("STTL k MEMBERS 2 a b", "[-1 1]"),
            ("SPERSIST k MEMBERS 3 a b c", "[-1 1 -2]"),
            (
                "STTL k FIELDS 1 a",
                "-ERR Mandatory argument MEMBERS is missing or not at the right position",
            ),
            ("STTL k MEMBERS 0 a", "-ERR Number of members must be a positive integer"),
            (
                "STTL k MEMBERS 2 a",
                "-ERR The `nummembers` parameter must match the number of arguments",
            ),
            ("SEXPIRE k 1 FIELDS 1 a", "-ERR unknown argument: FIELDS"),
            ("SEXPIRE k 1 NX NX NX", "-ERR missing MEMBERS argument"),
            ("SEXPIRE k 1 NX XX MEMBERS 1 a", "-ERR Multiple condition flags specified"),
            ("SEXPIRE k 1 MEMBERS 2 a", "-ERR wrong number of arguments"),
            ("SEXPIRE k 1 MEMBERS x a", "-ERR Parameter `numMembers` should be greater than 0"),
            (
                "SEXPIRE k 1 MEMBERS 1 a MEMBERS 1 b",
                "-ERR MEMBERS keyword specified multiple times",
            ),
            ("SEXPIRE k 1 MEMBERS 1 b XX", "[0]"),
            ("SEXPIRE k -1 MEMBERS 1 a", "-ERR invalid expire time, must be >= 0"),
        ]);
    }

    #[test]
    fn a_member_moves_with_its_expiry() {
        let mut bench = Bench::new();
        bench.check(&[
            ("SADD a m n", "2"),
            ("SADD b m n o", "3"),
            ("SEXPIRE a 10 MEMBERS 1 m", "[1]"),
            ("SEXPIRE b 5 MEMBERS 1 n", "[1]"),
            ("SMOVE a b m", "1"),
            ("SMOVE a b n", "1"),
            ("STTL b MEMBERS 3 m n o", "[10 -1 -1]"),
        ]);
    }

    #[test]
    fn large_sets_forget_their_members_in_time() {
        const COUNT: usize = 20_000;
        let mut bench = Bench::new();
        let names: Vec<String> = (0..COUNT).map(|n| format!("member:{n}")).collect();
        let count = COUNT.to_string();
        let mut add = vec!["SADD", "k"];
        add.extend(names.iter().map(String::as_str));
        bench.run(&add);
        let mut expire = vec!["SPEXPIRE", "k", "50", "MEMBERS", &count];
        expire.extend(names.iter().map(String::as_str));
        bench.run(&expire);
        bench.check(&[("SADD k stays", "1"), ("SPEXPIRE k 60 MEMBERS 1 member:7", "[1]")]);
        bench.pass_ms(50);
        bench.check(&[
            ("SCARD k", "2"),
            ("SISMEMBER k member:8", "0"),
            ("SMISMEMBER k member:7 member:8 stays", "[1 0 1]"),
            ("SPTTL k MEMBERS 3 member:7 member:8 stays", "[10 -2 -1]"),
            // All that expire at one time are removed together.
            ("HSWEEP k", "19999"),
            ("SADD k member:8", "1"),
            ("SCARD k", "3"),
        ]);
    }

    /// Most bytes that the expiry of a member may cost.
    const EXPIRY_LEN_MAX: usize = 16;

    #[test]
    fn an_expiry_costs_little_memory() {
        const COUNT: usize = 20_000;
        let names: Vec<String> = (0..COUNT).map(|n| format!("member:{n}")).collect();
        let count = COUNT.to_string();
        for family in ["S", "Z"] {
            let mut bench = Bench::new();
            for name in &names {
                let add = if family == "S" { vec!["SADD", "k"] } else { vec!["ZADD", "k", "1"] };
                bench.run(&[&add[..], &[name.as_str()]].concat());
            }
            let usage = |bench: &mut Bench| -> usize {
                bench.show("MEMORY USAGE k SAMPLES 0").parse().expect("a number")
            };
            let before = usage(&mut bench);
            let command = format!("{family}EXPIRE");
            let mut expire = vec![command.as_str(), "k", "50", "MEMBERS", &count];
            expire.extend(names.iter().map(String::as_str));
            bench.run(&expire);
            let more = usage(&mut bench) - before;
            assert!(more <= COUNT * EXPIRY_LEN_MAX, "{family}: {more}");
        }
    }

    /// Members with their expiries, which the commands must agree with.
    #[derive(Debug, Default)]
    struct Model {
        members: BTreeMap<u8, Option<i64>>,
        now: i64,
    }

    #[derive(Debug, Clone)]
    enum Op {
        Add(u8),
        Remove(u8),
        Expire(u8, i64),
        Persist(u8),
        Pass(i64),
        Sweep,
    }

    fn op() -> impl Strategy<Value = Op> {
        let member = || 0u8..40;
        prop_oneof![
            6 => member().prop_map(Op::Add),
            2 => member().prop_map(Op::Remove),
            6 => (member(), 1i64..30).prop_map(|(member, ms)| Op::Expire(member, ms)),
            1 => member().prop_map(Op::Persist),
            3 => (1i64..15).prop_map(Op::Pass),
            1 => Just(Op::Sweep),
        ]
    }

    impl Model {
        /// The line of a command, and the expected reply.
        fn apply(&mut self, op: &Op, family: char) -> (String, String) {
            let low = family.to_ascii_lowercase();
            match *op {
                Op::Add(member) => {
                    let new = !self.members.contains_key(&member);
                    self.members.entry(member).or_default();
                    let score = if family == 'Z' { "1 " } else { "" };
                    (format!("{low}add k {score}m{member}"), u8::from(new).to_string())
                }
                Op::Remove(member) => {
                    let gone = self.members.remove(&member).is_some();
                    (format!("{low}rem k m{member}"), u8::from(gone).to_string())
                }
                Op::Expire(member, ms) => {
                    let (now, found) = (self.now, self.members.get_mut(&member));
                    let code = found.map_or(-2, |at| {
                        *at = Some(now + ms);
                        1
                    });
                    (format!("{low}pexpire k {ms} members 1 m{member}"), format!("[{code}]"))
                }
                Op::Persist(member) => {
                    let code = match self.members.get_mut(&member) {
                        None => -2,
                        Some(at) => at.take().map_or(-1, |_| 1),
                    };
                    (format!("{low}persist k members 1 m{member}"), format!("[{code}]"))
                }
                Op::Pass(ms) => {
                    self.now += ms;
                    let now = self.now;
                    self.members.retain(|_, at| at.is_none_or(|at| at > now));
                    (format!("{low}card k"), self.members.len().to_string())
                }
                Op::Sweep => ("hsweep k".to_owned(), String::new()),
            }
        }
    }

    proptest! {
        #[test]
        fn members_are_as_the_model_says(
            ops in prop::collection::vec(op(), 1..80),
            is_large in any::<bool>(),
            family in prop::sample::select(vec!['S', 'Z']))
        {
            let (mut bench, mut model) = (Bench::new(), Model::default());
            if is_large {
                // Small sets become large ones on the way.
                let limits = bench.engine.keyspace().limits();
                limits.set("set-max-listpack-entries", 10);
                limits.set("zset-max-listpack-entries", 10);
            }
            for op in &ops {
                if let Op::Pass(ms) = op {
                    bench.pass_ms(*ms);
                }
                let (line, reply) = model.apply(op, family);
                let told = bench.show(&line);
                prop_assert!(reply.is_empty() || told == reply, "{}: {} {}", line, told, reply);
            }
            for (member, at) in &model.members {
                let left = at.map_or(-1, |at| at - model.now);
                let line = format!("{family}PTTL k MEMBERS 1 m{member}");
                prop_assert_eq!(bench.show(&line), format!("[{}]", left));
            }
        }
    }
}
