//! Decides how many clients the writer waits for before its next sync, under `appendfsync always`.
//!
//! Syncs in a row serve few clients each, and take processor time from them. So the writer waits a moment
//! for nearly as many clients as were waiting at the end of the last sync. A lone client never waits.

use std::time::Duration;

/// Clients that a sync has released need about this long to come back. The writer waits less for them on
/// a very fast disk, where another sync costs little, and longer on a slow one.
const RETURN: Duration = Duration::from_micros(300);

/// How many clients to wait for, and for how long at most. `waited` clients were waiting at the end of the
/// last sync.
pub(super) fn goal(waited: usize, sync_took: Duration) -> Option<(usize, Duration)> {
    (waited > 1).then(|| (waited - waited / 4, RETURN.clamp(sync_took / 4, sync_took * 2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_waits_for_the_clients_of_the_last_sync_as_long_as_another_sync_would_cost() {
        let us = Duration::from_micros;
        assert_eq!(goal(1, us(200)), None);
        assert_eq!(goal(2, us(200)), Some((2, RETURN)));
        assert_eq!(goal(8, us(20)), Some((6, us(40))));
        assert_eq!(goal(8, us(8000)), Some((6, us(2000))));
    }
}
