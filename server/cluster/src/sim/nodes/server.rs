//! What stands in for the server around a simulated node's groups.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_commands::table;
use holdfast_engine::command::Args;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Audience, Effects, EventClass, Notice, Wait};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::host::{Alone, CallEnd};
use holdfast_engine::keyspace::Lookups;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{DbIndex, UnixMillis};
use holdfast_engine::{CommandError, CommandResult};
use holdfast_raft::types::{GroupId, NodeId};
use tokio::time::Instant;

use crate::entry::batch::{Decoder, Items, Seen};
use crate::groups::{Cluster, Machine};
use crate::remote::turns::Turns;
use crate::remote::{Park, Request, Response};
use crate::state::applied::Applied;
use crate::state::operations::Autopilot;
use crate::tests::no_clients;
use crate::{Outcome, RaftNode, Refusal, Surroundings};

/// The state of each group at each index, as its first replica there had it: its slots, a digest of its
/// data, and the numbers of its open transactions.
pub(super) type States = Mutex<BTreeMap<(GroupId, u64), (SlotRange, u64, (usize, usize))>>;

thread_local! {
    /// How many messages the replicas have delivered.
    pub(super) static MESSAGES: Cell<usize> = const { Cell::new(0) };
    /// The settings of all nodes, for the tests of the autopilot and of backups.
    pub(super) static AUTOPILOT: Cell<Option<Autopilot>> = const { Cell::new(None) };
    pub(super) static BACKUP_HOLD: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The nodes whose data a test has changed behind the log.
    pub(super) static ALTERED: RefCell<Vec<NodeId>> = const { RefCell::new(Vec::new()) };
}

/// One life of a node.
pub(super) struct Process {
    /// When the simulation began, and the node's wall time then.
    pub(super) began: (Instant, Arc<AtomicI64>),
    /// How much faster than real time its monotonic clock runs, in parts per million.
    pub(super) drift_ppm: i64,
    pub(super) states: Arc<States>,
    pub(super) groups: OnceLock<Weak<Cluster>>,
}

impl Machine for Arc<Process> {
    fn surroundings(&self, _: Arc<Applied>) -> Arc<dyn Surroundings> {
        let engine = Engine::new(table(), 1, 1);
        Arc::new(Around { process: Self::clone(self), engine, raft: OnceLock::new() })
    }

    fn attach(&self, raft: &Arc<RaftNode>) {
        let around: &dyn Any = raft.surroundings();
        let _ = around.downcast_ref::<Around>().expect("ours").raft.set(Arc::downgrade(raft));
    }

    fn started(&self, _: &Arc<RaftNode>) {}

    fn read(&self, raft: &RaftNode, decoder: &Decoder<'_>, now: UnixMillis) -> (Outcome, Lookups) {
        let (row, effects) = (table().row_of(&decoder.args), &mut Effects::new(EventClass::NONE));
        let (engine, context) = (raft.surroundings().engine(), Context::in_db(decoder.db, now));
        let read = engine.run(row.expect("a command"), &decoder.args, context, &Alone, effects);
        (read.reply.into(), read.lookups)
    }

    fn wait_of_reader(&self, args: Args<'_>, now: UnixMillis) -> Option<Wait> {
        holdfast_commands::wait_of_reader(args, now)
    }

    fn blocks(&self, _: &Command, _: Args<'_>) -> bool {
        false
    }

    fn is_full(&self) -> bool {
        false
    }

    fn replicas(&self) -> usize {
        3
    }
}

/// The host of one replica.
struct Around {
    process: Arc<Process>,
    engine: Engine,
    raft: OnceLock<Weak<RaftNode>>,
}

impl Around {
    async fn answer(&self, request: Request) -> Result<Response, Refusal> {
        let raft = self.raft.get().and_then(Weak::upgrade).ok_or(Refusal::NotLeader)?;
        let groups = self.process.groups.get().and_then(Weak::upgrade).ok_or(Refusal::NotLeader)?;
        match request {
            Request::Groups(bytes) => Ok(groups.serve(&raft, &bytes).await),
            Request::Submit(ticket, bytes) if raft.leads_in(ticket.term) => {
                let items = Items::from_member(&bytes, |_, _| Ok(Seen::default()));
                let outcomes =
                    raft.submit(&items.expect("proposals").0.with_ticket(ticket)).await?;
                Ok(Response::Done(raft.applied().next_index(), outcomes))
            }
            _ => Err(Refusal::NotLeader),
        }
    }
}

impl Surroundings for Around {
    no_clients!();

    fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Called after each entry: compares the replicas.
    fn deliver(&self, effects: &mut Effects) {
        let messages = effects.notices.iter().filter(|of| matches!(of, Notice::Message(_)));
        MESSAGES.set(MESSAGES.get() + messages.count());
        *effects = Effects::new(EventClass::NONE);
        let raft = self.raft.get().and_then(Weak::upgrade);
        let Some(raft) = raft.filter(|raft| raft.slots() != SlotRange::NONE) else { return };
        let is_ahead =
            raft.applied().gate.tenure().is_some_and(|of| of.appended() > raft.applied().records());
        if is_ahead
            || ALTERED.with_borrow(|ids| ids.contains(&holdfast_raft::sim::executor::current()))
        {
            return;
        }
        let digest = self.engine.keyspace().digest(raft.applied().now());
        let state = (raft.slots(), digest, raft.open_transactions());
        let at = (raft.group(), raft.applied().next_index());
        let first = *self.process.states.lock().expect("the states").entry(at).or_insert(state);
        assert_eq!(first, state, "the replicas of group {} differ before index {}", at.0, at.1);
    }

    fn monotonic_us(&self) -> u64 {
        let real_us = self.process.began.0.elapsed().as_micros() as i64;
        (real_us + real_us * self.process.drift_ppm / 1_000_000) as u64
    }

    fn wall_ms(&self) -> i64 {
        self.process.began.1.load(Relaxed) + self.process.began.0.elapsed().as_millis() as i64
    }

    fn autopilot(&self) -> Option<Autopilot> {
        AUTOPILOT.get()
    }

    fn backup_hold(&self) -> Duration {
        BACKUP_HOLD.get()
    }

    fn instruction_limit(&self) -> u64 {
        0
    }

    fn serve(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        Box::pin(async move { self.answer(request).await.unwrap_or_else(Response::Refused) })
    }
}
