//! What a group knows of programs across groups. It is replicated state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{ClockMillis, DbIndex};

use crate::entry::codec::{Wire, wire_struct};
use crate::entry::multi::program::{Kept, Program, StepId};

/// The programs of one group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Programs {
    /// In group 0: the open programs by their numbers. Only the first one runs.
    pub(crate) queue: BTreeMap<u64, Program>,
    /// In group 0: the last number.
    pub(crate) last: u64,
    /// No step of the programs up to this one runs here any more.
    pub(crate) ended: u64,
    pub(crate) hold: Option<Hold>,
}

/// What the running program has in a group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Hold {
    pub(crate) number: u64,
    /// The time of its first step here.
    pub(crate) since: ClockMillis,
    /// Since when it has had each slot. Time stands still there, so no key expires between two calls.
    slots: BTreeMap<u16, ClockMillis>,
    /// Since when it has had all.
    pub(crate) all: Option<ClockMillis>,
    /// The slots that a merge takes from the group. They are locked too.
    pub(crate) leaving: SlotRange,
    /// The slots that the group had before a merge gave it more. Maps show these until the other group has followed.
    pub(crate) former: SlotRange,
    /// The leases that it has renewed, which nobody else may renew or revoke.
    pub(crate) leases: BTreeSet<u64>,
    /// The result of each step, with a checksum of its commands.
    pub(crate) kept: BTreeMap<StepId, (u32, Kept)>,
    /// The keys whose waiting clients are served once it is over.
    pub(crate) written: BTreeSet<(DbIndex, Bytes)>,
}

impl Programs {
    /// Whether a program was in the queue, and is no longer.
    pub(crate) fn is_over(&self, number: u64) -> bool {
        number <= self.last && !self.queue.contains_key(&number)
    }

    /// Drops a program from the queue, and gives the next one its turn. Returns whether it was there.
    pub(crate) fn remove(&mut self, number: u64, now: ClockMillis) -> bool {
        let was_there = self.queue.remove(&number).is_some();
        if let Some(mut next) =
            self.queue.first_entry().filter(|of| was_there && *of.key() > number)
        {
            next.get_mut().since = now;
        }
        was_there
    }

    /// Ends the programs up to `number` here. Returns what one of them held.
    pub(crate) fn release(&mut self, number: u64) -> Option<Hold> {
        self.ended = self.ended.max(number);
        self.hold.take_if(|hold| hold.number <= number)
    }
}

impl Hold {
    pub(crate) fn new(number: u64, since: ClockMillis) -> Self {
        let (slots, leases, kept, written) = Default::default();
        let (leaving, former) = (SlotRange::NONE, SlotRange::NONE);
        Self { number, since, slots, all: None, leaving, former, leases, kept, written }
    }

    pub(crate) fn has_any(&self, slots: &[u16]) -> bool {
        self.all.is_some()
            || slots
                .iter()
                .any(|slot| self.slots.contains_key(slot) || self.leaving.contains(*slot))
    }

    /// Locks slots. Returns the time of a command on them.
    pub(crate) fn lock(&mut self, slots: &[u16], now: ClockMillis) -> ClockMillis {
        let now = self.all.unwrap_or(now);
        slots.iter().map(|slot| *self.slots.entry(*slot).or_insert(now)).max().unwrap_or(now)
    }
}

wire_struct!(Programs: queue, last, ended, hold);
wire_struct!(Hold: number, since, slots, all, leaving, former, leases, kept, written);

#[cfg(test)]
mod tests {
    use holdfast_engine::Reply;
    use holdfast_engine::slots::SlotRange;

    use super::*;
    use crate::entry::action::Action;
    use crate::entry::multi::program::{Move, Work};

    fn assert_frozen<T: Wire + PartialEq + std::fmt::Debug>(value: &T, parts: &[&str]) {
        let bytes = value.encoded();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, parts.concat().replace(' ', ""));
        assert_eq!(T::decoded(&bytes).as_ref(), Ok(value));
        assert!((0..bytes.len()).all(|len| T::decoded(&bytes[..len]).is_err()));
    }

    #[test]
    fn the_bytes_of_a_step_are_frozen() {
        let work = Work::Run { loans: Vec::new(), token: 4, is_first: true };
        let step = Action::from(Move::Step { number: 1, id: (2, 3), slots: SlotRange::ALL, work });
        assert_frozen(
            &step,
            &[
                "11 05 0100000000000000 02000000 03000000 0000 0040",
                "02 00000000 0400000000000000 01",
            ],
        );
    }

    #[test]
    fn the_bytes_of_an_open_program_are_frozen() {
        let (job, since) = (Bytes::from_static(b"j"), ClockMillis(4));
        let program = Program {
            job,
            seed: 2,
            instruction_limit: 3,
            since,
            driver: 5,
            is_adopted: true,
            losses: 6,
        };
        let mut hold = Hold::new(1, since);
        hold.lock(&[7], since);
        (hold.leaving, hold.former) = (SlotRange::ALL.head(12), SlotRange::ALL.head(13));
        hold.leases.insert(14);
        hold.kept.insert((8, 9), (10, Reply::Nil.into()));
        hold.written.insert((DbIndex(11), Bytes::from_static(b"k")));
        let programs =
            Programs { queue: [(1, program)].into(), last: 1, ended: 0, hold: Some(hold) };
        let parts = [
            "01000000 0100000000000000 01000000 6a 0200000000000000 0300000000000000",
            "0400000000000000 0500000000000000 01 06 0100000000000000 0000000000000000",
            "01 0100000000000000 0400000000000000 01000000 0700 0400000000000000 00",
            "0000 0c00 0000 0d00 01000000 0e00000000000000",
            "01000000 08000000 09000000 0a000000 02 00 00000000 00000000 00000000 0000000000000000",
            "01000000 0b00 01000000 6b",
        ];
        assert_frozen(&programs, &parts);
    }
}
