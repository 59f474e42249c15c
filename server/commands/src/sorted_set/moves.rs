//! ZMOVE, BZMOVE and ZMOVEMEMBER: move members from one sorted set to another, with their scores and expiries.

mod across;
pub mod rows;

use holdfast_engine::command::Args;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::keyspace::{Edit, Told, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::Object;
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::number::DoubleText;
use holdfast_engine::value::sorted_set::{Direction, SortedSet, Upsert};
use smallvec::SmallVec;

use super::bounds::ScoreRange;
use super::pop::{direction_of, pop_event, timeout};
use super::{Run, edit_sorted_set, positive, sorted_set_at};
use crate::set::remove_emptied;

/// The members that ZMOVE and BZMOVE take: at most `count` neighbours.
#[derive(Debug, Clone, Copy)]
struct Selection {
    start: Start,
    count: usize,
}

/// Where those members begin.
#[derive(Debug, Clone, Copy)]
enum Start {
    /// `MIN` or `MAX`
    End(Direction),
    /// `BYSCORE`: at the lowest score in the range.
    Scores(ScoreRange),
}

impl Selection {
    /// Parses the arguments of ZMOVE.
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        if !is(args[3], "BYSCORE") {
            return Self::new(Start::End(direction_of(args[3])?), &args[4..]);
        }
        let [min, max, options @ ..] = &args[4..] else {
            return Err(CommandError::wrong_arity("zmove"));
        };
        Self::new(Start::Scores(ScoreRange::parse(min, max)?), options)
    }

    /// Parses `[COUNT count]`. Without it, an end gives one member, and a range all.
    fn new(start: Start, options: Args<'_>) -> Result<Self, CommandError> {
        let count = match (options, start) {
            ([], Start::End(_)) => 1,
            ([], Start::Scores(_)) => isize::MAX.unsigned_abs(),
            ([word, count], _) if is(word, "COUNT") => {
                positive(count, "ERR count should be greater than 0")?
            }
            _ => return Err(CommandError::SYNTAX),
        };
        Ok(Self { start, count })
    }

    fn run(self, set: &SortedSet) -> Run {
        let all = match self.start {
            Start::End(direction) => Run::cut((0, set.len()), direction, 0, -1),
            Start::Scores(range) => Run::cut(range.ranks(set), Direction::Ascending, 0, -1),
        };
        Run { count: all.count.min(self.count), ..all }
    }

    /// The event of the source.
    fn event(self) -> &'static str {
        match self.start {
            Start::End(direction) => pop_event(direction),
            Start::Scores(_) => "zrem",
        }
    }
}

/// The members that ZMOVEMEMBER takes.
#[derive(Debug, Clone, Copy)]
struct Named<'a> {
    members: Args<'a>,
    /// Whether the destination must have a member already (`XX`), or lack it (`NX`).
    in_destination: Option<bool>,
}

impl<'a> Named<'a> {
    /// Parses `[NX|XX]` and `MEMBERS count member [member …]`, in any order.
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let (mut only_new, mut only_known, mut members) = (false, false, None);
        let mut rest = &args[3..];
        while let [word, after @ ..] = rest {
            rest = after;
            if is(word, "NX") && !only_new {
                only_new = true;
            } else if is(word, "XX") && !only_known {
                only_known = true;
            } else if is(word, "MEMBERS")
                && members.is_none()
                && let [count, after @ ..] = after
            {
                let count = positive(count, "ERR Number of members must be a positive integer")?;
                let (found, after) = after.split_at_checked(count).ok_or(CommandError::known(
                    "ERR The `num-members` parameter must match the number of arguments",
                ))?;
                (members, rest) = (Some(found), after);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        let members =
            members.ok_or(CommandError::known("ERR Mandatory argument MEMBERS is missing"))?;
        if only_new && only_known {
            return Err(CommandError::known(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        Ok(Self { members, in_destination: (only_new || only_known).then_some(only_known) })
    }
}

/// A member that has left its source.
#[derive(Debug)]
struct Member {
    name: Vec<u8>,
    score: f64,
    expires_at: Option<ClockMillis>,
}

type Members = SmallVec<Member, 1>;

/// What the members have changed in their destination.
#[derive(Debug, Default)]
struct Arrival {
    /// Number of members that are new, or have another score.
    written: u64,
    has_set_expiry: bool,
    has_cleared_expiry: bool,
}

impl Arrival {
    fn is_change(&self) -> bool {
        self.written > 0 || self.has_set_expiry || self.has_cleared_expiry
    }
}

/// Removes the expired members of the sorted set at `key`, and looks at the others. `None` if none is left.
///
/// Invariant: both keys pass here before a member leaves, because a long removal starts the command again.
fn look<T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    look: impl FnOnce(&SortedSet) -> T,
) -> Result<Option<T>, CommandError> {
    edit_sorted_set(view, key, effects, |set| Ok(Edit::Declined(look(set))))
}

/// Adds members to the sorted set at `key`, which is created if it does not exist.
fn arrive(
    view: &mut View<'_>,
    key: &[u8],
    members: &[Member],
    effects: &mut Effects,
) -> Result<Arrival, CommandError> {
    let limits = view.limits();
    let add_all = |set: &mut SortedSet| {
        let mut arrival = Arrival::default();
        for &Member { ref name, score, expires_at } in members {
            let done = set.upsert(name, score, limits, |before| (before != score).then_some(score));
            arrival.written += u64::from(done != Upsert::Kept);
            if set.expiry_of(name) != expires_at {
                set.set_expiry(name, expires_at);
                arrival.has_set_expiry |= expires_at.is_some();
                arrival.has_cleared_expiry |= expires_at.is_none();
            }
        }
        arrival
    };
    let arrival = edit_sorted_set(view, key, effects, |set| {
        let arrival = add_all(set);
        Ok(if arrival.is_change() { Edit::Made(arrival) } else { Edit::Declined(arrival) })
    })?;
    Ok(arrival.unwrap_or_else(|| {
        let mut set = SortedSet::for_members(members.len(), members[0].name.len(), limits);
        let arrival = add_all(&mut set);
        view.set_object(key, Object::SortedSet(set), None, effects);
        arrival
    }))
}

/// Moves the members that `take` removes from the source, whose event is `event`.
fn transfer(
    view: &mut View<'_>,
    args: Args<'_>,
    event: &'static str,
    effects: &mut Effects,
    take: impl FnOnce(&mut SortedSet) -> Members,
) -> CommandResult {
    let (source, destination, db) = (args[1], args[2], view.db());
    let taken = edit_sorted_set(view, source, effects, |set| {
        let members = take(set);
        Ok(match members.is_empty() {
            true => Edit::Declined(None),
            false => Edit::Made(Some((members, set.is_empty()))),
        })
    })?;
    let Some((members, emptied)) = taken.flatten() else { return Ok(Reply::NilArray) };
    let arrival = arrive(view, destination, &members, effects)?;
    effects.changed(members.len() as u64 + arrival.written);
    effects.event(EventClass::SORTED_SET, event, db, source);
    if emptied {
        remove_emptied(view, source, effects);
    }
    for (has_happened, event) in [
        (arrival.written > 0, "zadd"),
        (arrival.has_set_expiry, "zexpire"),
        (arrival.has_cleared_expiry, "zpersist"),
    ] {
        if has_happened {
            effects.event(EventClass::SORTED_SET, event, db, destination);
        }
    }
    let pairs = members.into_iter().map(|member| (Reply::Bulk(member.name.into()), member.score));
    Ok(reply_of(pairs))
}

/// Unlike that of ZPOPMIN, this reply is nested in RESP2 too.
fn reply_of(moved: impl Iterator<Item = (Reply, f64)>) -> Reply {
    let pair = |(member, score)| Reply::Array(vec![member, Reply::Double(score)]);
    Reply::Array(moved.map(pair).collect())
}

/// Moves the selected members. `None` if the source does not exist.
fn move_selection(
    view: &mut View<'_>,
    args: Args<'_>,
    selection: Selection,
    effects: &mut Effects,
) -> Result<Option<Reply>, CommandError> {
    let Some(run) = look(view, args[1], effects, |set| selection.run(set))? else {
        return Ok(None);
    };
    look(view, args[2], effects, |_| ())?;
    if args[1] == args[2] || run.count == 0 {
        return Ok(Some(Reply::NilArray));
    }
    view.expects(run.count)?;
    let take = |set: &mut SortedSet| {
        let mut members = Members::with_capacity(run.count);
        set.visit(run.start, run.count, run.direction, |member, score| {
            let name = member.to_vec();
            members.push(Member { expires_at: set.expiry_of(&name), name, score });
        });
        let lowest_rank = match run.direction {
            Direction::Ascending => run.start,
            Direction::Descending => run.start + 1 - run.count,
        };
        set.remove_range(lowest_rank, run.count);
        members
    };
    transfer(view, args, selection.event(), effects, take).map(Some)
}

/// `ZMOVE source destination MIN|MAX|BYSCORE min max [COUNT count]`: the moved members with their scores; nil if
/// there are none, or both keys are the same. O(M log N).
fn zmove(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let moved = move_selection(view, args, Selection::parse(args)?, effects)?;
    Ok(moved.unwrap_or(Reply::NilArray))
}

/// `BZMOVE source destination MIN|MAX timeout [COUNT count]`: as ZMOVE, but blocks until the source exists.
/// O(M log N).
fn bzmove(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let start = Start::End(direction_of(args[3])?);
    let wait = timeout(args[4], view)?;
    let moved = move_selection(view, args, Selection::new(start, &args[5..])?, effects)?;
    // Nothing would ever move within one key.
    if moved.is_none() && args[1] != args[2] {
        effects.wait = Some(wait);
    }
    Ok(moved.unwrap_or(Reply::NilArray))
}

/// `ZMOVEMEMBER source destination [NX|XX] MEMBERS count member [member …]`: as ZMOVE. A member for which the
/// condition fails in the destination stays in the source. O(M log N).
fn zmovemember(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let Named { members, in_destination } = Named::parse(args)?;
    if look(view, args[1], effects, |_| ())?.is_none() {
        return Ok(Reply::NilArray);
    }
    look(view, args[2], effects, |_| ())?;
    if args[1] == args[2] {
        return Ok(Reply::NilArray);
    }
    let mut names = SmallVec::<&[u8], 4>::from(members);
    if let Some(wanted) = in_destination {
        let destination = view.uncounted(|view| sorted_set_at(view, args[2]))?;
        names.retain(|name| destination.is_some_and(|set| set.has(name)) == wanted);
    }
    transfer(view, args, "zrem", effects, |set| {
        let take = |name: &[u8]| {
            let (score, expires_at) = (set.score(name)?, set.expiry_of(name));
            set.remove(name);
            Some(Member { name: name.to_vec(), score, expires_at })
        };
        names.into_iter().filter_map(take).collect()
    })
}

/// Only Redis 8.12 has these commands, so replicas get a ZREM and a ZADD.
fn tell_moved(view: &View<'_>, args: Args<'_>, reply: &Reply, told: &mut Told) {
    let Reply::Array(pairs) = reply else { return };
    let moved = Vec::from_iter(pairs.iter().map(|pair| match pair {
        Reply::Array(pair) if let [Reply::Bulk(member), Reply::Double(score)] = &pair[..] => {
            (&member[..], DoubleText::new(*score))
        }
        _ => unreachable!("Invariant: a move answers with members and their scores"),
    }));
    let mut remove: Vec<&[u8]> = vec![b"ZREM", args[1]];
    remove.extend(moved.iter().map(|(member, _)| *member));
    told.push(view.db(), &remove);
    let mut add: Vec<&[u8]> = vec![b"ZADD", args[2]];
    add.extend(moved.iter().flat_map(|(member, score)| [score.as_bytes(), *member]));
    told.push(view.db(), &add);
}

#[cfg(test)]
mod tests {
    use holdfast_engine::keyspace::LONG_STEPS;

    use crate::testing::Bench;

    #[test]
    fn the_destination_has_an_event_only_if_it_changes() {
        Bench::new().check_events(&[
            ("ZADD a 1 w 2 x 3 y 4 z", "0:new a, 0:zadd a", 4),
            ("ZMOVE a b MIN", "0:new b, 0:zpopmin a, 0:zadd b", 2),
            ("ZADD b 4 z", "0:zadd b", 1),
            ("BZMOVE a b MAX 0", "0:zpopmax a", 1),
            ("ZMOVE a b BYSCORE 7 9", "", 0),
            ("ZMOVEMEMBER a b XX MEMBERS 1 x", "", 0),
            ("ZMOVEMEMBER a b MEMBERS 2 x x", "0:zrem a, 0:zadd b", 2),
            ("ZEXPIRE a 9 MEMBERS 1 y", "0:zexpire a", 1),
            ("ZMOVE a b BYSCORE 3 3", "0:zrem a, 0:del a, 0:zadd b, 0:zexpire b", 2),
        ]);
    }

    #[test]
    fn a_member_moves_with_its_expiry_unless_that_has_passed() {
        let mut bench = Bench::new();
        bench.check(&[
            ("ZADD a 1 gone 2 brief 3 lasting", "3"),
            ("ZADD b 3 lasting", "1"),
            ("ZPEXPIRE a 5 MEMBERS 1 gone", "[1]"),
            ("ZPEXPIRE a 50 MEMBERS 1 brief", "[1]"),
            ("ZPEXPIRE b 70 MEMBERS 1 lasting", "[1]"),
        ]);
        bench.pass_ms(10);
        bench.line("ZMOVE a b MIN COUNT 2");
        bench.check(&[("EXISTS a", "0"), ("ZPTTL b MEMBERS 3 gone brief lasting", "[-2 40 -1]")]);
    }

    #[test]
    fn no_member_is_lost_in_a_destination_that_takes_long_to_sweep() {
        let names = Vec::from_iter((0..LONG_STEPS).map(|nth| format!("m{nth}")));
        let all = format!("MEMBERS {LONG_STEPS} {}", names.join(" "));
        for (family, score, line) in [("Z", " 1 ", "ZMOVE a b MIN"), ("S", " ", "SMOVE a b job")] {
            let mut bench = Bench::new();
            bench.line(&format!("{family}ADD a{score}job"));
            bench.line(&format!("{family}ADD b{score}stays{score}{}", names.join(score)));
            bench.line(&format!("{family}PEXPIRE b 5 {all}"));
            bench.pass_ms(5);
            bench.line(line);
            bench.check(&[("EXISTS a", "0"), (&format!("{family}CARD b"), "2")]);
        }
    }
}
