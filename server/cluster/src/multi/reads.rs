//! Reads of several groups that need no locks.

use futures_util::future::try_join_all;
use holdfast_engine::command::Flags;
use holdfast_engine::context::Touch;
use holdfast_engine::handler::Spread;
use holdfast_engine::transaction::Replies;
use holdfast_engine::watched::watches_of;

use super::merge;
use super::plan::{self, Part};
use crate::entry::action::{Action, Answer};
use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, Refusal};
use crate::groups::gossip::Gossip;
use crate::groups::map::Route;
use crate::request::job::{Call, Job};
use crate::request::session::{Access, Demand, Position};

/// Runs the reads of one part of a command.
async fn query_part(part: &Part<'_>, items: Items) -> Result<Vec<Outcome>, Refusal> {
    let needs_leader = part.calls.iter().any(|call| call.row.flags.has(Flags::LEADER));
    let access = if needs_leader { Access::LeaderRead } else { Access::Read };
    part.route.group.read(part.route.view.slots, access.into(), &items).await
}

/// Runs a read of several groups that may be stale, if one of them is down. It may see half of a transaction.
pub(super) async fn read_stale(
    gossip: &Gossip,
    job: &Job<'_>,
    position: &Position,
) -> Option<Outcome> {
    let (map, keyspace) = (gossip.groups().map(), gossip.groups().home().engine().keyspace());
    let is_divisible =
        matches!(job.calls.first()?.row.spread, Spread::EachKey(_) | Spread::Everywhere(_));
    let parts = (is_divisible && map.is_complete())
        .then(|| plan::parts(job, &map, keyspace.databases()))?
        .ok()?;
    parts.iter().find(|part| !gossip.is_up(part.route))?;
    let mut all = Vec::new();
    for Part { route: Route { view, group }, calls, .. } in &parts {
        let items = job.encode(|items| items.command(calls[0].db, job.touch, &calls[0].args));
        let read = group
            .read(
                view.slots,
                Demand { written: position.of(view.id), ..Access::StaleRead.into() },
                &items,
            )
            .await;
        let Outcome::Reply { reply, hits, misses, .. } = read.ok()?.pop()? else { return None };
        all.push(Replies { replies: vec![reply], hits, misses });
    }
    Some(merge::outcome(job, &parts, all, keyspace))
}

/// Runs a read whose parts are independent, without locks. `None` if it must be tried again.
///
/// The versions of its keys are read in all groups before any value, and again after the values.
/// If none has changed, all keys had these values at the moment between the two rounds.
pub(crate) async fn read_across(
    gossip: &Gossip,
    job: &Job<'_>,
    parts: &[Part<'_>],
) -> Result<Option<Outcome>, Refusal> {
    let versions = |items: &mut Items, call: &Call<'_>| {
        items.across(
            Touch::No,
            &Action::Versions.encoded(),
            &[],
            &watches_of(call.db, &call.args[1..]),
        );
    };
    let mut before = vec![Vec::new(); parts.len()];
    if !job.needs.all {
        before = try_join_all(parts.iter().map(|part| {
            let mut items = Items::default();
            versions(&mut items, &part.calls[0]);
            query_part(part, items)
        }))
        .await?;
    }
    let after = try_join_all(parts.iter().map(|part| {
        let (mut items, call) = (Items::default(), &part.calls[0]);
        items.bind(job.rules.map(<[u8]>::to_vec));
        items.command(call.db, job.touch, &call.args);
        if !job.needs.all {
            versions(&mut items, call);
        }
        query_part(part, items)
    }));
    let mut replies = Vec::new();
    for (before, after) in before.into_iter().zip(after.await?) {
        let mut after = after.into_iter();
        let Some(Outcome::Reply { reply, hits, misses, .. }) = after.next() else {
            return Ok(None);
        };
        if before.iter().any(|versions| Answer::of(versions).is_none()) || !after.eq(before) {
            return Ok(None);
        }
        replies.push(Replies { replies: vec![reply], hits, misses });
    }
    Ok(Some(merge::outcome(job, parts, replies, gossip.groups().home().engine().keyspace())))
}
