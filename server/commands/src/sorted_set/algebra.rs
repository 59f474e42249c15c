//! ZUNION, ZINTER, ZDIFF, their STORE forms and ZINTERCARD. Inputs may also be plain sets, whose
//! members have the score 1.

use holdfast_engine::collections::ordered_map;
use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::record::Value;
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::listpack::Entry;
use holdfast_engine::value::number::parse_f64;
use holdfast_engine::value::set::Set;
use holdfast_engine::value::sorted_set::{self, Element, SortedSet};

use super::store;
use crate::live_members::{Living, living};
use crate::set::algebra::limit_value;

/// A result of unknown length begins with room for so many elements.
const USUAL_COUNT: usize = 128;

/// How to combine the inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Combination {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Reply,
    Store,
    Count,
}

/// AGGREGATE: how to combine the scores of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The scores are ignored: each input that has the member adds its weight.
    Count,
}

impl Aggregate {
    /// What a member's score in one input counts for, before the weight.
    fn counted(self, score: f64) -> f64 {
        if self == Self::Count { 1.0 } else { score }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => zero_if_nan(one + other),
            // Not `f64::min`: if either score is NaN (infinity times a weight of 0), the first
            // stays.
            Self::Min => {
                if other < one {
                    other
                } else {
                    one
                }
            }
            Self::Max => {
                if other > one {
                    other
                } else {
                    one
                }
            }
        }
    }
}

/// Returns 0 for NaN, as Redis does, for example if opposite infinities are added.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// An input's members.
#[derive(Debug)]
enum Members<'v> {
    None,
    Plain(Living<'v, Set>),
    Scored(Living<'v, SortedSet>),
}

#[derive(Debug)]
struct Source<'v> {
    members: Members<'v>,
    weight: f64,
}

impl<'v> Source<'v> {
    fn at(view: &'v View<'_>, key: &[u8]) -> Result<Self, CommandError> {
        let members = match view.get(key).map(|record| record.value()) {
            None => Members::None,
            Some(Value::Object(Object::Set(set))) => {
                living(view, set).map_or(Members::None, |set| Members::Plain(Living::of(view, set)))
            }
            Some(Value::Object(Object::SortedSet(set))) => living(view, set)
                .map_or(Members::None, |set| Members::Scored(Living::of(view, set))),
            Some(_) => return Err(CommandError::WRONG_TYPE),
        };
        Ok(Self { members, weight: 1.0 })
    }

    fn len(&self) -> usize {
        match &self.members {
            Members::None => 0,
            Members::Plain(set) => set.len(),
            Members::Scored(set) => set.len(),
        }
    }

    fn score(&self, member: Entry<'_>) -> Option<f64> {
        match &self.members {
            Members::None => None,
            Members::Plain(set) => set.contains_entry(member).then_some(1.0),
            Members::Scored(set) => set.score(member.text(&mut itoa::Buffer::new())),
        }
    }

    fn for_each(&self, mut found: impl FnMut(Entry<'v>, f64)) {
        match &self.members {
            Members::None => {}
            Members::Plain(set) => set.iter().for_each(|member| found(member, 1.0)),
            Members::Scored(set) => set.for_each(found),
        }
    }
}

/// The parsed arguments of one of these commands.
struct Query<'v> {
    sources: Vec<Source<'v>>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

impl<'v> Query<'v> {
    /// Parses the arguments from `numkeys` on. As in Redis, a key of the wrong type is reported
    /// before an invalid option.
    fn parse(
        view: &'v View<'_>,
        args: Args<'_>,
        name: &str,
        combination: Combination,
        purpose: Purpose,
    ) -> Result<Self, CommandError> {
        let count = integer(args[0])?;
        if count < 1 {
            return Err(CommandError::new(format!(
                "ERR at least 1 input key is needed for '{name}' command"
            )));
        }
        let Some((keys, options)) =
            usize::try_from(count).ok().and_then(|count| args[1..].split_at_checked(count))
        else {
            return Err(CommandError::SYNTAX);
        };
        let sources: Result<_, _> = keys.iter().map(|key| Source::at(view, key)).collect();
        let mut query =
            Self { sources: sources?, aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        query.parse_options(options, combination, purpose)?;
        let lens = || query.sources.iter().map(Source::len);
        view.expects(match combination {
            Combination::Intersection => {
                lens().min().unwrap_or(0).saturating_mul(query.sources.len())
            }
            Combination::Union | Combination::Difference => lens().sum(),
        })?;
        Ok(query)
    }

    fn parse_options(
        &mut self,
        mut options: Args<'_>,
        combination: Combination,
        purpose: Purpose,
    ) -> Result<(), CommandError> {
        let scores_count = combination != Combination::Difference && purpose != Purpose::Count;
        while let Some((option, rest)) = options.split_first() {
            options = match rest {
                weights
                    if scores_count
                        && weights.len() >= self.sources.len()
                        && is(option, "WEIGHTS") =>
                {
                    let (weights, rest) = weights.split_at(self.sources.len());
                    for (source, weight) in self.sources.iter_mut().zip(weights) {
                        source.weight = parse_f64(weight)
                            .ok_or(CommandError::known("ERR weight value is not a float"))?;
                    }
                    rest
                }
                [aggregate, rest @ ..] if scores_count && is(option, "AGGREGATE") => {
                    self.aggregate = match aggregate {
                        word if is(word, "SUM") => Aggregate::Sum,
                        word if is(word, "MIN") => Aggregate::Min,
                        word if is(word, "MAX") => Aggregate::Max,
                        word if is(word, "COUNT") => Aggregate::Count,
                        _ => return Err(CommandError::SYNTAX),
                    };
                    rest
                }
                rest if purpose == Purpose::Reply && is(option, "WITHSCORES") => {
                    self.with_scores = true;
                    rest
                }
                [limit, rest @ ..] if purpose == Purpose::Count && is(option, "LIMIT") => {
                    self.limit = limit_value(limit)?;
                    rest
                }
                _ => return Err(CommandError::SYNTAX),
            };
        }
        Ok(())
    }

    /// The elements of the result, in no order.
    fn combine(mut self, combination: Combination) -> Vec<Element<'v>> {
        match combination {
            Combination::Difference => self.difference(),
            Combination::Union => {
                self.sources.sort_by_key(Source::len);
                self.union()
            }
            Combination::Intersection => {
                let smallest = self.sources.iter().map(Source::len).min().unwrap_or(0);
                let mut result = Vec::with_capacity(smallest.min(USUAL_COUNT));
                self.intersect(|member, score| {
                    result.push((member, score));
                    true
                });
                result
            }
        }
    }

    fn largest_len(&self) -> usize {
        self.sources.iter().map(Source::len).max().unwrap_or(0)
    }

    fn union(&self) -> Vec<Element<'v>> {
        let total: usize = self.sources.iter().map(Source::len).sum();
        let mut result = ordered_map(total.min(2 * self.largest_len()));
        for source in &self.sources {
            source.for_each(|member, score| {
                let score = zero_if_nan(source.weight * self.aggregate.counted(score));
                let aggregate = |before: &mut f64| *before = self.aggregate.of(*before, score);
                result.entry(member.canonical()).and_modify(aggregate).or_insert(score);
            });
        }
        result.into_iter().collect()
    }

    /// Calls `found` with each member of the intersection until it returns false. Walks the
    /// smallest input and looks up its members in the others, smaller inputs first.
    fn intersect(&mut self, mut found: impl FnMut(Entry<'v>, f64) -> bool) {
        self.sources.sort_by_key(Source::len);
        let Some((smallest, others)) = self.sources.split_first() else {
            return;
        };
        let mut go_on = true;
        smallest.for_each(|member, score| {
            if !go_on {
                return;
            }
            let first = zero_if_nan(smallest.weight * self.aggregate.counted(score));
            let score = others.iter().try_fold(first, |so_far, other| {
                let score = self.aggregate.counted(other.score(member)?) * other.weight;
                Some(self.aggregate.of(so_far, score))
            });
            if let Some(score) = score {
                go_on = found(member, score);
            }
        });
    }

    /// Returns the members of the first input that are in no other. Looks up each member in the
    /// others, or, if that takes more steps than all inputs have members, removes the members of
    /// the others.
    fn difference(&self) -> Vec<Element<'v>> {
        let Some((first, others)) = self.sources.split_first() else {
            return Vec::new();
        };
        let total: usize = self.sources.iter().map(Source::len).sum();
        if first.len() * self.sources.len() / 2 <= total {
            let mut result = Vec::with_capacity(first.len().min(USUAL_COUNT));
            first.for_each(|member, score| {
                if others.iter().all(|other| other.score(member).is_none()) {
                    result.push((member, score));
                }
            });
            return result;
        }
        let mut scores = ordered_map(first.len());
        first.for_each(|member, score| _ = scores.insert(member.canonical(), Some(score)));
        for other in others {
            other.for_each(|member, _| _ = scores.get_mut(&member.canonical()).map(Option::take));
        }
        scores.into_iter().filter_map(|(member, score)| Some((member, score?))).collect()
    }
}

fn answer(view: &View<'_>, args: Args<'_>, name: &str, combination: Combination) -> CommandResult {
    let query = Query::parse(view, &args[1..], name, combination, Purpose::Reply)?;
    let with_scores = query.with_scores;
    let mut result = query.combine(combination);
    sorted_set::sort(&mut result);
    if with_scores && !result.is_empty() {
        let pairs =
            result.into_iter().map(|(member, score)| (member.reply(), Reply::Double(score)));
        return Ok(Reply::Pairs(pairs.collect()));
    }
    let mut members = BulkList::with_capacity(result.len(), 16);
    result.into_iter().for_each(|(member, _)| member.push_to(&mut members));
    Ok(Reply::Bulks(members))
}

fn combine_and_store(
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    name: &'static str,
    combination: Combination,
) -> CommandResult {
    let query = Query::parse(view, &args[2..], name, combination, Purpose::Store)?;
    let room = if combination == Combination::Union { query.largest_len() } else { 0 };
    let result = SortedSet::of_distinct(query.combine(combination), room, view.limits());
    // The event has the name of the command.
    store(view, args[1], result, name, effects)
}

/// `ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX|COUNT]
/// [WITHSCORES]`: the members of any input. O(N + M log M).
fn zunion(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, "zunion", Combination::Union)
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX|COUNT]
/// [WITHSCORES]`: the members that all inputs have in common. O(N × K + M log M) for K inputs, the
/// smallest with N members.
fn zinter(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, "zinter", Combination::Intersection)
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`: the first input's members that are in no other.
/// O(N + M log M).
fn zdiff(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, "zdiff", Combination::Difference)
}

/// `ZUNIONSTORE destination numkeys key [key ...] …`: the size of the union. O(N + M log M).
fn zunionstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    combine_and_store(view, args, effects, "zunionstore", Combination::Union)
}

/// `ZINTERSTORE destination numkeys key [key ...] …`: the size of the intersection.
/// O(N × K + M log M).
fn zinterstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    combine_and_store(view, args, effects, "zinterstore", Combination::Intersection)
}

/// `ZDIFFSTORE destination numkeys key [key ...]`: the size of the difference. O(N + M log M).
fn zdiffstore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    combine_and_store(view, args, effects, "zdiffstore", Combination::Difference)
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`: the number of members that all inputs have in
/// common, at most the limit; 0 means no limit. O(N × K).
fn zintercard(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let combination = Combination::Intersection;
    let mut query = Query::parse(view, &args[1..], "zintercard", combination, Purpose::Count)?;
    let (limit, mut shared) = (query.limit, 0);
    query.intersect(|_, _| {
        shared += 1;
        limit == 0 || shared < limit
    });
    Ok(Reply::count(shared))
}

const SOURCES: &[KeySpec] = &[KeySpec::counted(1, Access::Read)];
const STORES: &[KeySpec] = &[KeySpec::one(1, Access::Overwrite), KeySpec::counted(2, Access::Read)];

const UNION_COMPLEXITY: &str = "O(N)+O(M*log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.";
const INTER_COMPLEXITY: &str = "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.";
const DIFF_COMPLEXITY: &str = "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("zunion", -3, Group::SortedSet, zunion)
        .keys(SOURCES)
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "6.2.0",
            UNION_COMPLEXITY,
            "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
            "Returns the union of multiple sorted sets.",
        )
        .differs("Has AGGREGATE COUNT, as Redis 8.8."),
    Command::read("zinter", -3, Group::SortedSet, zinter)
        .keys(SOURCES)
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "6.2.0",
            INTER_COMPLEXITY,
            "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>] [WITHSCORES]",
            "Returns the intersect of multiple sorted sets.",
        )
        .differs("Has AGGREGATE COUNT, as Redis 8.8."),
    Command::read("zdiff", -3, Group::SortedSet, zdiff)
        .keys(SOURCES)
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "6.2.0",
            DIFF_COMPLEXITY,
            "numkeys key [key ...] [WITHSCORES]",
            "Returns the difference between multiple sorted sets.",
        ),
    Command::read("zintercard", -3, Group::SortedSet, zintercard)
        .keys(SOURCES)
        .flags(Flags::MOVABLE_KEYS)
        .doc(
            "7.0.0",
            "O(N*K) worst case with N being the smallest input sorted set, K being the number of input sorted sets.",
            "numkeys key [key ...] [LIMIT limit]",
            "Returns the number of members of the intersect of multiple sorted sets.",
        ),
    Command::write("zunionstore", -4, Group::SortedSet, zunionstore)
        .keys(STORES)
        .flags(Flags::DENYOOM.with(Flags::MOVABLE_KEYS))
        .doc(
            "2.0.0",
            UNION_COMPLEXITY,
            "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
            "Stores the union of multiple sorted sets in a key.",
        )
        .differs("Has AGGREGATE COUNT, as Redis 8.8."),
    Command::write("zinterstore", -4, Group::SortedSet, zinterstore)
        .keys(STORES)
        .flags(Flags::DENYOOM.with(Flags::MOVABLE_KEYS))
        .doc(
            "2.0.0",
            INTER_COMPLEXITY,
            "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | MAX | COUNT>]",
            "Stores the intersect of multiple sorted sets in a key.",
        )
        .differs("Has AGGREGATE COUNT, as Redis 8.8."),
    Command::write("zdiffstore", -4, Group::SortedSet, zdiffstore)
        .keys(STORES)
        .flags(Flags::DENYOOM.with(Flags::MOVABLE_KEYS))
        .doc(
            "6.2.0",
            DIFF_COMPLEXITY,
            "destination numkeys key [key ...]",
            "Stores the difference of multiple sorted sets in a key.",
        ),
];
