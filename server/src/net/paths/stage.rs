//! Decides how often a connection is probed, and whether its path is cut. These functions are pure.

use std::time::{Duration, Instant};

use holdfast_os::{Keepalive, Silence};

const PROBE_INTERVAL_S: u32 = 1;
/// The oldest connections of each host are probed, until so many of them answer. A lossy link hardly silences them all.
const SCOUTS: usize = 8;
/// A probed connection that is silent for this long no longer shows that the path from its host works.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);
/// A loss of a few percent hardly ever takes so many packets in a row. Time alone proves nothing, because the kernel
/// probes a slow reader ever more rarely, whatever its keep-alives are.
const UNANSWERED_MIN: u8 = 5;
/// That many keep-alives have failed by then. TCP sends a packet again 3.3 and 6.6 s after its first try, so a cut that
/// ends before it is noticed delays no command by more than 7 s.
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
struct Look {
    now: Instant,
    own: Silence,
    /// The length of the latest cut that it or another connection of its host has [proven](Stage::proven), or zero.
    latest_cut: Duration,
    /// Whether too few other connections show that the path from its host works.
    is_scout: bool,
}

/// Decides about all connections of one host, which come oldest first. An unprobed one has a silence of zero.
pub(super) fn next_stages(connections: &[(Stage, Silence)], now: Instant) -> Vec<Stage> {
    let proven = connections.iter().map(|(stage, own)| stage.proven(*own, now));
    let latest_cut = proven.filter(|silence| *silence >= CUT_AFTER).min().unwrap_or_default();
    let is_suspect = is_host_suspect(connections);
    let mut scouts = 0;
    let mut stages = Vec::with_capacity(connections.len());
    for &(stage, own) in connections {
        let is_scout = is_suspect || scouts < SCOUTS;
        stages.push(stage.after(&Look { now, own, latest_cut, is_scout }));
        scouts += usize::from(own.duration < SUSPECT_AFTER);
    }
    stages
}

/// Whether probes fail, and none is answered. A connection that is known to be cut says nothing new.
fn is_host_suspect(connections: &[(Stage, Silence)]) -> bool {
    let mut probed = connections
        .iter()
        .filter(|(stage, _)| matches!(stage, Stage::Probed { .. } | Stage::Healed { .. }));
    probed.clone().any(|(_, own)| own.unanswered > 0)
        && probed.all(|(_, own)| own.duration >= SUSPECT_AFTER)
}

impl Stage {
    /// For how long the connection has been asked in vain. One that is merely idle is silent too.
    fn proven(self, own: Silence, now: Instant) -> Duration {
        match self {
            _ if own.unanswered < UNANSWERED_MIN => Duration::ZERO,
            Self::Unprobed => Duration::ZERO,
            Self::Probed { since } => {
                own.duration.min(now - since + Duration::from_secs(PROBE_INTERVAL_S.into()))
            }
            Self::Cut { .. } | Self::Healed { .. } => own.duration,
        }
    }

    fn after(self, &Look { now, own, latest_cut, is_scout }: &Look) -> Self {
        let silence = own.duration.min(latest_cut);
        // The death of another connection says nothing about one that has answered since.
        let shares_cut = own.duration + SUSPECT_AFTER >= latest_cut;
        // A single probe may just be on its way.
        let is_cut = silence >= CUT_AFTER && shares_cut && own.unanswered > 1;
        let is_needed = is_scout || own.unanswered > 0;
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
        let just_probed = Probed { since: at(97_000) };
        let cut = Cut { since: at(94_000) };
        let healed = Healed { until: at(107_000) };
        let alive = silence(100, 0);
        let just_cut = silence(6_000, 5);
        let long_dead = silence(80_000, 20);
        // Each row has a stage, its own silence, that of another connection of its host, and its stage at 100 s.
        let table = [
            (Unprobed, silence(0, 0), just_cut, Probed { since: at(100_000) }),
            // A few percent of loss, at a scout and at a connection that was idle before.
            (probed, silence(4_500, 4), alive, probed),
            (just_probed, silence(90_000, 3), silence(4_500, 4), just_probed),
            // The time before the first probe proves nothing.
            (just_probed, silence(90_000, 5), alive, just_probed),
            // A slow reader has lost some of its rare probes.
            (probed, silence(20_000, 2), alive, probed),
            (probed, silence(50_000, 4), silence(20_000, 2), probed),
            (probed, silence(20_000, 2), long_dead, probed),
            // A slow reader and a healthy connection, beside one that has died.
            (probed, silence(60_000, 0), just_cut, probed),
            (probed, silence(60_000, 1), just_cut, probed),
            (probed, silence(3_000, 2), just_cut, probed),
            (probed, just_cut, alive, cut),
            (probed, just_cut, long_dead, cut),
            (probed, silence(20_000, 2), just_cut, cut),
            (just_probed, silence(90_000, 3), just_cut, cut),
            (just_probed, silence(6_000, 3), silence(7_000, 6), cut),
            (cut, just_cut, alive, cut),
            (cut, alive, alive, healed),
            (healed, alive, alive, healed),
            (healed, just_cut, alive, cut),
            (Healed { until: at(100_000) }, alive, alive, Probed { since: at(100_000) }),
        ];
        for (row, (stage, own, other, expected)) in table.into_iter().enumerate() {
            let next = next_stages(&[(stage, own), (probed, other)], at(100_000));
            assert_eq!(next[0], expected, "row {row}");
        }
    }

    #[test]
    fn all_connections_of_a_host_are_probed_only_while_none_answers() {
        const ALL: usize = 9_900;
        let since = Instant::now();
        let alive = (Probed { since }, silence(100, 0));
        let failing = (Probed { since }, silence(2_100, 2));
        let slow_reader = (Probed { since }, silence(20_000, 0));
        let dead = (Cut { since }, silence(60_000, 16));
        // Each row has the oldest connections with their numbers, and how many are probed next.
        let table = [
            (vec![], SCOUTS),
            (vec![(alive, ALL)], SCOUTS),
            (vec![(failing, 1), (alive, 7)], 1 + SCOUTS),
            (vec![(failing, 7), (alive, 1)], 7 + SCOUTS),
            (vec![(dead, 1), (alive, 8)], 1 + SCOUTS),
            (vec![(dead, 20)], 20 + SCOUTS),
            (vec![(slow_reader, 8)], 8 + SCOUTS),
            (vec![(alive, 100), (failing, 1)], 1 + SCOUTS),
            (vec![(failing, 8)], ALL),
            (vec![(dead, 8), (slow_reader, 8), (failing, 8)], ALL),
            // A firewall has forgotten the older connections, and lets new ones pass.
            (vec![(failing, 5_000), (alive, 100)], 5_000 + SCOUTS),
        ];
        for (row, (oldest, expected)) in table.into_iter().enumerate() {
            let mut host: Vec<_> = oldest
                .into_iter()
                .flat_map(|(connection, count)| vec![connection; count])
                .collect();
            host.resize(ALL, (Unprobed, Silence::default()));
            let next = next_stages(&host, since + Duration::from_secs(60));
            assert_eq!(
                next.iter().filter(|stage| **stage != Unprobed).count(),
                expected,
                "row {row}"
            );
        }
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
