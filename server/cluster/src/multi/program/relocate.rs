//! The programs that move keys between groups. A colocation locks all groups, and a shift the slots that move.
//!
//! Invariant: a group gives keys up only after the other one has committed them.

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::across::Loan;
use holdfast_engine::slots::{SlotRange, slot_of};

use super::calls::{Calls, Halt, Task};
use crate::entry::multi::layout::{
    Goal, Leaving, Luggage, MOVED_LEN_MAX, NO_NEIGHBOURS, Placement, TOO_MUCH,
};
use crate::entry::multi::program::{Kept, Work};

impl Calls<'_> {
    /// Reaches a goal. The reply is the number of bytes that have moved.
    pub(super) fn relocate(&mut self, goal: &Goal) -> Result<Kept, Halt> {
        let moved = match goal {
            Goal::Colocate { prefix } => self.colocate(prefix),
            Goal::Shift { lower, upper, count } => {
                // The map of a later driver may show the shift already.
                self.owners = vec![(*lower, SlotRange::NONE), (*upper, SlotRange::NONE)];
                self.shift(*count).map_err(|halt| {
                    if matches!(halt, Halt::Retired(_)) {
                        Halt::Failed(NO_NEIGHBOURS)
                    } else {
                        halt
                    }
                })
            }
        };
        moved.map(|len| Reply::count(len).into())
    }

    /// Has each group of `owners` pack what `leaving` says for its place.
    fn pack(
        &mut self,
        leaving: impl Fn(usize) -> Leaving,
    ) -> Result<Vec<(Luggage, Vec<Loan>)>, Halt> {
        let tasks = (0..self.owners.len())
            .map(|place| Task::new(place, Work::Pack { leaving: leaving(place) }, None));
        self.round(tasks.collect())?
            .into_iter()
            .map(|kept| Ok((kept.decoded()?, kept.loans)))
            .collect()
    }

    fn colocate(&mut self, prefix: &Bytes) -> Result<usize, Halt> {
        let mut arrivals = self.pack(|_| Leaving::Prefix { prefix: prefix.clone() })?;
        let (taker, len) = (self.place_of(slot_of(prefix)), len_of(&arrivals));
        if len > MOVED_LEN_MAX {
            return Err(Halt::Failed(TOO_MUCH));
        }
        arrivals.remove(taker);
        let task = |place: usize, arrivals| {
            place_at(
                place,
                Placement { slots: self.owners[place].1, prefix: Some(prefix.clone()), arrivals },
            )
        };
        let givers = (0..self.owners.len())
            .filter(|place| *place != taker)
            .map(|place| task(place, Vec::new()));
        for tasks in [vec![task(taker, arrivals)], givers.collect()] {
            self.round(tasks)?;
        }
        Ok(len)
    }

    fn shift(&mut self, count: u16) -> Result<usize, Halt> {
        let mut arrivals = self.pack(|place| Leaving::Slots { count: [0, count][place] })?;
        let (lower, upper) = (arrivals.remove(0).0.slots, arrivals[0].0.slots);
        if lower.end != upper.first {
            return Err(Halt::Failed(NO_NEIGHBOURS));
        }
        let (at, len) = (upper.head(count).end, len_of(&arrivals));
        self.round(vec![place_at(
            0,
            Placement { slots: SlotRange { end: at, ..lower }, prefix: None, arrivals },
        )])?;
        self.round(vec![place_at(
            1,
            Placement {
                slots: SlotRange { first: at, ..upper },
                prefix: None,
                arrivals: Vec::new(),
            },
        )])?;
        Ok(len)
    }
}

fn place_at(place: usize, placement: Placement) -> Task<'static> {
    Task::new(place, Work::Place { placement }, None)
}

fn len_of(packed: &[(Luggage, Vec<Loan>)]) -> usize {
    packed.iter().flat_map(|(_, loans)| loans).map(|loan| loan.key.len() + loan.record.len()).sum()
}
