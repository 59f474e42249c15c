//! Decides which groups must serve under the faults in force, and checks that they do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_tests::groups::Group;
use holdfast_tests::progress::{key_in, key_with_slot, time_to_serve_through};
use holdfast_tests::wait::TIME_LIMIT;

use super::merges::stalled_slots;
use crate::machines::{Machines, ask};
use crate::timeline::Timeline;

/// The groups as each working node knows them.
pub(super) struct Views(BTreeMap<usize, Vec<Group>>);

impl Views {
    pub(super) fn gather(machines: &Machines) -> Self {
        let view = |at: usize| {
            let list = ask(&machines.cluster.nodes[at], "RAFT.GROUP LIST", TIME_LIMIT)?;
            (!list.is_any_error()).then(|| (at, list.elements().iter().map(Group::of).collect()))
        };
        Self(machines.working().into_iter().filter_map(view).collect())
    }

    /// The groups of a node that knows of the most splits.
    pub(super) fn groups(&self) -> &[Group] {
        self.0.values().max_by_key(|groups| groups.len()).map_or(&[], Vec::as_slice)
    }

    /// The nodes through which a group must serve. While a replica moves, nodes disagree about the
    /// voters. Then it must serve only if it would have to with each of their opinions.
    fn hubs(&self, group: &Group, machines: &Machines, forgetful: Option<usize>) -> Vec<usize> {
        let overlaps =
            |other: &&Group| other.slots.0 <= group.slots.1 && group.slots.0 <= other.slots.1;
        // A learner may be a voter by an entry that is not committed, and that no view shows yet.
        let opinions = self.0.values().flatten().filter(overlaps).flat_map(|group| {
            [group.voters.clone(), [&group.voters[..], &group.learners[..]].concat()]
        });
        let mut all = BTreeSet::new();
        for voters in opinions.collect::<BTreeSet<_>>() {
            let mut able = machines.working();
            able.retain(|at| voters.contains(&machines.ids[*at]) && Some(*at) != forgetful);
            let hubs = machines.conditions.hubs(&able, voters.len());
            if hubs.is_empty() {
                return Vec::new();
            }
            all.extend(hubs);
        }
        all.into_iter().collect()
    }
}

/// The outcome of [`judge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// No group had to serve.
    NoMajority,
    /// All that had to have served, the last one after this time.
    Served(Duration),
    /// One has not, and the timeline has the failure.
    Stuck,
}

/// Waits until each group with a connected majority has served a write and a read through a node of
/// that majority. The faults stay as they are meanwhile. A `forgetful` node has lost data and may not
/// vote.
pub(super) fn judge(
    machines: &mut Machines,
    forgetful: Option<usize>,
    base_grace: Duration,
    timeline: &Timeline,
) -> Verdict {
    let (views, grace) = (Views::gather(machines), machines.conditions.grace(base_grace));
    let mut due = Vec::new();
    let mut targets = Vec::new();
    for group in views.groups() {
        let hubs = views.hubs(group, machines, forgetful);
        if !hubs.is_empty() {
            let addrs = hubs.iter().map(|at| machines.cluster.nodes[*at].addr()).collect();
            targets.push((key_in(group, "progress"), addrs));
            due.push(group);
        }
    }
    let outcomes = time_to_serve_through(&targets, grace);
    let longest = outcomes.iter().flatten().max().copied();
    if outcomes.iter().all(Result::is_ok) {
        return longest.map_or(Verdict::NoMajority, Verdict::Served);
    }
    // A move that was under way may have given a group other voters.
    machines.watch(timeline);
    let views = Views::gather(machines);
    let has_majority = |group: &Group| !views.hubs(group, machines, forgetful).is_empty();
    let stalled: Vec<_> =
        views.0.values().flat_map(|groups| stalled_slots(groups, has_majority)).collect();
    let failed = due.into_iter().zip(targets).zip(outcomes);
    let stuck = failed.filter_map(|((group, (key, addrs)), outcome)| {
        let (mut why, hubs) = (outcome.err()?, views.hubs(group, machines, forgetful));
        let must_serve = |slot| group.owns(slot) && !stalled.iter().any(|it| it.contains(&slot));
        let due_key = key_with_slot("progress", must_serve);
        if due_key.as_ref() != Some(&key) {
            timeline.note(&format!("{key} waits for a merge that has locked {stalled:?}"));
            why = time_to_serve_through(&[(due_key?, addrs)], grace).pop()?.err()?;
        }
        let hubs: Vec<i64> = hubs.into_iter().map(|at| machines.ids[at]).collect();
        let (id, voters) = (group.id, &group.voters);
        (!hubs.is_empty()).then(|| format!("group {id} of {voters:?} through {hubs:?}: {why}"))
    });
    let stuck = stuck.collect::<Vec<_>>().join("; ");
    if stuck.is_empty() {
        return longest.map_or(Verdict::NoMajority, Verdict::Served);
    }
    let faults = machines.conditions.describe(&machines.ids);
    timeline.fail(&format!("no progress under [{faults}]: {stuck}"));
    note_states(machines, timeline);
    Verdict::Stuck
}

/// Adds what each node says about itself to the timeline.
pub(super) fn note_states(machines: &Machines, timeline: &Timeline) {
    for (node, id) in machines.cluster.nodes.iter().zip(&machines.ids) {
        let info = ask(node, "INFO raft", Duration::from_secs(1));
        let info = info.map_or_else(|| "no answer".to_owned(), |info| info.text());
        timeline
            .note(&format!("    node {id}: {}", info.replace("\r\n", " ").replace("raft_", "")));
    }
}
