//! Where the counter of fencing tokens begins, and where it continues after a loss of data.
//!
//! A new counter begins at the clock, in microseconds. Grants are rarer than that, so a counter stays behind the
//! clock, and the next new one begins above all of its tokens without knowing them.

use holdfast_cluster::membership::disaster::TOKEN_GAP;
use holdfast_engine::keyspace::locks::TOKEN_MAX;

use super::Node;

/// A clock that is far in the future must leave tokens to grant. A correct one gets here in the year 2103.
const CLOCK_TOKEN_MAX: u64 = TOKEN_MAX - (1 << 48);

/// The token that belongs to a Unix time.
#[must_use]
pub fn at(unix_ms: u64) -> u64 {
    unix_ms.saturating_mul(1000).min(CLOCK_TOKEN_MAX)
}

/// The highest token to which FENCE may raise the counter: halfway from the clock to the end of the range.
///
/// That is decades ahead of every honest counter. It must move with the clock: once a client had raised one server to a
/// fixed limit, the other servers of a RedLock would refuse all of that server's later tokens.
#[must_use]
pub fn fence_max(now_ms: u64) -> u64 {
    at(now_ms).midpoint(TOKEN_MAX)
}

/// A token above all that a lost counter has given out since it was seen at `last`.
///
/// The clock says nothing about a counter that is ahead of it, so that one skips a gap, and a further token for each
/// microsecond since `since_ms`. That lets a second restore also pass the tokens that followed the first.
#[must_use]
pub fn after_loss(last: u64, since_ms: u64, now_ms: u64) -> u64 {
    if last < at(now_ms) {
        return at(now_ms);
    }
    last.saturating_add(TOKEN_GAP + at(now_ms.saturating_sub(since_ms))).min(TOKEN_MAX)
}

/// Where the counter of this node must begin. `None` if it has begun, or if the configuration names its beginning.
#[must_use]
pub fn beginning(node: &Node) -> Option<u64> {
    let is_new = node.replica.engine.keyspace().locks().token() == 0;
    (is_new && !node.config.is_given("lock-token-floor")).then(|| at(node.clock.date_ms()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn a_lost_counter_continues_at_the_clock_unless_it_was_ahead() {
        let now = at(NOW_MS);
        for (last, next) in [
            (0, now),
            (now - 1, now),
            (now, now + TOKEN_GAP + 5000),
            (TOKEN_MAX - 1, TOKEN_MAX),
            (u64::MAX, TOKEN_MAX),
        ] {
            assert_eq!(after_loss(last, NOW_MS - 5, NOW_MS), next, "{last}");
        }
    }

    #[test]
    fn no_clock_exhausts_the_tokens() {
        assert_eq!(at(NOW_MS), NOW_MS * 1000);
        assert!(at(u64::MAX) + TOKEN_GAP < TOKEN_MAX);
    }
}
