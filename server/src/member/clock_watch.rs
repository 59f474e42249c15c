//! Tells the operator that a cluster's dates are far from the system clocks. It never sets a clock.

use holdfast_cluster::DATES_GAP_MAX_MS;
use holdfast_store::clock::Clock;

use crate::node::Node;
use crate::persistence::clock::GAP_MAX_MS;

/// An offset counts after this many looks in a row. Members learn each other's clocks by messages, which can be late.
const LOOKS_MIN: u32 = 3;

/// Which clock is compared with which.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    /// The cluster's date with the system clocks on which most members agree.
    Majority,
    /// The cluster's date with this member's system clock.
    Member,
}

/// The first comparison that shows at least `least_ms`, and by how much the cluster's date is ahead in it.
fn offset(node: &Node, least_ms: i64) -> Option<(Comparison, i64)> {
    let large = |comparison, ahead_ms: i64| {
        (ahead_ms.saturating_abs() >= least_ms).then_some((comparison, ahead_ms))
    };
    let raft = node.mode().raft()?;
    let timekeeper = &raft.timekeeper;
    raft.running().and(timekeeper.time_us())?;
    let majority = timekeeper.majority_offset_ms().and_then(|ms| large(Comparison::Majority, ms));
    majority.or_else(|| large(Comparison::Member, timekeeper.clock_offset_ms()))
}

fn describe(comparison: Comparison, ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let offset = format!("{:.0} s {direction}", ahead_ms.unsigned_abs() as f64 / 1000.0);
    if comparison == Comparison::Member {
        return format!(
            "the cluster's time is {offset} this machine's system clock. It follows only a time on which most \
             members agree: check the time service of this machine"
        );
    }
    let remedy = match ahead_ms.unsigned_abs() > DATES_GAP_MAX_MS {
        true => "It follows them within a minute".to_owned(),
        false => format!("It closes that gap in {} min", Clock::slewed_in_s(ahead_ms).div_ceil(60)),
    };
    format!("the cluster's time is {offset} the system clocks of most members. {remedy}")
}

/// The periodic check.
#[derive(Debug, Default)]
pub(crate) struct ClockWatch {
    /// What the last looks have found, and how many of them.
    found: Option<(Comparison, bool)>,
    looks: u32,
    logged: Option<(Comparison, bool)>,
}

impl ClockWatch {
    /// To be called every second.
    pub(crate) fn look(&mut self, node: &Node) {
        // An offset that slowly shrinks must not cross one limit again and again.
        let least_ms = GAP_MAX_MS / if self.logged.is_some() { 2 } else { 1 };
        let offset = offset(node, least_ms);
        let found = offset.map(|(comparison, ahead_ms)| (comparison, ahead_ms > 0));
        self.looks = if found == self.found { LOOKS_MIN.min(self.looks + 1) } else { 1 };
        self.found = found;
        if self.looks < LOOKS_MIN {
            return;
        }
        let text = offset.map(|(comparison, ahead_ms)| describe(comparison, ahead_ms));
        let is_news = std::mem::replace(&mut self.logged, found) != found;
        if is_news && let Some(text) = &text {
            tracing::warn!("{text}");
        }
        node.wrong_clock.set(text);
    }
}
