//! Scores, ranks and counts.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::mortal::Perishable;
use holdfast_engine::value::sorted_set::{Bound, Direction, SortedSet};

use super::bounds::{LexRange, ScoreRange};
use super::{living_sorted_set_at, sorted_set_at};

/// The score of a member that has not expired.
fn score_of(view: &View<'_>, set: &SortedSet, member: &[u8]) -> Option<f64> {
    set.score(member).filter(|_| !set.has_expired(member, view.now()))
}

/// `ZSCORE key member`: the score, or nil. O(1).
fn zscore(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let score = sorted_set_at(view, args[1])?.and_then(|set| score_of(view, set, args[2]));
    Ok(score.map_or(Reply::Nil, Reply::Double))
}

/// `ZMSCORE key member [member ...]`: the score of each member, or nil. O(1) per member.
fn zmscore(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let set = sorted_set_at(view, args[1])?;
    let score = |member: &&[u8]| {
        set.and_then(|set| score_of(view, set, member)).map_or(Reply::Nil, Reply::Double)
    };
    Ok(Reply::Array(args[2..].iter().map(score).collect()))
}

/// `ZCARD key`: the number of members. O(1).
fn zcard(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let set = sorted_set_at(view, args[1])?;
    let len = set.map_or(0, |set| set.len() - set.expired_len(view.now()));
    Ok(Reply::count(len))
}

/// `ZCOUNT key min max`: the number of members with a score in this range. O(log N).
fn zcount(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let range = ScoreRange::parse(args[2], args[3])?;
    let count = living_sorted_set_at(view, args[1])?.map_or(0, |set| {
        let (start, end) = set.ranks(|stored| range.ranks(stored));
        end - start
    });
    Ok(Reply::count(count))
}

/// `ZLEXCOUNT key min max`: the number of members in this range, if all scores are equal. O(log N).
fn zlexcount(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let range = LexRange::parse(args[2], args[3])?;
    let count = living_sorted_set_at(view, args[1])?.map_or(0, |set| {
        let (start, end) = set.ranks(|stored| range.ranks(stored));
        end - start
    });
    Ok(Reply::count(count))
}

fn rank(view: &View<'_>, args: Args<'_>, direction: Direction) -> CommandResult {
    let with_score = match args {
        [_, _, _] => false,
        [_, _, _, option] if is(option, "WITHSCORE") => true,
        [_, _, _, _] => return Err(CommandError::SYNTAX),
        // The arity of the row is only a minimum.
        _ => {
            let name = match direction {
                Direction::Ascending => "zrank",
                Direction::Descending => "zrevrank",
            };
            return Err(CommandError::wrong_arity(name));
        }
    };
    let found = living_sorted_set_at(view, args[1])?.and_then(|set| {
        let score = set.score(args[2])?;
        let rank = set.living_before(set.stored().rank(Bound::Element(score, args[2])));
        Some(match direction {
            Direction::Ascending => (rank, score),
            Direction::Descending => (set.len() - 1 - rank, score),
        })
    });
    Ok(match found {
        Some((rank, score)) if with_score => {
            Reply::Array(vec![Reply::count(rank), Reply::Double(score)])
        }
        Some((rank, _)) => Reply::count(rank),
        None if with_score => Reply::NilArray,
        None => Reply::Nil,
    })
}

/// `ZRANK key member [WITHSCORE]`: the index in ascending order, or nil. O(log N).
fn zrank(view: &View<'_>, args: Args<'_>) -> CommandResult {
    rank(view, args, Direction::Ascending)
}

/// `ZREVRANK key member [WITHSCORE]`: the index in descending order, or nil. O(log N).
fn zrevrank(view: &View<'_>, args: Args<'_>) -> CommandResult {
    rank(view, args, Direction::Descending)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("zscore", 3, Group::SortedSet, zscore)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc("1.2.0", "O(1)", "key member", "Returns the score of a member in a sorted set."),
    Command::read("zmscore", -3, Group::SortedSet, zmscore)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc(
            "6.2.0",
            "O(N) where N is the number of members being requested.",
            "key member [member ...]",
            "Returns the score of one or more members in a sorted set.",
        ),
    Command::read("zcard", 2, Group::SortedSet, zcard)
        .keys(&[KeySpec::one(1, Access::Look)])
        .flags(Flags::FAST)
        .doc("1.2.0", "O(1)", "key", "Returns the number of members in a sorted set."),
    Command::read("zcount", 4, Group::SortedSet, zcount)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc(
            "2.0.0",
            "O(log(N)) with N being the number of elements in the sorted set.",
            "key min max",
            "Returns the count of members in a sorted set that have scores within a range.",
        ),
    Command::read("zlexcount", 4, Group::SortedSet, zlexcount)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc(
            "2.8.9",
            "O(log(N)) with N being the number of elements in the sorted set.",
            "key min max",
            "Returns the number of members in a sorted set within a lexicographical range.",
        ),
    Command::read("zrank", -3, Group::SortedSet, zrank)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc(
            "2.0.0",
            "O(log(N))",
            "key member [WITHSCORE]",
            "Returns the index of a member in a sorted set ordered by ascending scores.",
        ),
    Command::read("zrevrank", -3, Group::SortedSet, zrevrank)
        .keys(&[KeySpec::one(1, Access::Read)])
        .flags(Flags::FAST)
        .doc(
            "2.0.0",
            "O(log(N))",
            "key member [WITHSCORE]",
            "Returns the index of a member in a sorted set ordered by descending scores.",
        ),
];
