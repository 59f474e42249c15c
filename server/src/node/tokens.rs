//! Where the counter of fencing tokens begins, and where it continues after a loss of data.
//!
//! The counter rises to the clock, in microseconds, at the first grant of each process and of each leader. Grants are
//! rarer than that, so a counter stays behind the clock. A start on an empty disk or on an old copy of the data then
//! passes all of its tokens without knowing them.

use std::sync::atomic::Ordering::{Acquire, Release};

use holdfast_cluster::membership::disaster::TOKEN_GAP;
use holdfast_engine::keyspace::locks::TOKEN_MAX;
use holdfast_engine::time::Date;

use super::Node;

/// A clock that is far in the future must leave tokens to grant. A correct one gets here in the year 2103.
const CLOCK_TOKEN_MAX: u64 = TOKEN_MAX - (1 << 48);

/// The least token of 16 digits. A lower `lock-token-floor` asks for tokens that are no times.
const CLOCK_TOKEN_MIN: u64 = 10_u64.pow(15);

/// The token that belongs to a date.
#[must_use]
pub fn at(date: Date) -> u64 {
    date.unix_ms().saturating_mul(1000).min(CLOCK_TOKEN_MAX)
}

/// The highest token to which FENCE may raise the counter: halfway from the clock to the end of the range.
///
/// That is decades ahead of every honest counter. It must move with the clock: once a client had raised one server to a
/// fixed limit, the other servers of a RedLock would refuse all of that server's later tokens.
#[must_use]
pub fn fence_max(now: Date) -> u64 {
    at(now).midpoint(TOKEN_MAX)
}

/// A token above all that a lost counter has given out since it was seen at `last`.
///
/// The clock says nothing about a counter that is ahead of it, so that one skips a gap, and a further token for each
/// microsecond since `since`. That lets a second restore also pass the tokens that followed the first.
#[must_use]
pub fn after_loss(last: u64, since: Date, now: Date) -> u64 {
    if last < at(now) {
        return at(now);
    }
    last.saturating_add(TOKEN_GAP + at(Date(now.0.saturating_sub(since.0)))).min(TOKEN_MAX)
}

/// Where the counter of this node must begin. `None` if it has begun, or if the configuration names its beginning.
#[must_use]
pub fn beginning(node: &Node) -> Option<u64> {
    let is_new = node.replica.engine.keyspace().locks().token() == 0;
    (is_new && follows_clock(node)).then(|| at(node.clock.date()))
}

fn follows_clock(node: &Node) -> bool {
    !node.config.is_given("lock-token-floor") || node.settings.lock_token_floor() >= CLOCK_TOKEN_MIN
}

/// Whether a counter at `last` can rise to the clock.
///
/// It does not follow a clock that is further ahead than FENCE could have taken it. That clock is wrong, and the
/// other servers of a RedLock would refuse all later tokens.
fn can_rise(last: u64, now: Date) -> bool {
    last == 0 || (last..last.midpoint(TOKEN_MAX)).contains(&at(now))
}

/// Raises the counter before a grant, unless it has risen before. With a wrong clock, a later grant tries again.
pub fn rise_to_clock(node: &Node) {
    let locks = node.replica.engine.keyspace().locks();
    if locks.has_risen.load(Acquire) {
        return;
    }
    if follows_clock(node) {
        let now = node.clock.date();
        if !can_rise(locks.token(), now) {
            return;
        }
        locks.raise_token(at(now));
    }
    locks.has_risen.store(true, Release);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Date = Date(1_800_000_000_000);

    #[test]
    fn a_lost_counter_continues_at_the_clock_unless_it_was_ahead() {
        let now = at(NOW);
        for (last, next) in [
            (0, now),
            (now - 1, now),
            (now, now + TOKEN_GAP + 5000),
            (TOKEN_MAX - 1, TOKEN_MAX),
            (u64::MAX, TOKEN_MAX),
        ] {
            assert_eq!(after_loss(last, Date(NOW.0 - 5), NOW), next, "{last}");
        }
    }

    #[test]
    fn a_counter_rises_only_to_tokens_that_other_servers_accept() {
        const YEAR_MS: i64 = 365 * 86_400_000;
        for (last, ahead_years, rises) in [
            (0, 0, true),
            (7, 0, true),
            (at(NOW), 0, true),
            (at(NOW) + 1, 0, false),
            (at(NOW), 40, true),
            (at(NOW), 45, false),
        ] {
            let clock = Date(NOW.0 + ahead_years * YEAR_MS);
            assert_eq!(can_rise(last, clock), rises, "{last} {ahead_years}");
            assert!(!rises || at(clock) < fence_max(NOW));
        }
    }

    #[test]
    fn no_clock_exhausts_the_tokens() {
        assert_eq!(at(NOW), NOW.unix_ms() * 1000);
        assert!(at(Date(i64::MAX)) + TOKEN_GAP < TOKEN_MAX);
    }
}
