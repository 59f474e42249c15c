//! The moves between sorted sets of two Raft groups, as commands on one key each.
//!
//! Invariant: whatever can fail comes before the first change.

use std::collections::BTreeSet;

use holdfast_engine::command::Args;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Stepper;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::number::DoubleText;
use holdfast_engine::value::sorted_set::Direction;

use super::{Named, Selection, Start, direction_of, reply_of};

/// Members with their scores.
type Scored<'a> = [(&'a [u8], f64)];

/// ZMOVE.
pub(super) fn zmove(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    move_selection(steps, args, Selection::parse(args)?)
}

/// BZMOVE.
pub(super) fn bzmove(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    // This also notes its wait, which counts if the reply is nil.
    steps.call_on_nothing(args).into_result()?;
    move_selection(steps, args, Selection::new(Start::End(direction_of(args[3])?), &args[5..])?)
}

/// ZMOVEMEMBER.
pub(super) fn zmovemember(steps: &mut dyn Stepper, args: Args<'_>) -> CommandResult {
    let Named { members, in_destination } = Named::parse(args)?;
    if !source_exists(steps, args)? {
        return Ok(Reply::NilArray);
    }
    let mut scores_in = |key| {
        let head: Args<'_> = &[b"ZMSCORE", key];
        elements(steps.call(&[head, members].concat()))
    };
    let (scores, known) = (scores_in(args[1])?, scores_in(args[2])?);
    let (mut moved, mut seen) = (Vec::new(), BTreeSet::new());
    for ((member, score), known) in members.iter().zip(scores).zip(known) {
        if let Reply::Double(score) = score
            && in_destination.is_none_or(|wanted| wanted == (known != Reply::Nil))
            && seen.insert(member)
        {
            moved.push((*member, score));
        }
    }
    transfer(steps, args, &moved, &removal(args[1], &moved))
}

fn move_selection(steps: &mut dyn Stepper, args: Args<'_>, selection: Selection) -> CommandResult {
    if !source_exists(steps, args)? {
        return Ok(Reply::NilArray);
    }
    let (count, last) = (selection.count.to_string(), (selection.count - 1).to_string());
    let (source, count, last) = (args[1], count.as_bytes(), last.as_bytes());
    let range: Args<'_> = match selection.start {
        Start::End(Direction::Ascending) => &[b"0", last],
        Start::End(Direction::Descending) => &[b"0", last, b"REV"],
        Start::Scores(_) => &[args[4], args[5], b"BYSCORE", b"LIMIT", b"0", count],
    };
    let parts: [Args<'_>; 3] = [&[b"ZRANGE", source], range, &[b"WITHSCORES"]];
    let found = steps.call(&parts.concat());
    let Reply::Pairs(pairs) = found.into_result()? else { return Ok(Reply::NilArray) };
    let moved = Vec::from_iter(pairs.iter().map(|pair| match pair {
        (Reply::Bulk(member), Reply::Double(score)) => (&member[..], *score),
        _ => unreachable!("Invariant: ZRANGE answers with members and their scores"),
    }));
    // The source gets the event that the whole command would give it.
    let remove: Args<'_> = match selection.start {
        Start::End(Direction::Ascending) => &[b"ZPOPMIN", source, count],
        Start::End(Direction::Descending) => &[b"ZPOPMAX", source, count],
        Start::Scores(_) => &removal(source, &moved),
    };
    transfer(steps, args, &moved, remove)
}

/// Whether there is a source. If so, this also checks the type of the destination.
fn source_exists(steps: &mut dyn Stepper, args: Args<'_>) -> Result<bool, CommandError> {
    if steps.call(&[b"ZCARD", args[1]]).into_result()? == Reply::Integer(0) {
        return Ok(false);
    }
    steps.call(&[b"ZCARD", args[2]]).into_result().map(|_| true)
}

fn elements(reply: Reply) -> Result<Vec<Reply>, CommandError> {
    match reply.into_result()? {
        Reply::Array(all) => Ok(all),
        _ => unreachable!("Invariant: a question about members has an answer for each"),
    }
}

fn removal<'a>(source: &'a [u8], moved: &Scored<'a>) -> Vec<&'a [u8]> {
    [&b"ZREM"[..], source].into_iter().chain(moved.iter().map(|(member, _)| *member)).collect()
}

/// Runs `remove`, and adds these members to the destination with the expiries that they had.
fn transfer(
    steps: &mut dyn Stepper,
    args: Args<'_>,
    moved: &Scored<'_>,
    remove: Args<'_>,
) -> CommandResult {
    if moved.is_empty() {
        return Ok(Reply::NilArray);
    }
    let (destination, count) = (args[2], moved.len().to_string());
    let mut expiries_in = |key| {
        let mut ask: Vec<&[u8]> = vec![b"ZPEXPIRETIME", key, b"MEMBERS", count.as_bytes()];
        ask.extend(moved.iter().map(|(member, _)| *member));
        elements(steps.call(&ask))
    };
    let (expiries, replaced) = (expiries_in(args[1])?, expiries_in(destination)?);
    let scores = Vec::from_iter(moved.iter().map(|(_, score)| DoubleText::new(*score)));
    let mut add: Vec<&[u8]> = vec![b"ZADD", destination];
    add.extend(
        moved.iter().zip(&scores).flat_map(|((member, _), text)| [text.as_bytes(), *member]),
    );
    steps.call(remove);
    steps.call(&add);
    for ((member, _), expiries) in moved.iter().zip(expiries.into_iter().zip(replaced)) {
        match expiries {
            (Reply::Integer(at @ 0..), _) => {
                let at = at.to_string();
                steps.call(&[b"ZPEXPIREAT", destination, at.as_bytes(), b"MEMBERS", b"1", member]);
            }
            (_, Reply::Integer(0..)) => {
                steps.call(&[b"ZPERSIST", destination, b"MEMBERS", b"1", member]);
            }
            _ => {}
        }
    }
    Ok(reply_of(moved.iter().map(|(member, score)| (Reply::bulk(member), *score))))
}
