//! Applies the steps that move keys between groups, for a merge or for a colocated prefix.

use bytes::Bytes;
use holdfast_engine::context::Context;
use holdfast_engine::slots::{Colocation, SlotRange, slot_of};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::wire::Reader;

use super::lease::revoke;
use crate::entry::codec::Wire;
use crate::entry::multi::layout::{
    HAS_SOURCE, Leaving, Luggage, MOVED_LEN_MAX, Placement, TOO_MUCH,
};
use crate::entry::multi::program::Kept;
use crate::machine::run::{GroupState, Run};
use crate::state::once::Once;

/// Each key is compared with all of them.
const PREFIXES_MAX: usize = 64;

const FULL: CommandError = CommandError::known(
    "OOM the leader of the group that would take the keys has reached its maxmemory",
);
const LEASED: CommandError = CommandError::known(
    "ERR a key with this prefix belongs to a lease: colocate it while none does",
);

fn check_prefix(prefix: &Bytes, others: &[Bytes]) -> Result<(), CommandError> {
    if others.contains(prefix) {
        return Ok(());
    }
    if let Some(other) =
        others.iter().find(|other| other.starts_with(prefix) || prefix.starts_with(other))
    {
        return Err(CommandError::new(format!(
            "ERR the prefix overlaps with '{}', which is colocated already",
            other.escape_ascii()
        )));
    }
    match others.len() < PREFIXES_MAX {
        true => Ok(()),
        false => {
            Err(CommandError::new(format!("ERR at most {PREFIXES_MAX} prefixes can be colocated")))
        }
    }
}

/// Checks that keys may move, and reads those that leave this group.
pub(super) fn pack(
    run: &Run<'_>,
    state: &GroupState<'_>,
    leaving: &Leaving,
    context: Context,
) -> Result<Kept, CommandError> {
    let (engine, host) = (run.node.engine(), &run.host(false));
    let (slots, colocation) = (engine.keyspace().slots(), engine.keyspace().colocation());
    if state.applied.ledger().layout.has_source {
        return Err(HAS_SOURCE);
    }
    let (is_taker, given) = match leaving {
        Leaving::Prefix { prefix } => {
            check_prefix(prefix, colocation.prefixes())?;
            if engine.keyspace().group_rules().needs_colocation {
                let prefixes = [colocation.prefixes(), std::slice::from_ref(prefix)].concat();
                engine
                    .keyspace()
                    .feeds()
                    .check_placement(&Colocation::of(&prefixes, colocation.spread()))?;
            }
            (slots.contains(slot_of(prefix)), SlotRange::NONE)
        }
        Leaving::Slots { count } => (*count == 0, slots.head(*count)),
    };
    let leaves = |key: &[u8]| match leaving {
        Leaving::Prefix { prefix } => key.starts_with(prefix),
        Leaving::Slots { .. } => given.contains(colocation.slot_of(key)),
    };
    let (mut loans, mut once) = (Vec::new(), Vec::new());
    if !is_taker {
        loans = engine.pack_keys(leaves, MOVED_LEN_MAX, context, host)?.ok_or(TOO_MUCH)?;
        state.once.put(&mut once);
    } else if run.seen.is_full {
        return Err(FULL);
    }
    // Its lease would not know of the new slot.
    if given.is_empty() && engine.leases_any(&loans, context.now) {
        return Err(LEASED);
    }
    let luggage = Luggage {
        slots,
        sequence: context.sequence,
        at: context.now,
        locks: engine.pack_locks(given, context.now).into(),
        once: once.into(),
    };
    Ok(Kept { loans, ..Reply::bulk(&luggage.encoded()).into() })
}

/// Takes keys, or gives them up.
pub(super) fn place(
    run: &mut Run<'_>,
    state: &mut GroupState<'_>,
    placement: &Placement,
    context: Context,
) -> Result<(), CommandError> {
    let (engine, host) = (run.node.engine(), &run.host(false));
    let mut sequence = context.sequence;
    for (luggage, loans) in &placement.arrivals {
        let once = Once::read(&mut Reader::new(&luggage.once), None);
        let once = once.map_err(|error| CommandError::new(format!("ERR {error}")))?;
        // So that WATCH never finds a version again that a key has had in its old group.
        sequence = sequence.max(luggage.sequence) + 1;
        // The other group's clock may lag, and nothing tells that from the time on the way.
        let later_ms = run.now.ms_since(luggage.at).max(0);
        let ended = engine.unpack_keys(
            loans,
            &luggage.locks,
            later_ms,
            Context { sequence, ..context },
            host,
        )?;
        ended.into_iter().for_each(|id| revoke(run, id, Context { sequence, ..context }));
        sequence = state.once.absorb(once, sequence);
        run.last_sequence = sequence;
    }
    let mut ledger = state.applied.ledger();
    let layout = &mut ledger.layout;
    layout.shifts += u32::from(placement.slots != engine.keyspace().slots());
    let new = placement.prefix.clone().filter(|prefix| !layout.prefixes.contains(prefix));
    layout.prefixes.extend(new);
    layout.impose(placement.slots, engine.keyspace());
    // A key that has expired since it was read lives on in the other group, and must cause no event here.
    let now = ledger.programs.hold.as_ref().map_or(context.now, |hold| hold.since);
    drop(ledger);
    if placement.arrivals.is_empty() {
        engine.drop_foreign_keys(Context { now, ..context }, host)?;
    }
    state.announce();
    Ok(())
}
