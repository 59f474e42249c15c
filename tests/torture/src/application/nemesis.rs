//! Begins and ends faults at random, and checks in between that a connected majority serves.
//!
//! The seed alone decides their kinds, order and lengths. The schedule stands still while the check waits.

use std::time::Duration;

use holdfast_tests::random::Random;

use super::causes::Cause;
use super::stage::Stage;
use super::{Counts, NODES, SOAK_MIN};
use crate::cluster::Plan;
use crate::conditions::{Conditions, Life};
use crate::faults::{APPLICATION_KINDS, KINDS, Kind, SHORT_CUT, Target};

/// Most faults in force at once.
const OVERLAP_MAX: usize = 3;
const FAULT_MS_MIN: u64 = 200;
/// Half of the faults are at most this long, so that they end in the middle of what they have set off.
const SHORT_FAULT_MS_MAX: u64 = 4_000;
const FAULT_MS_MAX: u64 = 20_000;
/// A [`SHORT_CUT`] outlasts the timeout of the hasty workers in `workers.js`, but not the checks of the proxy.
const SHORT_CUT_MS: u64 = 1_200;
/// The longest time from the start of one fault to that of the next.
const INTERVAL_MS_MAX: u64 = 11_000;
/// The hosts in the timeline. The last is the application's.
const HOSTS: [i64; NODES + 1] = [1, 2, 3, 4];

struct Fault {
    name: &'static str,
    conditions: Conditions,
    until_ms: u64,
}

struct Nemesis<'a, 'b> {
    plan: &'a Plan,
    stage: &'a mut Stage<'b>,
    random: Random,
    faults: Vec<Fault>,
    counts: Counts,
}

/// Runs for the time of the plan, and leaves a cluster without faults.
pub(super) fn run(plan: &Plan, stage: &mut Stage<'_>) -> Counts {
    let timeline = stage.timeline();
    let end = timeline.elapsed() + plan.time;
    let random = Random::new(plan.seed);
    let mut nemesis =
        Nemesis { plan, stage, random, faults: Vec::new(), counts: Counts::default() };
    let is_soak = plan.time >= SOAK_MIN;
    if is_soak {
        // The node returns as the first faults begin, so they meet its snapshot.
        nemesis.begin_long_absence();
    }
    let mut now_ms = 0;
    let mut next_fault_ms = 0;
    while timeline.elapsed() < end {
        nemesis.end_faults(now_ms);
        if now_ms == next_fault_ms {
            nemesis.begin_fault(now_ms);
            next_fault_ms += nemesis.random.between(1, INTERVAL_MS_MAX);
        }
        nemesis.impose();
        let changed = timeline.elapsed();
        let next_ms =
            nemesis.faults.iter().map(|fault| fault.until_ms).fold(next_fault_ms, u64::min);
        // Without the check, the next change may come in the middle of an election.
        let must_end_soon = nemesis.faults.iter().any(|fault| fault.name == SHORT_CUT);
        if nemesis.random.below(3) > 0 && !must_end_soon {
            nemesis.check_progress(changed);
        }
        let next = changed + Duration::from_millis(next_ms - now_ms);
        nemesis.stage.watch_until(next.min(end), |_| false);
        now_ms = next_ms;
    }
    nemesis.end_faults(u64::MAX);
    nemesis.impose();
    if is_soak && nemesis.stage.snapshots_sent() == 0 {
        nemesis.begin_long_absence();
        nemesis.end_faults(u64::MAX);
        nemesis.impose();
    }
    nemesis.counts
}

impl Nemesis<'_, '_> {
    fn begin_fault(&mut self, now_ms: u64) {
        if self.faults.len() == OVERLAP_MAX {
            return;
        }
        let is_possible = |kind: &&Kind| {
            self.stage.allows(kind.needs) && self.faults.iter().all(|fault| fault.name != kind.name)
        };
        // No other workload has the further kinds, so they come twice as often.
        let kinds = [KINDS, APPLICATION_KINDS, APPLICATION_KINDS].into_iter().flatten();
        let kinds: Vec<&Kind> = kinds.filter(is_possible).collect();
        let kind = kinds[self.random.index(kinds.len())];
        let random = &mut self.random.fork();
        let longest_ms = [SHORT_FAULT_MS_MAX, FAULT_MS_MAX][random.index(2)];
        let is_short_cut = kind.name == SHORT_CUT;
        let time_ms =
            if is_short_cut { SHORT_CUT_MS } else { random.between(FAULT_MS_MIN, longest_ms) };
        let any = random.index(NODES);
        let node = if random.below(2) == 0 {
            self.stage.deployment().leader().unwrap_or(any)
        } else {
            any
        };
        let mut target = Target { node, count: NODES, random };
        let mut conditions = Conditions::healthy(NODES);
        (kind.inflict)(&mut conditions, &mut target);
        // The probes are the verdict's clock, so this workload is never idle.
        if conditions.is_idle {
            return;
        }
        // The fault is between the nodes only, or the application shares the zone of another node.
        let hits_application =
            target.random.below(2) == 0 || conditions.nodes[node].is_powerless || is_short_cut;
        conditions.add_host(hits_application.then(|| target.other()));
        self.stage.rush();
        let details = conditions.describe(&HOSTS);
        self.stage.timeline().note(&format!("{}: [{details}] for {time_ms} ms", kind.name));
        self.counts.add(&format!("fault: {}", kind.name), 1);
        self.counts.add("faults in all", 1);
        self.faults.push(Fault { name: kind.name, conditions, until_ms: now_ms + time_ms });
    }

    /// Kills a node, and waits until the others have dropped the entries that it lacks. Few random faults last that long.
    fn begin_long_absence(&mut self) {
        let name = "a long absence";
        let node = self.random.index(NODES);
        let mut conditions = Conditions::healthy(HOSTS.len());
        conditions.nodes[node].life = Life::Killed;
        self.stage.timeline().note(&format!("{name}: [{}]", conditions.describe(&HOSTS)));
        self.counts.add(&format!("fault: {name}"), 1);
        self.counts.add("faults in all", 1);
        self.faults.push(Fault { name, conditions, until_ms: 0 });
        self.impose();
        self.stage.wait_outrun();
    }

    fn end_faults(&mut self, now_ms: u64) {
        for fault in self.faults.extract_if(.., |fault| fault.until_ms <= now_ms) {
            self.stage.timeline().note(&format!("ended: {}", fault.name));
        }
    }

    fn in_force(&self) -> Conditions {
        let mut all = Conditions::healthy(HOSTS.len());
        self.faults.iter().for_each(|fault| all.overlay(&fault.conditions));
        all
    }

    fn impose(&mut self) {
        let mut all = self.stage.deployment().without_faults();
        all.overlay(&self.in_force());
        let causes: Vec<Cause> =
            self.faults.iter().map(|fault| Cause::fault(fault.name, &fault.conditions)).collect();
        self.stage.impose(all, &causes, &mut self.random.fork());
    }

    fn check_progress(&mut self, changed: Duration) {
        let timeline = self.stage.timeline();
        let conditions = self.in_force();
        let able: Vec<usize> = (0..NODES).filter(|node| conditions.nodes[*node].works()).collect();
        let hubs = conditions.hubs(&able, NODES);
        if hubs.is_empty() {
            return;
        }
        self.stage.wait_started(&hubs);
        // A node may first have to catch up, and its probe to time out.
        let grace = conditions.grace(3 * self.plan.grace);
        let has_served =
            |stage: &Stage<'_>| hubs.iter().any(|hub| stage.has_served_since(*hub, changed));
        let faults = conditions.describe(&HOSTS);
        if !self.stage.watch_until(timeline.elapsed() + grace, has_served) {
            return timeline.fail(&format!("no progress for {grace:.1?} under [{faults}]"));
        }
        let wait = timeline.elapsed() - changed;
        if wait <= Duration::from_secs(2) {
            return self.counts.add("progress: a connected majority served within 2 s", 1);
        }
        timeline.note(&format!("served after {wait:.2?} under [{faults}]"));
        self.counts.add("progress: it served later", 1);
    }
}
