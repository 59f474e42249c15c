//! Applies one group's part of the work on a lease. `multi::leases` has the whole of it.

use holdfast_engine::Reply;
use holdfast_engine::context::Context;
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::LeaseUse;
use holdfast_engine::keyspace::{LockMode, Plan, View};
use holdfast_engine::time::ClockMillis;
use holdfast_engine::transaction::Step;

use crate::entry::codec::Wire;
use crate::entry::multi::lease::LeaseStep;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::machine::command_host::CommandHost;
use crate::machine::run::Run;
use crate::state::applied::Applied;
use crate::state::multi::ledger::Needs;

/// Bounces a step that may change keys which a transaction has locked.
pub(super) fn check_leased_keys(
    run: &Run<'_>,
    applied: &Applied,
    step: &LeaseStep,
) -> Result<(), Outcome> {
    let (needs, ledger) = (leased_slots(run, step), applied.ledger());
    let is_held = ledger
        .programs
        .hold
        .as_ref()
        .zip(step.changed())
        .is_some_and(|(hold, id)| hold.leases.contains(&id));
    if is_held || ledger.holds_up(&needs) {
        Err(Outcome::NotExecuted(RetryReason::Locked))
    } else {
        Ok(())
    }
}

/// The slots of the keys that a step may change.
pub(super) fn leased_slots(run: &Run<'_>, step: &LeaseStep) -> Needs {
    let (keyspace, mut needs) = (run.node.engine().keyspace(), Needs::default());
    if let Some(lease) = step.changed().and_then(|id| keyspace.locks().lease(id, run.now)) {
        let colocation = keyspace.colocation();
        lease.keys.iter().for_each(|(_, key)| needs.add_key(key, &colocation));
    }
    needs
}

/// Ends a lease with its keys in this group.
pub(super) fn revoke(run: &mut Run<'_>, id: u64, context: Context) {
    let mut rows = run.node.engine().table().rows().iter();
    let row = rows.find(|row| row.lease == Some(LeaseUse::Revokes));
    let (row, text) = (*row.expect("Invariant: every table has leases"), id.to_string());
    let step = Step { row, args: &[row.name.as_bytes(), text.as_bytes()], db: context.db };
    step_lease(run, &LeaseStep::Revoke { id }, &[step], context);
}

pub(super) fn step_lease(
    run: &mut Run<'_>,
    step: &LeaseStep,
    commands: &[Step<'_>],
    context: Context,
) -> Reply {
    let (engine, now) = (run.node.engine(), context.now);
    let host = &CommandHost { lease_floor: floor_of(engine, step, now), ..run.host(false) };
    let (locks, own) = (engine.keyspace().locks(), engine.keyspace().slots());
    let mut run = |now| {
        commands.first().map_or(Reply::Ok, |&Step { row, args, db }| {
            let context = Context { db, now, ..context };
            let view = View::lock(
                engine.keyspace(),
                &shards_of(engine, step),
                LockMode::Write,
                context,
                host,
            );
            view.and_then(|mut view| {
                let result = engine.call_in_view(row, args, &mut view, run.effects);
                view.finish(run.effects);
                result
            })
            .into()
        })
    };
    let terms_of =
        |id| locks.terms(id, now).map_or(Reply::Nil, |terms| Reply::bulk(&terms.encoded()));
    match step {
        LeaseStep::Grant {} => {
            let reply = run(now);
            if let Reply::Integer(id) = reply {
                locks.clear_ranges(id.unsigned_abs());
            }
            reply
        }
        LeaseStep::Register { id, slots } => {
            locks.add_range(*id, *slots);
            terms_of(*id)
        }
        LeaseStep::Copy { id, terms } if !locks.copy(*id, terms, now) => Reply::Nil,
        LeaseStep::Copy { .. } => run(now).into_result().map(|_| Reply::Integer(1)).into(),
        LeaseStep::Renew { id, ranges, at } => match locks.terms(*id, now) {
            None => Reply::Nil,
            Some(terms)
                if terms.ranges.iter().any(|of| of.end > own.end && !ranges.contains(of)) =>
            {
                terms_of(*id)
            }
            // A later renewal has overtaken this one.
            Some(terms) if terms.expires_at.0 > at.0.saturating_add(terms.ttl_ms) => {
                Reply::Integer(terms.ttl_ms)
            }
            Some(_) => run(now.min(*at)),
        },
        LeaseStep::Revoke { id } => {
            let before = terms_of(*id);
            run(now).into_result().map(|_| before).into()
        }
    }
}

/// The date that a renewal must give a copy at least. This group's clock may lag behind that of the original, and
/// catch up within the TTL. Running the command as of the later time would end other holds of a shared lock early.
fn floor_of(engine: &Engine, step: &LeaseStep, now: ClockMillis) -> Option<ClockMillis> {
    let LeaseStep::Copy { id, terms } = step else { return None };
    let original = ClockMillis(terms.at.0.saturating_add(terms.ttl_ms));
    // A later renewal may have overtaken this one.
    let present = engine.keyspace().locks().lease_times(*id, now);
    Some(present.map_or(original, |(_, expires_at)| original.max(expires_at)))
}

/// The shards of a lease's keys. Its commands lock all shards elsewhere, but here no other write runs beside them.
fn shards_of(engine: &Engine, step: &LeaseStep) -> Plan {
    // A revocation comes as such a step too, and appends to the feeds that watch the keys.
    if engine.keyspace().has_feeds() {
        return Plan::All;
    }
    let (LeaseStep::Copy { id, .. } | LeaseStep::Renew { id, .. }) = step else { return Plan::All };
    let row = engine.table().row_of(&[b"TYPE", b""]).expect("Invariant: every table has TYPE");
    let keys = engine
        .keyspace()
        .locks()
        .lease(*id, ClockMillis(0))
        .map(|lease| lease.keys)
        .unwrap_or_default();
    let plans = keys.iter().map(|(db, key)| {
        if let Plan::One(place) = engine.plan(row, &[b"TYPE", key], *db) {
            Some(place)
        } else {
            None
        }
    });
    plans.collect::<Option<_>>().map_or(Plan::All, Plan::Some)
}
