//! Tells whether a read has had its slots: the replica has owned them, and no transaction has locked them.
//!
//! Invariant: a mark is taken before the locks are looked at, so that no lock falls between the two.

use holdfast_engine::slots::{Colocation, SlotRange};

use super::decoded::Read;
use crate::entry::action::Action;
use crate::entry::batch::Proposal;
use crate::entry::codec::Wire;
use crate::entry::outcome::RetryReason;
use crate::replica::Replica;
use crate::state::disturbances::DataVersion;
use crate::state::multi::ledger::{Ledger, Needs};

/// Checks the reads of one batch, one after the other.
pub(super) struct SlotCheck<'a> {
    replica: &'a Replica,
    /// The slots that the replica is believed to own.
    slots: SlotRange,
    scope: Scope,
}

/// What a mark was taken for.
enum Scope {
    /// The replica had all slots when the batch began, and none was locked. So the keys of its reads do not matter.
    AllSlots(DataVersion),
    /// The slots of the current read.
    Read { colocation: Colocation, needs: Needs, mark: Option<DataVersion> },
}

impl<'a> SlotCheck<'a> {
    pub(super) fn new(replica: &'a Replica, slots: SlotRange) -> Self {
        let applied = replica.applied();
        let mark = applied.disturbances.mark_of_all();
        let has_all = slots == SlotRange::ALL && !replica.is_partial();
        let scope = match mark {
            Some(mark) if has_all && applied.ledger().is_idle() => Scope::AllSlots(mark),
            _ => {
                let colocation = replica.engine().keyspace().colocation();
                Scope::Read { colocation, needs: Needs::default(), mark: None }
            }
        };
        Self { replica, slots, scope }
    }

    /// To be called before each read. Returns whether it may run.
    #[inline]
    pub(super) fn admit(&mut self, read: Read<'_, '_>) -> bool {
        let Scope::Read { colocation, needs, mark } = &mut self.scope else { return true };
        let applied = self.replica.applied();
        *needs = Needs::default();
        for step in read.steps(self.replica.engine().table()) {
            needs.add_command(step.row, step.args, colocation);
        }
        read.watches().iter().for_each(|watch| needs.add_key(&watch.key, colocation));
        *mark = applied.disturbances.mark_of(needs);
        mark.is_some() && !is_locked_out(read, needs, &applied.ledger())
    }

    /// To be called after each read. Returns why its outcome does not count, if it does not.
    #[inline]
    pub(super) fn retry_reason(&self) -> Option<RetryReason> {
        let Self { replica, slots, .. } = *self;
        let applied = replica.applied();
        let (is_moved, is_disturbed) = match &self.scope {
            Scope::AllSlots(mark) => {
                (replica.is_partial(), applied.disturbances.mark_of_all() != Some(*mark))
            }
            Scope::Read { colocation, needs, mark } => {
                let has_slots = replica.slots() == slots
                    || !needs.all && applied.ledger().has_grown_from(slots);
                let is_moved = !has_slots
                    || !needs.are_within(slots)
                    || replica.engine().keyspace().colocation() != *colocation;
                (is_moved, applied.disturbances.mark_of(needs) != *mark)
            }
        };
        if is_moved {
            Some(RetryReason::Moved)
        } else {
            is_disturbed.then_some(RetryReason::Locked)
        }
    }
}

fn is_locked_out(read: Read<'_, '_>, needs: &Needs, ledger: &Ledger) -> bool {
    let own = || {
        let Proposal::Across { action, .. } = read.proposal else { return None };
        let Ok(Action::Copy { reservation, .. }) = Action::decoded(action) else { return None };
        ledger.prepared.get(&reservation?)
    };
    ledger.holds_up(needs)
        && !own().is_some_and(|own| needs.slots.iter().all(|slot| own.locks.slots.contains(slot)))
}
