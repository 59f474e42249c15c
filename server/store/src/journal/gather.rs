//! Decides how many clients the writer waits for before its next sync, under `appendfsync always`.
//!
//! Syncs in a row serve few clients each, and take processor time from them. So the writer waits a moment
//! for nearly as many clients as were waiting at the end of the last sync. A lone client never waits.
//!
//! If all of them come back sooner than a sync takes, one sync for all is faster than two for half of them each.
//! The writer tries that for as long as it pays.

use std::time::Duration;

/// Clients that a sync has released need about this long to come back. The writer waits less for them on
/// a very fast disk, where another sync costs little, and longer on a slow one.
const RETURN: Duration = Duration::from_micros(300);

/// Each of many clients adds this much at most, if they write again at once. One that pauses is not waited for.
const RETURN_EACH: Duration = Duration::from_micros(40);

/// A wait for all clients that fails wastes up to the time of one sync. So many syncs then go without one.
const MISS_COST: u32 = 64;
/// One that succeeds saves about a quarter of that time.
const HIT_GAIN: u32 = MISS_COST / 4;
/// A few misses in a row are forgiven, because any client is late now and then.
const CREDIT_MAX: u32 = 4 * MISS_COST;

/// What the writer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) clients: usize,
    pub(super) timeout: Duration,
}

/// What the writer has learnt from earlier syncs.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// How well waiting for all clients has paid.
    credit: u32,
    last_sync: Duration,
}

impl Gathering {
    /// Calls `wait`, which tells whether its goal was met. `waited` clients were waiting at the end of the last sync.
    pub(super) fn gather(
        &mut self,
        waited: usize,
        sync_took: Duration,
        wait: impl FnOnce(Goal) -> bool,
    ) {
        // One stall of the disk says nothing about the next sync.
        let sync_took = sync_took.min(std::mem::replace(&mut self.last_sync, sync_took));
        if waited <= 1 || sync_took.is_zero() {
            return;
        }
        let moment = RETURN.clamp(sync_took / 4, sync_took * 2);
        let for_all = sync_took.min(RETURN_EACH * u32::try_from(waited).unwrap_or(u32::MAX));
        if self.credit < MISS_COST || for_all <= moment {
            wait(Goal { clients: waited - waited / 4, timeout: moment });
            self.earn(1);
        } else if wait(Goal { clients: waited, timeout: for_all }) {
            self.earn(HIT_GAIN);
        } else {
            self.credit -= MISS_COST;
        }
    }

    fn earn(&mut self, credit: u32) {
        self.credit = CREDIT_MAX.min(self.credit + credit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The goal of the next round, which is met or not.
    fn round(gathering: &mut Gathering, waited: usize, sync_us: u64, hit: Hit) -> Option<Goal> {
        let mut asked = None;
        gathering.gather(waited, Duration::from_micros(sync_us), |goal| {
            asked = Some(goal);
            hit == Hit::Yes
        });
        asked
    }

    #[derive(PartialEq, Clone, Copy)]
    enum Hit {
        Yes,
        No,
    }

    #[test]
    fn it_waits_for_the_clients_of_the_last_sync_as_long_as_another_sync_would_cost() {
        for (credit, waited, sync_us, expected) in [
            (CREDIT_MAX, 1, 8000, None),
            (CREDIT_MAX, 8, 0, None),
            (CREDIT_MAX, 2, 200, Some((2, 300))),
            (CREDIT_MAX, 8, 20, Some((6, 40))),
            (CREDIT_MAX, 8, 8000, Some((6, 2000))),
            (CREDIT_MAX, 100, 8000, Some((100, 4000))),
            (CREDIT_MAX, 48, 1200, Some((48, 1200))),
            (0, 48, 1200, Some((36, 300))),
            (CREDIT_MAX, 2, 2_000_000, Some((2, 2000))),
        ] {
            let goal = |(clients, us)| Goal { clients, timeout: Duration::from_micros(us) };
            let mut gathering = Gathering { credit, last_sync: Duration::from_millis(8) };
            let asked = round(&mut gathering, waited, sync_us, Hit::Yes);
            assert_eq!(asked, expected.map(goal), "{credit} {waited} {sync_us}");
        }
    }

    #[test]
    fn it_goes_on_waiting_for_all_only_if_they_come() {
        let mut gathering = Gathering::default();
        let mut waits_for_all = |hit| {
            let goals = (0..1000).filter_map(|_| round(&mut gathering, 48, 1200, hit));
            goals.filter(|goal| goal.clients == 48).count()
        };
        assert!(waits_for_all(Hit::Yes) > 900);
        assert!(waits_for_all(Hit::No) <= 20);
        assert!(waits_for_all(Hit::Yes) > 900);
    }
}
