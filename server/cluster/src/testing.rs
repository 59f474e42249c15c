//! The one stub of the server that all tests of this package share.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use holdfast_engine::CommandError;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::Command;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{Candidate, Lookups};
use holdfast_engine::time::ClockMillis;
use holdfast_raft::types::NodeId;

use crate::entry::batch::Sender;
use crate::entry::batch::decode::Decoder;
use crate::entry::outcome::{Outcome, Refusal};
use crate::host::{Changes, EvictionGoal, Host, Memory, Missed, Runner, TrackedClient, UserChange};
use crate::protocol::held_lock::HeldLock;
use crate::protocol::message::{Listeners, Publication, Response};
use crate::protocol::requests::Subscriptions;

/// A [`Host`] without clients, whose clocks stand still. A test overrides what it observes or controls.
pub(crate) trait StubHost: Send + Sync {
    fn monotonic_us(&self) -> u64 {
        0
    }

    fn wall_ms(&self) -> i64 {
        1
    }

    fn memory(&self) -> Memory {
        Memory::Available
    }

    /// Called before each command.
    fn note_runner(&self, _: Runner<'_>) {}

    fn deliver(&self, effects: &mut Effects) {
        *effects = Effects::new(EventClass::NONE);
    }
}

impl<T: StubHost> Host for T {
    fn monotonic_us(&self) -> u64 {
        StubHost::monotonic_us(self)
    }

    fn wall_ms(&self) -> i64 {
        StubHost::wall_ms(self)
    }

    fn memory(&self) -> Memory {
        StubHost::memory(self)
    }

    fn deliver(&self, effects: &mut Effects) {
        StubHost::deliver(self, effects);
    }

    fn with_host(
        &self,
        runner: Runner<'_>,
        work: &mut dyn FnMut(&dyn holdfast_engine::host::Host),
    ) {
        self.note_runner(runner);
        work(&Alone);
    }

    fn read(
        &self,
        engine: &Engine,
        row: &'static Command,
        decoder: &Decoder<'_>,
        now: ClockMillis,
    ) -> (Outcome, Lookups) {
        let context = Context::in_db(decoder.db, now);
        let effects = &mut Effects::new(EventClass::NONE);
        let read = engine.run(row, &decoder.args, context, &Alone, effects);
        (read.reply.into(), read.lookups)
    }

    fn note_slow(&self, _: NodeId, _: &Command, _: &[&[u8]], _: u64) {}

    fn evict(&self, _: EvictionGoal, _: &mut dyn FnMut(&Candidate) -> bool) -> bool {
        true
    }

    fn wanted_events(&self) -> EventClass {
        EventClass::NONE
    }

    fn publish(&self, _: &Publication) -> u64 {
        0
    }

    fn disconnect(&self, _: Missed) {}

    fn subscriptions(&self, _: &Listeners) -> Subscriptions {
        Subscriptions::Names(Vec::new())
    }

    fn tracked_client(&self, _: Sender) -> Option<Arc<dyn TrackedClient + '_>> {
        None
    }

    fn has_tracking_clients(&self) -> bool {
        false
    }

    fn invalidate(&self, _: Changes) {}

    fn new_client_id(&self) -> u64 {
        0
    }

    fn lock_holders(&self, after: u64) -> (u64, Vec<HeldLock>) {
        (after, Vec::new())
    }

    fn change_settings(&self, _: &[&[u8]]) -> Result<(), CommandError> {
        Ok(())
    }

    fn change_user(&self, _: &[&[u8]], _: UserChange) -> Result<(), CommandError> {
        Ok(())
    }

    fn run_command(&self, _: Vec<Vec<u8>>) -> BoxFuture<'_, Response> {
        Box::pin(async { Response::Refused(Refusal::NotLeader) })
    }
}
