//! A day without faults: does what an operator plans, by the procedures of the manual, and counts the elections.
//!
//! Each round has every operation once, in an order that the seed decides. The first round is never cut short.

use std::time::Duration;

use holdfast_tests::random::Random;

use super::causes::Cause;
use super::deployment::{Admin, Deployment};
use super::stage::{RECOVERY_LIMIT, Stage};
use super::{Counts, Mode, NODES, Options};
use crate::cluster::Plan;
use crate::conditions::Life;

const TRANSFERS: usize = 8;
/// The clients rush for this long after a transfer, and then rest for as long.
const TRANSFER_PAUSE: Duration = Duration::from_millis(300);
/// Between two operations, so that the excuses of a stop have ended before the next one begins.
const PAUSE: Duration = Duration::from_secs(3);
/// Each question costs a process and a TLS handshake.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
enum Operation {
    Transfers,
    RollingRestart,
    ChangeOfMembers,
    Snapshots,
    Backup,
    Crowd,
    PreferredZone,
}

fn operations(options: &Options) -> Vec<Operation> {
    let mut all = vec![Operation::RollingRestart, Operation::Snapshots, Operation::Backup];
    if options.mode == Mode::Calm {
        all.extend([Operation::Transfers, Operation::ChangeOfMembers]);
    }
    if options.has_crowds {
        all.push(Operation::Crowd);
    }
    if options.prefers_zone {
        all.push(Operation::PreferredZone);
    }
    all
}

struct Operator<'a, 'b> {
    stage: &'a mut Stage<'b>,
    mode: Mode,
    random: Random,
    /// The term that the planned changes of leader account for.
    planned_term: u64,
    /// How many hand-overs to the preferred zone are among those.
    preferred_moves: usize,
    /// How many crowds have come.
    crowds: usize,
    counts: Counts,
}

/// Runs for the time of the plan, and leaves the three members running.
pub(super) fn run(plan: &Plan, options: &Options, stage: &mut Stage<'_>) -> Counts {
    let timeline = stage.timeline();
    let end = timeline.elapsed() + plan.time;
    let mut operator = Operator {
        planned_term: stage.deployment().term(),
        stage,
        mode: options.mode,
        random: Random::new(plan.seed),
        preferred_moves: 0,
        crowds: 0,
        counts: Counts::default(),
    };
    let mut round = operations(options);
    let mut is_first_round = true;
    while is_first_round || timeline.elapsed() < end {
        let operation = round.swap_remove(operator.random.index(round.len()));
        timeline.note(&format!("{operation:?}"));
        operator.execute(operation);
        operator.wait(PAUSE);
        operator.check_term(operation);
        if round.is_empty() {
            round = operations(options);
            is_first_round = false;
        }
    }
    operator.counts
}

impl Operator<'_, '_> {
    fn execute(&mut self, operation: Operation) {
        match operation {
            Operation::Transfers => (0..TRANSFERS).for_each(|_| self.transfer()),
            Operation::RollingRestart => self.restart_all(),
            Operation::ChangeOfMembers => self.change_members(),
            Operation::Snapshots => self.take_snapshots(),
            Operation::Backup => self.back_up(),
            Operation::Crowd => self.send_crowd(),
            Operation::PreferredZone => self.prefer_zone(),
        }
    }

    /// Each change of leader takes one term. Redis has none.
    fn check_term(&mut self, after: Operation) {
        let term = self.deployment().term();
        let moves = self.stage.moves_to_preferred_zone();
        self.planned_term += (moves - std::mem::replace(&mut self.preferred_moves, moves)) as u64;
        if term > self.planned_term {
            self.counts.add("VIOLATION: unplanned election", 1);
            let planned = self.planned_term;
            let text =
                format!("unplanned election: term {term} instead of {planned} after {after:?}");
            self.stage.timeline().fail(&text);
        }
        self.planned_term = self.planned_term.max(term);
    }

    fn transfer(&mut self) {
        let leader = self.leader();
        let successor = (leader + 1 + self.random.index(NODES - 1)) % NODES;
        let id = self.admin(successor).number("raft_node_id").expect("the successor's id");
        self.stage.rush();
        self.order(&self.admin(leader), &format!("RAFT.TRANSFER_LEADER {id}"));
        self.planned_term += 1;
        self.wait(TRANSFER_PAUSE);
        self.stage.end_rush();
        self.wait(TRANSFER_PAUSE);
        self.note("transfer of leadership", successor);
    }

    /// The preference stays in force during the next operations.
    fn prefer_zone(&mut self) {
        let node = (self.leader() + 1 + self.random.index(NODES - 1)) % NODES;
        self.order(&self.admin(node), &format!("CONFIG SET raft-preferred-zone z{}", node + 1));
        self.wait_for("the preferred zone leads", |deployment| deployment.leader() == Some(node));
        self.note("preferred zone", node);
    }

    fn restart_all(&mut self) {
        let count = self.deployment().node_count();
        let first = self.random.index(count);
        for node in (0..count).map(|nth| (first + nth) % count) {
            self.stop(node);
            self.start(node);
            self.note("restart", node);
        }
    }

    /// Adds a fourth member. It votes while one of the three is removed and joins again, and is then removed.
    fn change_members(&mut self) {
        let guest = self.stage.deployment_mut().start_guest();
        self.wait_for("the fourth member has joined", |_| guest.is_serving());
        self.wait_for_members(NODES + 1);
        self.note("member added", NODES);

        let node = self.random.index(NODES);
        let id = self.admin(node).number("raft_node_id").expect("the member's id");
        self.stop(node);
        self.remove(id, (node + 1) % NODES);
        self.note("member removed", node);
        self.deployment().wipe(node);
        self.start(node);
        self.wait_for_members(NODES + 1);
        self.note("member added", node);

        let id = guest.number("raft_node_id").expect("the fourth member's id");
        self.stage.deployment_mut().stop_guest();
        self.remove(id, node);
        self.note("member removed", NODES);
    }

    fn remove(&mut self, id: u64, asked: usize) {
        self.order(&self.admin(asked), &format!("RAFT.NODE REMOVE {id}"));
        self.wait_for_members(NODES);
    }

    fn wait_for_members(&mut self, count: usize) {
        self.wait_for(&format!("there are {count} members, of which {NODES} vote"), |deployment| {
            let info =
                deployment.leader().and_then(|node| deployment.admin(node).ask("INFO raft").ok());
            info.is_some_and(|info| {
                info.matches("voter=").count() == count
                    && info.matches("voter=yes").count() == NODES
            })
        });
    }

    fn take_snapshots(&mut self) {
        for node in 0..self.deployment().node_count() {
            let admin = self.admin(node);
            let applied = admin.number("raft_applied_index");
            self.order(&admin, "BGREWRITEAOF");
            self.wait_for("the snapshot is written", |_| match applied {
                Some(_) => admin.number("raft_snapshot_index") >= applied,
                None => admin.number("aof_rewrite_in_progress") == Some(0),
            });
            self.note("snapshot", node);
        }
    }

    fn back_up(&mut self) {
        let node = self.random.index(self.deployment().node_count());
        let admin = self.admin(node);
        self.order(&admin, "BGSAVE");
        self.wait_for("the file is saved", |_| admin.number("rdb_bgsave_in_progress") == Some(0));
        self.order(&admin, &format!("--rdb {}", self.deployment().file("backup.rdb").display()));
        if self.mode == Mode::Calm {
            self.wait_for("the continuous backup can be restored", Deployment::has_backup);
        }
        self.note("backup", node);
    }

    /// The first crowd comes through the proxy, and so to the leader. Every second one comes directly to any node.
    fn send_crowd(&mut self) {
        let route = match self.crowds % 2 {
            0 => "proxy".to_owned(),
            _ => (1 + self.random.index(NODES)).to_string(),
        };
        self.crowds += 1;
        self.stage.timeline().note(&format!("    crowd@{route}"));
        self.stage.run_crowd(&route);
        self.counts.add("operation: crowd", 1);
    }

    fn stop(&mut self, node: usize) {
        let mut conditions = self.deployment().without_faults();
        conditions.nodes[node].life = Life::Terminated;
        self.stage.rush();
        self.stage.impose(conditions, &[Cause::planned_stop(node)], &mut self.random.fork());
        self.stage.wait_ended(node);
        // A leader that ends without handing over causes an election that nobody has planned.
        self.planned_term +=
            u64::from(self.deployment().log(node).contains("handed leadership over"));
    }

    fn start(&mut self, node: usize) {
        self.stage.impose(self.deployment().without_faults(), &[], &mut self.random.fork());
        let admin = self.admin(node);
        self.wait_for("the node has caught up", |_| admin.is_serving());
    }

    fn deployment(&self) -> &Deployment {
        self.stage.deployment()
    }

    fn admin(&self, node: usize) -> Admin {
        self.deployment().admin(node)
    }

    fn leader(&mut self) -> usize {
        let mut leader = None;
        self.wait_for("a node leads", |deployment| {
            leader = deployment.leader();
            leader.is_some()
        });
        leader.expect("a leader")
    }

    /// The operator is a client too, so the run fails if the command does.
    fn order(&self, admin: &Admin, line: &str) {
        if let Err(error) = admin.ask(line) {
            self.stage.timeline().fail(&format!("{line} has failed: {error}"));
        }
    }

    fn note(&mut self, what: &str, node: usize) {
        self.stage.timeline().note(&format!("    {what}: node {}", node + 1));
        self.counts.add(&format!("operation: {what}"), 1);
    }

    fn wait(&mut self, time: Duration) {
        self.stage.watch_until(self.stage.timeline().elapsed() + time, |_| false);
    }

    /// Panics if that state does not come: the run cannot go on.
    fn wait_for(&mut self, what: &str, mut has_come: impl FnMut(&Deployment) -> bool) {
        let timeline = self.stage.timeline();
        let deadline = timeline.elapsed() + RECOVERY_LIMIT;
        while !has_come(self.deployment()) {
            assert!(timeline.elapsed() < deadline, "waited {RECOVERY_LIMIT:?} until {what}");
            self.wait(POLL_INTERVAL);
        }
    }
}
