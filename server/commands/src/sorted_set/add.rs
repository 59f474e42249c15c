//! ZADD and ZINCRBY.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::is;
use holdfast_engine::handler::{Command, Retold};
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::limits::Limits;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::number::parse_f64;
use holdfast_engine::value::sorted_set::{SortedSet, Upsert};

use super::edit_sorted_set;

/// The options of ZADD.
#[derive(Debug, Clone, Copy, Default)]
struct Rules {
    /// NX: only add new members.
    only_add: bool,
    /// XX: only change existing members.
    only_change: bool,
    /// GT: only raise scores.
    only_greater: bool,
    /// LT: only lower scores.
    only_lesser: bool,
    /// CH: the reply counts changes too.
    count_changes: bool,
    /// INCR: the score is an increment.
    increment: bool,
}

/// The combined result of the elements of a command.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    added: usize,
    changed: usize,
    /// The new score of the last element; `None` if an option prevented the change.
    score: Option<f64>,
}

impl Rules {
    /// Parses the options from index 2 on. Also returns the index of the first score.
    fn parse(args: Args<'_>, increment: bool) -> Result<(Self, usize), CommandError> {
        let mut rules = Self { increment, ..Self::default() };
        let mut at = 2;
        while let Some(option) = args.get(at) {
            // This is usually a score. Comparing the length first makes that case fast.
            let rule = match option.len() {
                2 if is(option, "NX") => &mut rules.only_add,
                2 if is(option, "XX") => &mut rules.only_change,
                2 if is(option, "GT") => &mut rules.only_greater,
                2 if is(option, "LT") => &mut rules.only_lesser,
                2 if is(option, "CH") => &mut rules.count_changes,
                4 if is(option, "INCR") => &mut rules.increment,
                _ => break,
            };
            *rule = true;
            at += 1;
        }
        Ok((rules, at))
    }

    fn check(self, elements: usize) -> Result<(), CommandError> {
        if self.only_add && self.only_change {
            return Err(CommandError::known(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        if (self.only_add && (self.only_greater || self.only_lesser))
            || self.only_greater && self.only_lesser
        {
            return Err(CommandError::known(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.increment && elements > 1 {
            return Err(CommandError::known(
                "ERR INCR option supports a single increment-element pair",
            ));
        }
        Ok(())
    }

    /// The new score of an existing member; `None` if an option prevents the change.
    fn score_after(self, before: f64, score: f64) -> Result<Option<f64>, CommandError> {
        if self.only_add {
            return Ok(None);
        }
        let after = if self.increment { before + score } else { score };
        if after.is_nan() {
            return Err(CommandError::known("ERR resulting score is not a number (NaN)"));
        }
        let held_back = self.only_lesser && after >= before || self.only_greater && after <= before;
        Ok((!held_back).then_some(after))
    }

    /// Adds or changes one member. Only an increment can fail, and it has only one element.
    fn apply(
        self,
        set: &mut SortedSet,
        (score, member): (f64, &[u8]),
        limits: &Limits,
        tally: &mut Tally,
    ) -> Result<(), CommandError> {
        tally.score = None;
        if self.only_change && set.score(member).is_none() {
            return Ok(());
        }
        let mut decided = Ok(Some(score));
        let done = set.upsert(member, score, limits, |before| {
            decided = self.score_after(before, score);
            match decided {
                Ok(Some(after)) if after != before => Some(after),
                _ => None,
            }
        });
        tally.score = decided?;
        match done {
            Upsert::Added => tally.added += 1,
            Upsert::Changed => tally.changed += 1,
            Upsert::Kept => {}
        }
        Ok(())
    }
}

fn add(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    increment: bool,
) -> CommandResult {
    let key = args[1];
    let (rules, first) = Rules::parse(args, increment)?;
    let (pairs, rest) = args[first..].as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() {
        return Err(CommandError::SYNTAX);
    }
    rules.check(pairs.len())?;
    let mut elements = smallvec::SmallVec::<(f64, &[u8]), 4>::with_capacity(pairs.len());
    for [score, member] in pairs {
        elements.push((parse_f64(score).ok_or(CommandError::NOT_A_FLOAT)?, member));
    }
    let limits = view.limits();
    let tally = edit_sorted_set(view, key, effects, |set| {
        set.expect(elements.len(), limits);
        let mut tally = Tally::default();
        for element in &elements {
            rules.apply(set, *element, limits, &mut tally)?;
        }
        Ok(if tally.added + tally.changed > 0 { Edit::Made(tally) } else { Edit::Declined(tally) })
    })?;
    let tally = match tally {
        Some(tally) => tally,
        None => add_new(view, key, rules, &elements, effects)?,
    };
    let written = tally.added + tally.changed;
    if written > 0 {
        let event = if rules.increment { "zincr" } else { "zadd" };
        effects.event(EventClass::SORTED_SET, event, view.db(), key);
        effects.changed(written as u64);
    }
    Ok(if rules.increment {
        tally.score.map_or(Reply::Nil, Reply::Double)
    } else if rules.count_changes {
        Reply::count(written)
    } else {
        Reply::count(tally.added)
    })
}

/// Creates the key with these elements, unless the options allow only changes.
fn add_new(
    view: &mut View<'_>,
    key: &[u8],
    rules: Rules,
    elements: &[(f64, &[u8])],
    effects: &mut Effects,
) -> Result<Tally, CommandError> {
    let mut tally = Tally::default();
    if rules.only_change {
        return Ok(tally);
    }
    let limits = view.limits();
    let mut set = SortedSet::for_members(elements.len(), elements[0].1.len(), limits);
    for element in elements {
        rules.apply(&mut set, *element, limits, &mut tally)?;
    }
    view.set_object(key, Object::SortedSet(set), None, effects);
    Ok(tally)
}

/// Does what [`add`] does for one element without options, which is the most frequent form.
fn add_one(
    view: &mut View<'_>,
    key: &[u8],
    (score, member): (f64, &[u8]),
    effects: &mut Effects,
) -> CommandResult {
    let limits = view.limits();
    let upsert = |set: &mut SortedSet| {
        set.expect(1, limits);
        set.upsert(member, score, limits, |before| (before != score).then_some(score))
    };
    let done = edit_sorted_set(view, key, effects, |set| {
        let done = upsert(set);
        Ok(if done == Upsert::Kept { Edit::Declined(done) } else { Edit::Made(done) })
    })?;
    let done = done.unwrap_or_else(|| {
        let mut set = SortedSet::default();
        let done = upsert(&mut set);
        view.set_object(key, Object::SortedSet(set), None, effects);
        done
    });
    if done != Upsert::Kept {
        effects.event(EventClass::SORTED_SET, "zadd", view.db(), key);
        effects.changed(1);
    }
    Ok(Reply::flag(done == Upsert::Added))
}

/// `ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]`: the number of new
/// members; with CH, of new or changed ones; with INCR, the score or nil. O(log N) per member.
pub(crate) fn zadd(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    // No option can be read as a score.
    if let [_, key, score, member] = *args
        && let Some(score) = parse_f64(score)
    {
        return add_one(view, key, (score, member), effects);
    }
    add(view, args, effects, false)
}

/// `ZINCRBY key increment member`: the new score. O(log N).
fn zincrby(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    add(view, args, effects, true)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("zadd", -4, Group::SortedSet, zadd).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Modify)])
        .flags(Flags::DENYOOM.with(Flags::FAST))
        .doc(
            "1.2.0",
            "O(log(N)) for each item added, where N is the number of elements in the sorted set.",
            "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
            "Adds one or more members to a sorted set, or updates their scores. Creates the key if it doesn't exist.",
        ),
    Command::write("zincrby", 4, Group::SortedSet, zincrby).retold(Retold::Same)
        .keys(&[KeySpec::one(1, Access::Update)])
        .flags(Flags::DENYOOM.with(Flags::FAST))
        .doc(
            "1.2.0",
            "O(log(N)) where N is the number of elements in the sorted set.",
            "key increment member",
            "Increments the score of a member in a sorted set.",
        ),
];
