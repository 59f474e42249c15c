//! What stands in for the server around a simulated node's groups.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use holdfast_blocking::Pause;
use holdfast_commands::table;
use holdfast_config::Config;
use holdfast_engine::effects::{Effects, EventClass, Notice};
use holdfast_engine::engine::Engine;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::types::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::LocalGroup;
use crate::host::{Environment, Runner};
use crate::multi::placement::{BuildReplica, ReplicaFactory};
use crate::testing::StubHost;

/// The state of each group at each index, as its first replica there had it: its slots, a digest of its
/// data, and the numbers of its open transactions.
pub(super) type States = Mutex<BTreeMap<(GroupId, u64), (SlotRange, u64, (usize, usize))>>;

thread_local! {
    /// How many messages the replicas have delivered.
    pub(super) static MESSAGES: Cell<usize> = const { Cell::new(0) };
    /// Further arguments of all nodes, for the tests of the autopilot and of backups.
    pub(super) static ARGUMENTS: RefCell<String> = const { RefCell::new(String::new()) };
    /// The user of each waiter of another member that a leader has tried, and when.
    pub(super) static ATTEMPTS: RefCell<Vec<(Vec<u8>, Instant)>> = const { RefCell::new(Vec::new()) };
    /// How often any node has run commands.
    pub(super) static RUNS: Cell<usize> = const { Cell::new(0) };
    /// How many clients each node believes to be connected. Simulated clients have no connections, and work either way.
    static CLIENTS: watch::Sender<usize> = watch::Sender::new(1);
    /// The nodes whose data a test has changed behind the log.
    pub(super) static ALTERED: RefCell<Vec<NodeId>> = const { RefCell::new(Vec::new()) };
}

/// Sets how many clients each node believes to be connected.
pub(super) fn set_clients(count: usize) {
    CLIENTS.with(|clients| clients.send_replace(count));
}

/// One life of a node.
pub(super) struct Process {
    /// When the simulation began, and the node's wall time then.
    pub(super) began: (Instant, Arc<AtomicI64>),
    /// How much faster than real time its monotonic clock runs, in parts per million.
    pub(super) drift_ppm: i64,
    pub(super) states: Arc<States>,
    pub(super) pause: Arc<Pause>,
}

impl Process {
    /// The environment of a replica with an empty engine, and what gives its host that replica.
    pub(super) fn environment(
        self: &Arc<Self>,
    ) -> (Arc<Environment>, impl FnOnce(&Arc<LocalGroup>) + use<>) {
        // The simulated clients have no connections, and handle the errors of an outage.
        let arguments = ARGUMENTS.with_borrow(|more| {
            format!("server --raft yes --raft-compare-interval 2 --raft-outage error {more}")
        });
        let holdfast_config::Request::Serve(config) =
            Config::from_args(arguments.split_whitespace()).expect("valid arguments")
        else {
            panic!("{arguments} start no server")
        };
        let around = Arc::new(Around { process: Arc::clone(self), raft: OnceLock::new() });
        let env = Environment {
            engine: Arc::new(Engine::new(table(), 1, 1)),
            waiters: Arc::default(),
            pause: Arc::clone(&self.pause),
            clients: CLIENTS.with(watch::Sender::subscribe),
            settings: (&*config).into(),
            counter: None,
            host: Arc::clone(&around) as _,
        };
        (Arc::new(env), move |raft| _ = around.raft.set(Arc::downgrade(raft)))
    }
}

impl ReplicaFactory for Arc<Process> {
    fn create(&self, build: BuildReplica<'_>) -> Arc<LocalGroup> {
        let (env, attach) = self.environment();
        let raft = build(Arc::default(), env);
        attach(&raft);
        raft
    }
}

/// The host of one replica.
struct Around {
    process: Arc<Process>,

    raft: OnceLock<Weak<LocalGroup>>,
}

impl StubHost for Around {
    /// Called after each entry: compares the replicas.
    fn deliver(&self, effects: &mut Effects) {
        // Removed values come alone in the middle of an entry, where replicas cannot be compared.
        if effects.notices.is_empty() && !effects.garbage.is_empty() {
            return effects.garbage.clear();
        }
        let messages = effects.notices.iter().filter(|of| matches!(of, Notice::Message(_)));
        MESSAGES.set(MESSAGES.get() + messages.count());
        let raft = self.raft.get().and_then(Weak::upgrade);
        let notices = std::mem::replace(effects, Effects::new(EventClass::NONE)).notices;
        if let Some(raft) = &raft {
            let mut ready = Vec::new();
            notices.iter().for_each(|notice| raft.env().waiters.add_ready_keys(notice, &mut ready));
            raft.leader.wake(ready);
        }
        let Some(raft) = raft.filter(|raft| raft.slots() != SlotRange::NONE) else { return };
        let is_ahead = raft
            .applied()
            .access
            .tenure()
            .is_some_and(|of| of.appended() > raft.applied().records());
        if is_ahead
            || ALTERED.with_borrow(|ids| ids.contains(&holdfast_raft::sim::executor::current()))
        {
            return;
        }
        let digest = raft.engine().keyspace().digest(raft.applied().now());
        let state = (raft.slots(), digest, raft.open_transactions());
        let at = (raft.group(), raft.applied().next_index());
        let first = *self.process.states.lock().expect("the states").entry(at).or_insert(state);
        assert_eq!(first, state, "the replicas of group {} differ before index {}", at.0, at.1);
    }

    fn note_runner(&self, runner: Runner<'_>) {
        RUNS.set(RUNS.get() + 1);
        if let Runner::Waiter(user) = runner {
            ATTEMPTS.with_borrow_mut(|attempts| attempts.push((user.to_vec(), Instant::now())));
        }
    }

    fn monotonic_us(&self) -> u64 {
        let real_us = self.process.began.0.elapsed().as_micros() as i64;
        (real_us + real_us * self.process.drift_ppm / 1_000_000) as u64
    }

    fn wall_ms(&self) -> i64 {
        self.process.began.1.load(Relaxed) + self.process.began.0.elapsed().as_millis() as i64
    }
}
