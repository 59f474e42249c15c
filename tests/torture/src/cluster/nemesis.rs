//! Begins and ends faults at random, and has progress judged in between.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_tests::appends::Appends;
use holdfast_tests::groups::field;
use holdfast_tests::random::Random;
use holdfast_tests::wait::{TIME_LIMIT, is_true_within};

use super::clients::Shared;
use super::judge::{Verdict, Views, judge, note_states};
use super::time::Period;
use super::{Plan, Report};
use crate::conditions::{Conditions, Life};
use crate::faults::{KINDS, Kind, Needs, Target};
use crate::machines::{Machines, ask};

/// Most faults in force at once.
const OVERLAP_MAX: usize = 3;
/// The longest fault. In a short run it is a fifth of the run.
const FAULT_MAX: Duration = Duration::from_secs(30);
/// Each further group costs processor time for the rest of the run.
const SPLITS_MAX: usize = 4;
/// A run ends early after so many failures.
const FAILURES_MAX: usize = 5;
/// How long a cluster without faults may take to repair a node, or to remove or admit one.
const REPAIR_LIMIT: Duration = TIME_LIMIT.saturating_mul(3);

/// An index of the log of each group, by the group's id.
type Indexes = BTreeMap<i64, i64>;

struct Fault {
    name: &'static str,
    conditions: Conditions,
    until: Instant,
}

/// A node whose directory was rolled back.
struct Forgetful {
    node: usize,
    /// What it must have applied to count as repaired.
    lost: Indexes,
}

pub(super) struct Nemesis<'a> {
    plan: &'a Plan,
    machines: &'a mut Machines,
    shared: &'a Shared,
    appends: Option<&'a Appends>,
    report: &'a mut Report,
    random: Random,
    faults: Vec<Fault>,
    forgetful: Option<Forgetful>,
    /// Whether a majority has been down, and the cluster has not served since.
    is_in_outage: bool,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        machines: &'a mut Machines,
        (shared, appends): (&'a Shared, Option<&'a Appends>),
        report: &'a mut Report,
    ) -> Self {
        let random = Random::new(plan.seed);
        Self {
            plan,
            machines,
            shared,
            appends,
            report,
            random,
            faults: Vec::new(),
            forgetful: None,
            is_in_outage: false,
        }
    }

    /// Runs for the time of the plan, and leaves a cluster without faults.
    pub(super) fn run(mut self) {
        let (timeline, began) = (&self.shared.timeline, Instant::now());
        while began.elapsed() < self.plan.time && timeline.failures().len() < FAILURES_MAX {
            self.step();
        }
        self.recover();
    }

    fn step(&mut self) {
        self.machines.watch(&self.shared.timeline);
        self.note_repair();
        let now = Instant::now();
        self.end_faults(|fault| fault.until <= now);
        match self.random.below(100) {
            0..40 if self.faults.len() < OVERLAP_MAX => self.begin_fault(),
            40..42 => self.roll_back(),
            42 if self.plan.groups > 1 && self.plan.nodes > 4 => self.replace(),
            43..50 => self.regroup(),
            50..75 if self.plan.groups > 1 => self.regroup(),
            _ => {}
        }
        // Without a verdict, the next change may come in the middle of an election.
        if self.random.below(4) == 0 || self.machines.conditions.is_idle {
            return self.random.sleep_ms(0, 300);
        }
        match self.judge() {
            Verdict::Served(_) => {}
            Verdict::Stuck => self.end_faults(|_| true),
            // Little can be learned from a cluster that need not serve.
            Verdict::NoMajority if !self.faults.is_empty() && self.random.below(3) == 0 => {
                let chosen = self.faults[self.random.index(self.faults.len())].name;
                self.end_faults(|fault| fault.name == chosen);
            }
            Verdict::NoMajority => {}
        }
        self.random.sleep_ms(100, 900);
        // The judge is a client too, of every group.
        std::thread::sleep(self.plan.pause * self.plan.groups as u32 / 2);
    }

    /// Tells the judge of TIME what has happened since the last call. Must precede a change of the faults.
    fn end_period(&self) {
        let terms = self
            .machines
            .working()
            .into_iter()
            .map(|at| self.machines.cluster.nodes[at].number("raft_term"));
        let period = Period {
            term: terms.max().unwrap_or(0),
            end: self.shared.timeline.elapsed(),
            conditions: &self.machines.conditions,
            has_outage: self.is_in_outage,
        };
        self.shared.time_judge.lock().note_period(&period);
    }

    fn count(&mut self, name: &'static str, details: &str) {
        *self.report.faults.entry(name).or_default() += 1;
        self.shared.timeline.note(&format!("{name}: {details}"));
    }

    fn judge(&mut self) -> Verdict {
        let (timeline, forgetful) = (&self.shared.timeline, self.forgetful.as_ref());
        let verdict = judge(self.machines, forgetful.map(|it| it.node), self.plan.grace, timeline);
        match verdict {
            Verdict::Served(wait) => {
                if wait >= Duration::from_secs(1) {
                    let faults = self.machines.conditions.describe(&self.machines.ids);
                    timeline.note(&format!("served after {wait:.2?} under [{faults}]"));
                }
                self.end_period();
                self.is_in_outage = false;
                self.report.waits.push(wait);
                self.report.windows_with_faults += usize::from(!self.faults.is_empty());
            }
            Verdict::NoMajority => self.report.windows_without_majority += 1,
            Verdict::Stuck => {}
        }
        verdict
    }

    fn impose(&mut self) {
        self.end_period();
        let mut all = Conditions::healthy(self.plan.nodes);
        self.faults.iter().for_each(|fault| all.overlay(&fault.conditions));
        let down = all.nodes.iter().filter(|node| node.life >= Life::Terminated).count();
        self.is_in_outage |= 2 * down > self.plan.nodes;
        let is_behind = all.nodes.iter().any(|node| node.wall_offset_s < 0);
        self.shared.may_lag.fetch_or(self.is_in_outage && is_behind, Relaxed);
        self.shared.is_idle.store(all.is_idle, Relaxed);
        if let Some(appends) = self.appends {
            appends.set_pause((!all.is_idle).then_some(self.plan.pause));
        }
        self.machines.impose(all, &mut self.random);
    }

    fn begin_fault(&mut self) {
        let is_possible = |kind: &&Kind| {
            self.machines.allows.contains(&kind.needs)
                && self.faults.iter().all(|fault| fault.name != kind.name)
        };
        let kinds: Vec<&Kind> = KINDS.iter().filter(is_possible).collect();
        let (kind, count) = (kinds[self.random.index(kinds.len())], self.plan.nodes);
        let (any, leader) = (self.random.index(count), self.some_leader());
        let node = leader.filter(|_| self.random.below(2) == 0).unwrap_or(any);
        let mut conditions = Conditions::healthy(count);
        (kind.inflict)(&mut conditions, &mut Target { node, count, random: &mut self.random });
        let longest_ms = FAULT_MAX.min(self.plan.time / 5).as_millis() as u64;
        let is_long = self.random.below(4) == 0 || conditions.is_idle;
        let time_ms =
            self.random.between(0, if is_long { longest_ms } else { longest_ms.min(4_000) });
        let details = format!("[{}] for {time_ms} ms", conditions.describe(&self.machines.ids));
        self.count(kind.name, &details);
        let until = Instant::now() + Duration::from_millis(time_ms);
        self.faults.push(Fault { name: kind.name, conditions, until });
        self.impose();
    }

    fn end_faults(&mut self, ends: impl Fn(&Fault) -> bool) {
        let ended: Vec<_> =
            self.faults.extract_if(.., |fault| ends(fault)).map(|it| it.name).collect();
        if !ended.is_empty() {
            self.shared.timeline.note(&format!("ended: {}", ended.join(", ")));
            self.impose();
        }
    }

    /// The node that some group is believed to be led by.
    fn some_leader(&mut self) -> Option<usize> {
        let views = Views::gather(self.machines);
        let group = views.groups().get(self.random.index(views.groups().len().max(1)))?;
        self.machines.ids.iter().position(|id| *id == group.leader)
    }

    /// Begins to split, merge or move a group or its leadership, and does not wait for the end.
    fn regroup(&mut self) {
        let (views, working) = (Views::gather(self.machines), self.machines.working());
        let groups = views.groups();
        let group = groups.get(self.random.index(groups.len().max(1)));
        let Some(group) = group.filter(|group| !group.voters.is_empty()) else { return };
        let (id, from) = (group.id, group.voters[self.random.index(group.voters.len())]);
        let [at, to] = [(); 2].map(|()| working[self.random.index(working.len())]);
        let to = self.machines.ids[to];
        let may_split = self.plan.groups > 1 && groups.len() < self.plan.groups + SPLITS_MAX;
        let (name, line) = if may_split && self.random.below(8) == 0 {
            ("group split", format!("RAFT.GROUP SPLIT {id}"))
        } else if let Some(next) = groups.iter().find(|next| next.slots.0 == group.slots.1 + 1)
            && groups.len() > 2
            && self.random.below(8) == 0
        {
            ("groups merged", format!("RAFT.GROUP MERGE {id} {}", next.id))
        } else if group.voters.contains(&to) {
            ("leadership moved", format!("RAFT.GROUP TRANSFER {id} {to}"))
        } else {
            ("replica moved", format!("RAFT.GROUP MOVE {id} FROM {from} TO {to}"))
        };
        self.count(name, &format!("{line} at node {}", self.machines.ids[at]));
        let wait = Duration::from_millis(self.random.between(5, 100));
        let _ = ask(&self.machines.cluster.nodes[at], &line, wait);
    }

    /// Waits for a state of a cluster without faults.
    ///
    /// # Panics
    /// If it does not come: the run cannot go on.
    fn require(&mut self, what: &str, mut check: impl FnMut(&mut Self) -> bool) {
        let has_come = is_true_within(REPAIR_LIMIT, || {
            self.machines.watch(&self.shared.timeline);
            let has_come = check(self);
            if !has_come {
                self.random.sleep_ms(50, 200);
            }
            has_come
        });
        if !has_come {
            note_states(self.machines, &self.shared.timeline);
        }
        assert!(has_come, "no fault for {REPAIR_LIMIT:?}, but it is not true that {what}");
    }

    fn require_all_loaded(&mut self) {
        self.require("all nodes have loaded", |it| it.machines.working().len() == it.plan.nodes);
    }

    /// Ends all faults, and waits until all nodes are whole and all groups serve.
    fn recover(&mut self) {
        self.end_faults(|_| true);
        self.require_all_loaded();
        self.require("the rolled-back node is repaired", |it| {
            it.note_repair();
            it.forgetful.is_none()
        });
        self.require("all groups serve", |it| matches!(it.judge(), Verdict::Served(_)));
    }

    /// What a node has applied in the groups in which it votes; `None` if it does not say.
    fn applied(&self, at: usize) -> Option<Indexes> {
        let list = ask(&self.machines.cluster.nodes[at], "RAFT.GROUP LIST", TIME_LIMIT)?;
        let groups = (!list.is_any_error()).then(|| list.elements())?.iter();
        let own = groups.filter(|group| {
            field(group, "voters").elements().iter().any(|id| id.int() == self.machines.ids[at])
        });
        let index = |group| field(group, "applied_index").text().parse().unwrap_or(0);
        Some(own.map(|group| (field(group, "id").int(), index(group))).collect())
    }

    fn has_applied(&self, at: usize, wanted: &Indexes) -> bool {
        self.applied(at).is_some_and(|applied| {
            applied
                .iter()
                .all(|(group, index)| wanted.get(group).is_none_or(|wanted| index >= wanted))
        })
    }

    fn note_repair(&mut self) {
        let Some(Forgetful { node, lost }) = &self.forgetful else { return };
        if self.machines.working().contains(node)
            && self.has_applied(*node, lost)
            && self.machines.cluster.nodes[*node].info("raft_caught_up").as_deref() == Some("yes")
        {
            self.shared.timeline.note(&format!("node {} is repaired", self.machines.ids[*node]));
            self.forgetful = None;
        }
    }

    /// Starts a node with an older copy of its directory, once the others have all that it had.
    /// Further faults may come during its repair, but no further loss of data.
    fn roll_back(&mut self) {
        let node = self.random.index(self.plan.nodes);
        if !self.machines.status[node].has_copy {
            return;
        }
        self.recover();
        let mut conditions = Conditions::healthy(self.plan.nodes);
        conditions.nodes[node].life = Life::Killed;
        self.count("directory rolled back", &format!("node {}", self.machines.ids[node]));
        self.machines.impose(conditions, &mut self.random);
        // These writes come after every entry that the node has acknowledged.
        if matches!(self.judge(), Verdict::Served(_)) {
            let others = self.machines.working();
            let mut lost = Indexes::new();
            for (group, index) in others.iter().filter_map(|at| self.applied(*at)).flatten() {
                lost.entry(group).and_modify(|most| *most = index.max(*most)).or_insert(index);
            }
            self.require("the other nodes have caught up", |it| {
                others.iter().all(|at| it.has_applied(*at, &lost))
            });
            self.shared.forget_time(node);
            self.machines.cluster.nodes[node].roll_back();
            self.machines.status[node].has_copy = false;
            self.forgetful = Some(Forgetful { node, lost });
        }
        self.impose();
    }

    /// Removes a node, and lets it join again with an empty disk. A fault meets each of the two.
    fn replace(&mut self) {
        self.recover();
        let count = self.plan.nodes;
        let node = self.random.index(count);
        let other = (node + 1 + self.random.index(count - 1)) % count;
        let id = self.machines.ids[node];
        self.count("node removed and joined", &format!("node {id} on host {}", node + 1));
        self.insist(other, &format!("RAFT.NODE REMOVE {id}"), &format!("there is no node {id}"));
        self.machines.cluster.nodes[node].wipe();
        self.shared.ignore_time(node);
        self.machines.restart(node);
        self.require_all_loaded();
        let join = format!("RAFT.CLUSTER JOIN {}", self.machines.cluster.nodes[other].addr());
        self.insist(node, &join, "belongs to a cluster already");
        self.shared.forget_time(node);
        self.machines.ids[node] = self.machines.cluster.nodes[node].id();
        self.machines.status[node].has_copy = false;
        self.shared.timeline.note(&format!(
            "host {} is node {}",
            node + 1,
            self.machines.ids[node]
        ));
        let _ = ask(&self.machines.cluster.nodes[other], "RAFT.CLUSTER REBALANCE", TIME_LIMIT);
    }

    /// Gives an operator's command, disturbs it, and repeats it until it answers OK or `if_done`.
    fn insist(&mut self, at: usize, line: &str, if_done: &str) {
        let wait = Duration::from_millis(self.random.between(0, 150));
        let _ = ask(&self.machines.cluster.nodes[at], line, wait);
        let victim = self.random.index(self.plan.nodes);
        let mut conditions = Conditions::healthy(self.plan.nodes);
        match self.machines.allows.contains(&Needs::Links) && self.random.below(2) == 0 {
            true => conditions.isolate(victim),
            false => conditions.nodes[victim].life = Life::Killed,
        }
        self.shared
            .timeline
            .note(&format!("{line} under [{}]", conditions.describe(&self.machines.ids)));
        self.machines.impose(conditions, &mut self.random);
        self.random.sleep_ms(0, 2_000);
        self.impose();
        self.require_all_loaded();
        self.require(&format!("{line} succeeds"), |it| {
            let reply = ask(&it.machines.cluster.nodes[at], line, REPAIR_LIMIT);
            let text = reply.map(|reply| reply.text()).unwrap_or_default();
            it.shared.timeline.note(&format!("{line}: {text}"));
            text.starts_with("OK") || text.contains(if_done)
        });
    }
}
