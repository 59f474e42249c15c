//! Decides how often a connection is probed, and whether its path is cut. These functions are pure.

use std::time::{Duration, Instant};

use holdfast_os::{Keepalive, Silence};

const PROBE_INTERVAL_S: u32 = 1;
/// Once a connection has had no answer for this long, all of its host are probed.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);
/// Five probes in a row have failed by then, which a loss of a few percent hardly ever does. TCP sends a packet again 3.3
/// and 6.6 s after its first try, so a cut that ends before it is noticed delays no command by more than 7 s.
pub(super) const CUT_AFTER: Duration = Duration::from_millis(5200);
/// TCP waits at most this long between two tries, and else no longer than it has tried so far.
const BACKOFF_MAX: Duration = Duration::from_secs(120);
/// What a packet may take beyond that wait.
const BACKOFF_MARGIN: Duration = Duration::from_secs(1);
/// Linux ends a connection after this many probes at the latest.
const PROBES_MAX: u32 = 127;
/// Redis gives up after so many.
const ORDINARY_PROBES: u32 = 3;

/// What is known about the path of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Other connections of its host show that the path works.
    Unprobed,
    Probed {
        since: Instant,
    },
    Cut {
        since: Instant,
    },
    /// It answers again, but what was stuck may arrive `until` then.
    Healed {
        until: Instant,
    },
}

/// What one round has found for a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Look {
    pub(super) now: Instant,
    pub(super) own: Silence,
    /// The longest silence that a connection of the same host has [proven](Stage::proven).
    pub(super) of_host: Duration,
    pub(super) is_scout: bool,
}

impl Stage {
    /// For how long the connection has been asked in vain. One that is merely idle is silent too.
    pub(super) fn proven(self, own: Silence, now: Instant) -> Duration {
        match self {
            _ if own.unanswered == 0 => Duration::ZERO,
            Self::Unprobed => Duration::ZERO,
            Self::Probed { since } => {
                own.duration.min(now - since + Duration::from_secs(PROBE_INTERVAL_S.into()))
            }
            Self::Cut { .. } | Self::Healed { .. } => own.duration,
        }
    }

    pub(super) fn after(self, &Look { now, own, of_host, is_scout }: &Look) -> Self {
        let silence = own.duration.min(of_host);
        // A single probe may just be on its way.
        let is_cut = silence >= CUT_AFTER && own.unanswered > 1;
        let is_needed = is_scout || of_host >= SUSPECT_AFTER || own.unanswered > 0;
        match self {
            Self::Cut { since } if own.duration < CUT_AFTER => {
                Self::Healed { until: now + (now - since).min(BACKOFF_MAX) + BACKOFF_MARGIN }
            }
            Self::Probed { .. } | Self::Healed { .. } if is_cut => {
                Self::Cut { since: now - silence }
            }
            Self::Healed { until } if now >= until => Self::Probed { since: now },
            Self::Unprobed if is_needed => Self::Probed { since: now },
            Self::Probed { .. } if !is_needed => Self::Unprobed,
            same => same,
        }
    }

    /// In each stage the kernel ends a silent connection after about twice `tcp-keepalive`, as it does at Redis.
    pub(super) fn keepalive(self, setting_s: u32) -> Keepalive {
        let limit_s = setting_s.saturating_mul(2);
        let interval_s = match self {
            Self::Unprobed => {
                let interval_s = (setting_s / ORDINARY_PROBES).max(1);
                return Keepalive { idle_s: setting_s, interval_s, count: ORDINARY_PROBES };
            }
            Self::Probed { .. } | Self::Healed { .. } => PROBE_INTERVAL_S,
            Self::Cut { .. } => limit_s.div_ceil(PROBES_MAX),
        };
        let count = (limit_s / interval_s).clamp(ORDINARY_PROBES, PROBES_MAX);
        Keepalive { idle_s: PROBE_INTERVAL_S, interval_s, count }
    }
}

#[cfg(test)]
mod tests {
    use super::Stage::*;
    use super::*;

    fn silence(ms: u64, unanswered: u8) -> Silence {
        Silence { duration: Duration::from_millis(ms), unanswered }
    }

    #[test]
    fn only_a_connection_that_fails_its_own_probes_for_long_is_cut() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let probed = Probed { since: at(0) };
        let cut = Cut { since: at(14_000) };
        let healed = Healed { until: at(27_000) };
        // Each row has a stage, its own silence, that of its host, whether it is a scout, and its stage at 20 s.
        let table = [
            (Unprobed, silence(0, 0), 1_900, false, Unprobed),
            (Unprobed, silence(0, 0), 0, true, Probed { since: at(20_000) }),
            (Unprobed, silence(0, 0), 6_000, false, Probed { since: at(20_000) }),
            (probed, silence(100, 0), 0, false, Unprobed),
            (probed, silence(1_100, 1), 1_100, false, probed),
            // A few percent of loss, at a scout and at a connection that was idle before.
            (probed, silence(4_500, 4), 4_500, true, probed),
            (probed, silence(90_000, 3), 4_500, false, probed),
            // A slow reader and a healthy connection, beside one that is dead.
            (probed, silence(60_000, 0), 60_000, true, probed),
            (probed, silence(60_000, 1), 60_000, true, probed),
            (probed, silence(3_000, 2), 60_000, true, probed),
            (probed, silence(6_000, 5), 6_000, true, cut),
            (probed, silence(90_000, 3), 6_000, false, cut),
            (cut, silence(6_000, 5), 6_000, false, cut),
            (cut, silence(100, 0), 0, false, healed),
            (healed, silence(100, 0), 0, false, healed),
            (healed, silence(6_000, 5), 6_000, false, cut),
            (Healed { until: at(20_000) }, silence(100, 0), 0, false, Probed { since: at(20_000) }),
        ];
        for (stage, own, host_ms, is_scout, expected) in table {
            let look =
                Look { now: at(20_000), own, of_host: Duration::from_millis(host_ms), is_scout };
            assert_eq!(stage.after(&look), expected, "{stage:?} with {look:?}");
        }
    }

    #[test]
    fn the_time_before_the_first_probe_proves_nothing() {
        let since = Instant::now();
        let proven = |own| Probed { since }.proven(own, since + Duration::from_secs(1)).as_millis();
        assert_eq!(
            [silence(90_000, 0), silence(90_000, 2), silence(1_500, 1)].map(proven),
            [0, 2_000, 1_500]
        );
    }

    #[test]
    fn a_connection_that_is_cut_lasts_as_long_as_one_at_redis() {
        for setting_s in [2, 60, 300, 7200] {
            let Keepalive { idle_s, interval_s, count } =
                Cut { since: Instant::now() }.keepalive(setting_s);
            assert!(
                (idle_s + interval_s * count).abs_diff(2 * setting_s) <= interval_s,
                "{setting_s}"
            );
        }
    }
}
