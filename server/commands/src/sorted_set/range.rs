//! ZRANGE in all its forms, the older commands it replaces, and ZRANGESTORE.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::context::rules::Rules;
use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::sorted_set::{Direction, SortedSet};

use super::bounds::{LexRange, ScoreRange};
use super::{Run, living_sorted_set_at, store};
use crate::live_members::Living;

/// What the bounds of a range refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// What the name of the command determines. Options cannot change it.
#[derive(Debug, Clone, Copy)]
struct Form {
    by: Option<By>,
    direction: Option<Direction>,
    /// Index of the key; `min` and `max` follow.
    key: usize,
    /// ZRANGESTORE: WITHSCORES and XX are no options.
    stores: bool,
}

/// The parsed arguments.
struct Query<'a> {
    range: Range<'a>,
    direction: Direction,
    offset: i64,
    limit: i64,
    with_scores: bool,
    /// `XX`: the reply is nil if the key does not exist.
    needs_key: bool,
}

enum Range<'a> {
    Rank(i64, i64),
    Score(ScoreRange),
    Lex(LexRange<'a>),
}

impl<'a> Query<'a> {
    fn parse(args: Args<'a>, form: Form, rules: Rules) -> Result<Self, CommandError> {
        let (mut by, mut direction) = (form.by, form.direction);
        let (mut offset, mut limit, mut with_scores) = (0, -1, false);
        let mut needs_key = false;
        let mut at = form.key + 3;
        while let Some(option) = args.get(at) {
            if !form.stores && is(option, "WITHSCORES") {
                with_scores = true;
            } else if is(option, "LIMIT") && args.len() > at + 2 {
                offset = integer(args[at + 1])?;
                limit = integer(args[at + 2])?;
                at += 2;
            } else if direction.is_none() && is(option, "REV") {
                direction = Some(Direction::Descending);
            } else if by.is_none() && is(option, "BYLEX") {
                by = Some(By::Lex);
            } else if by.is_none() && is(option, "BYSCORE") {
                by = Some(By::Score);
            } else if !form.stores && is(option, "XX") && rules.has_options_of_valkey_9_2 {
                needs_key = true;
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        let by = by.unwrap_or(By::Rank);
        let direction = direction.unwrap_or(Direction::Ascending);
        if limit != -1 && by == By::Rank {
            return Err(CommandError::known(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Lex {
            return Err(CommandError::known(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (first, last) = (args[form.key + 1], args[form.key + 2]);
        // In descending order the maximum is given first.
        let (min, max) = match direction {
            Direction::Ascending => (first, last),
            Direction::Descending => (last, first),
        };
        let range = match by {
            By::Rank => Range::Rank(integer(first)?, integer(last)?),
            By::Score => Range::Score(ScoreRange::parse(min, max)?),
            By::Lex => Range::Lex(LexRange::parse(min, max)?),
        };
        Ok(Self { range, direction, offset, limit, with_scores, needs_key })
    }

    fn run(&self, set: &Living<'_, SortedSet>) -> Run {
        let ranks = match &self.range {
            Range::Rank(first, last) => {
                return Run::between(*first, *last, set.len(), self.direction);
            }
            Range::Score(range) => set.ranks(|stored| range.ranks(stored)),
            Range::Lex(range) => set.ranks(|stored| range.ranks(stored)),
        };
        Run::cut(ranks, self.direction, self.offset, self.limit)
    }
}

fn answer(view: &View<'_>, args: Args<'_>, form: Form) -> CommandResult {
    let query = Query::parse(args, form, view.context().rules())?;
    let Some(set) = living_sorted_set_at(view, args[form.key])? else {
        return Ok(if query.needs_key {
            Reply::NilArray
        } else {
            Reply::Bulks(BulkList::default())
        });
    };
    let run = query.run(&set);
    view.expects(run.count)?;
    Ok(if query.with_scores { run.pairs(&set) } else { run.members(&set) })
}

const fn form(by: Option<By>, direction: Option<Direction>) -> Form {
    Form { by, direction, key: 1, stores: false }
}

/// `ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`: the members in
/// the range. O(log N + M).
fn zrange(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, form(None, None))
}

/// `ZREVRANGE key start stop [WITHSCORES]`: members by index, highest score first. O(log N + M).
fn zrevrange(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, form(Some(By::Rank), Some(Direction::Descending)))
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`: members by score.
/// O(log N + M).
fn zrangebyscore(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, form(Some(By::Score), Some(Direction::Ascending)))
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`: members by score, highest
/// score first. O(log N + M).
fn zrevrangebyscore(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, form(Some(By::Score), Some(Direction::Descending)))
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`: members in lexicographical order. O(log N + M).
fn zrangebylex(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, form(Some(By::Lex), Some(Direction::Ascending)))
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`: members in reverse lexicographical order.
/// O(log N + M).
fn zrevrangebylex(view: &View<'_>, args: Args<'_>) -> CommandResult {
    answer(view, args, form(Some(By::Lex), Some(Direction::Descending)))
}

/// `ZRANGESTORE dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]`: the number of members
/// stored. O(log N + M).
fn zrangestore(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let form = Form { by: None, direction: None, key: 2, stores: true };
    let query = Query::parse(args, form, view.context().rules())?;
    let limits = view.limits();
    let mut result = SortedSet::default();
    if let Some(set) = living_sorted_set_at(view, args[2])? {
        let run = query.run(&set);
        view.expects(run.count)?;
        let mut elements = Vec::with_capacity(run.count);
        set.visit(run.start, run.count, run.direction, |member, score| {
            elements.push((member, score));
        });
        // As in Redis, only the size of a range by rank determines the encoding in advance.
        let expected = if matches!(query.range, Range::Rank(..)) { run.count } else { 0 };
        result = SortedSet::of_added(elements, expected, limits);
    }
    store(view, args[1], result, "zrangestore", effects)
}

const KEY: &[KeySpec] = &[KeySpec::one(1, Access::Read)];

const HAS_XX: &str = "Has XX, as Valkey 9.2.";

const COMPLEXITY: &str = "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("zrange", -4, Group::SortedSet, zrange)
        .keys(KEY)
        .doc(
            "1.2.0",
            COMPLEXITY,
            "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES] [XX]",
            "Returns members in a sorted set within a range of indexes.",
        )
        .differs(HAS_XX),
    Command::read("zrevrange", -4, Group::SortedSet, zrevrange)
        .keys(KEY)
        .doc(
            "1.2.0",
            COMPLEXITY,
            "key start stop [WITHSCORES] [XX]",
            "Returns members in a sorted set within a range of indexes in reverse order.",
        )
        .differs(HAS_XX),
    Command::read("zrangebyscore", -4, Group::SortedSet, zrangebyscore)
        .keys(KEY)
        .doc(
            "1.0.5",
            COMPLEXITY,
            "key min max [WITHSCORES] [LIMIT offset count] [XX]",
            "Returns members in a sorted set within a range of scores.",
        )
        .differs(HAS_XX),
    Command::read("zrevrangebyscore", -4, Group::SortedSet, zrevrangebyscore)
        .keys(KEY)
        .doc(
            "2.2.0",
            COMPLEXITY,
            "key max min [WITHSCORES] [LIMIT offset count] [XX]",
            "Returns members in a sorted set within a range of scores in reverse order.",
        )
        .differs(HAS_XX),
    Command::read("zrangebylex", -4, Group::SortedSet, zrangebylex)
        .keys(KEY)
        .doc(
            "2.8.9",
            COMPLEXITY,
            "key min max [LIMIT offset count] [XX]",
            "Returns members in a sorted set within a lexicographical range.",
        )
        .differs(HAS_XX),
    Command::read("zrevrangebylex", -4, Group::SortedSet, zrevrangebylex)
        .keys(KEY)
        .doc(
            "2.8.9",
            COMPLEXITY,
            "key max min [LIMIT offset count] [XX]",
            "Returns members in a sorted set within a lexicographical range in reverse order.",
        )
        .differs(HAS_XX),
    Command::write("zrangestore", -5, Group::SortedSet, zrangestore)
        .keys(&[
            KeySpec::one(1, Access::Overwrite),
            KeySpec::one(2, Access::Read),
        ])
        .flags(Flags::DENYOOM)
        .doc(
            "6.2.0",
            "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements stored into the destination key.",
            "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
            "Stores a range of members from sorted set in a key.",
        ),
];
