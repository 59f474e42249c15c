//! Decides how many clients the writer waits for before its next sync, under `appendfsync always`.
//!
//! Syncs in a row serve few clients each, and take processor time from them. So the writer waits a moment
//! for nearly as many clients as were waiting at the end of the last sync. A lone client never waits.
//!
//! Many busy clients of a fast disk are served best in two groups: the processors work for one while the
//! disk syncs for the other. So the writer waits for almost half of them, as long as they come in time.

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// The clients are counted anew for each period of this length.
const WINDOW: Duration = Duration::from_millis(25);
/// Fewer clients would only wait for one another.
const CROWD: usize = 16;
/// Clients are busy if they are answered at least this often, on average.
const BUSY_CYCLE: Duration = Duration::from_millis(4);
/// The part of the clients that makes a group. With half of them or more, the writer would also wait for
/// those that it has just released, and all would end up in one group.
const GROUP_SHARE: (usize, usize) = (3, 7);
/// The longest wait for a group. On a disk whose syncs take longer, a second group costs more than it gains.
const PATIENCE: Duration = Duration::from_micros(700);
/// After a window in which most groups came too late, the writer does without groups: for one window, and
/// for twice as many each time, up to this number.
const REST_WINDOWS_MAX: u32 = 32;
/// Clients that a sync has released need about this long to come back. The writer waits less for them on
/// a very fast disk, where another sync costs little, and longer on a slow one.
const RETURN: Duration = Duration::from_micros(300);

/// What has happened in the current window.
#[derive(Debug, Default)]
struct Window {
    clients: HashSet<u64>,
    replies: u32,
    /// The shortest sync tells the disk's speed. The others may have waited for a processor.
    has_fast_sync: bool,
    /// How often the clients that the writer waited for came in time, and how often they did not.
    in_time: u32,
    late: u32,
}

/// What the writer knows of its clients.
#[derive(Debug)]
pub(super) struct Gather {
    began: Instant,
    window: Window,
    /// The size of a group, if the writer waits for groups in this window.
    group: Option<usize>,
    /// Windows without groups that are left, and the length of the next such rest.
    rest_left: u32,
    next_rest: u32,
}

impl Gather {
    pub(super) fn new(now: Instant) -> Self {
        Self { began: now, window: Window::default(), group: None, rest_left: 0, next_rest: 1 }
    }

    /// Notes that a sync has let a client reply.
    pub(super) fn note_reply(&mut self, client: u64) {
        self.window.clients.insert(client);
        self.window.replies += 1;
    }

    /// Notes whether the clients of the last goal came in time.
    pub(super) fn note_wait(&mut self, have_come: bool) {
        self.window.in_time += u32::from(have_come);
        self.window.late += u32::from(!have_come);
    }

    /// How many clients to wait for, and for how long at most. `waited` clients were waiting at the
    /// end of the last sync. `sync_took` is zero if there was nothing to sync.
    pub(super) fn goal(
        &mut self,
        waited: usize,
        sync_took: Duration,
        now: Instant,
    ) -> Option<(usize, Duration)> {
        self.window.has_fast_sync |= !sync_took.is_zero() && sync_took < PATIENCE;
        if now - self.began >= WINDOW {
            self.end_window(now);
        }
        let patience = RETURN.clamp(sync_took / 4, sync_took * 2);
        let nearly_all = (waited > 1).then_some((waited - waited / 4, patience));
        self.group.map(|group| (group, PATIENCE)).or(nearly_all)
    }

    fn end_window(&mut self, now: Instant) {
        let Window { clients, replies, has_fast_sync, in_time, late } =
            std::mem::take(&mut self.window);
        let passed = now - std::mem::replace(&mut self.began, now);
        match self.group {
            None => self.rest_left = self.rest_left.saturating_sub(1),
            Some(_) if late <= in_time => self.next_rest = 1,
            Some(_) => {
                self.rest_left = self.next_rest;
                self.next_rest = (self.next_rest * 2).min(REST_WINDOWS_MAX);
            }
        }
        let clients = clients.len();
        let are_busy = clients >= CROWD
            && BUSY_CYCLE.as_secs_f64() * f64::from(replies)
                >= passed.as_secs_f64() * clients as f64;
        let waits = are_busy && has_fast_sync && self.rest_left == 0;
        self.group = waits.then_some(clients * GROUP_SHARE.0 / GROUP_SHARE.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients that get `replies` in each window, from a disk that needs `sync_us`.
    #[derive(Clone, Copy)]
    struct Load {
        clients: u64,
        replies: u64,
        sync_us: u64,
        /// How many of ten groups come too late.
        late: u32,
    }

    const BUSY: Load = Load { clients: 63, replies: 1000, sync_us: 200, late: 3 };

    /// Plays some windows. Returns the size of the groups after each that is followed by groups.
    fn play(gather: &mut Gather, load: Load, windows: u32) -> Vec<usize> {
        let window = |_| {
            (0..load.replies).for_each(|nth| gather.note_reply(nth % load.clients));
            (0..10).for_each(|nth| gather.note_wait(nth >= load.late));
            gather.goal(1, Duration::ZERO, gather.began);
            let goal = gather.goal(1, Duration::from_micros(load.sync_us), gather.began + WINDOW);
            goal.map(|(clients, _)| clients)
        };
        (0..windows).filter_map(window).collect()
    }

    #[test]
    fn the_writer_waits_for_groups_while_most_come_in_time() {
        let mut gather = Gather::new(Instant::now());
        assert_eq!(play(&mut gather, BUSY, 100), [27; 100]);
        let tries = play(&mut gather, Load { late: 7, ..BUSY }, 1000).len();
        assert!((30..40).contains(&tries), "{tries}");
        assert!(play(&mut gather, BUSY, 100).len() >= 100 - REST_WINDOWS_MAX as usize);
    }

    #[test]
    fn a_stall_of_the_machine_ends_the_groups_for_one_window() {
        let mut gather = Gather::new(Instant::now());
        play(&mut gather, BUSY, 1);
        for _ in 0..10 {
            assert_eq!(play(&mut gather, Load { late: 10, ..BUSY }, 1), []);
            assert_eq!(play(&mut gather, BUSY, 2), [27; 2]);
        }
    }

    #[test]
    fn there_are_no_groups_of_few_or_slow_clients_or_on_a_slow_disk() {
        for load in [
            Load { clients: 8, ..BUSY },
            Load { clients: 1000, ..BUSY },
            Load { sync_us: 2000, ..BUSY },
        ] {
            let mut gather = Gather::new(Instant::now());
            play(&mut gather, BUSY, 10);
            assert_eq!(play(&mut gather, load, 100), []);
        }
    }

    #[test]
    fn it_waits_for_the_clients_of_the_last_sync_as_long_as_another_sync_would_cost() {
        let (mut gather, us) = (Gather::new(Instant::now()), Duration::from_micros);
        let mut goal = |waited, took_us| gather.goal(waited, us(took_us), gather.began);
        assert_eq!(goal(1, 200), None);
        assert_eq!(goal(2, 200), Some((2, RETURN)));
        assert_eq!(goal(8, 20), Some((6, us(40))));
        assert_eq!(goal(8, 8000), Some((6, us(2000))));
    }
}
