//! The link to a source: connects again and again, for as long as it is wanted.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::handshake::{self, Begin};
use super::snapshot;
use super::stream::{Stream, earliest_at_source};
use super::wire::{Failure, Wire, is_wanted};
use crate::node::source::{Address, Link, Stage, Turn};
use crate::node::{Node, Shutdown};
use crate::task;

/// Delay before the second attempt; it doubles with each further one.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(100);
/// A failed attempt may have cost the source a snapshot, so it must not get one after the other.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// How often a waiting link checks whether it is still wanted.
const STEP: Duration = Duration::from_millis(50);

/// Refuses the writes of clients on a replica, unless `replica-read-only` is `no`.
pub(super) fn update_read_only(node: &Node) {
    let on = node.source.is_set() && node.settings.replica_read_only();
    node.persist.set_read_only(&node.replica.engine, on);
}

/// Starts a link on a thread of its own. The task ends with it.
pub(super) fn spawn(node: &Arc<Node>, turn: Turn, address: Address) -> JoinHandle<()> {
    let node = Arc::clone(node);
    task::spawn(async move {
        let shared = Arc::clone(&node);
        let link = tokio::task::spawn_blocking(move || run(&shared, turn, &address));
        if link.await.is_err() {
            stop(&node, turn, "the replication crashed; see the log".to_owned());
        }
    })
}

/// Marks a link as ended for good.
fn stop(node: &Node, turn: Turn, reason: String) {
    tracing::error!("the replication has stopped: {reason}. Send REPLICAOF to start it again");
    let now_us = node.clock.monotonic_us();
    node.source.update(turn, |link| note_down(link, Stage::Stopped, reason, now_us));
}

fn note_down(link: &mut Link, stage: Stage, reason: String, now_us: u64) {
    if link.stage == Stage::Up {
        link.down_since_us = now_us;
    }
    link.last_io_us = None;
    link.may_take_over &= stage != Stage::Stopped;
    link.stage = stage;
    link.failure = Some(reason);
}

fn run(node: &Arc<Node>, turn: Turn, address: &Address) {
    let mut stream = Stream::new(node, turn, address);
    let mut retry_after = RETRY_AFTER_MIN;
    let shutdown = node.shutdown_signal();
    while is_wanted(node, turn) && *shutdown.borrow() != Shutdown::Requested {
        tracing::info!("Connecting to MASTER {address}");
        let reason = match attempt(node, turn, address, &mut stream) {
            // If only the leadership has moved, this node may lead again.
            Failure::Replaced => return node.source.update(turn, |link| link.stage = Stage::Down),
            Failure::Unsupported(reason) => return stop(node, turn, reason),
            Failure::Lost(reason) => reason,
            Failure::Differs(reason) => {
                stream.forget_position(node);
                reason
            }
        };
        tracing::warn!("the replication from {address} is interrupted: {reason}");
        let was_up = node.source.link().is_some_and(|link| link.stage == Stage::Up);
        if was_up && stream.position().is_some() {
            retry_after = RETRY_AFTER_MIN;
        }
        let now_us = node.clock.monotonic_us();
        node.source.update(turn, |link| note_down(link, Stage::Down, reason, now_us));
        let mut waited = Duration::ZERO;
        while waited < retry_after && is_wanted(node, turn) {
            std::thread::sleep(STEP);
            waited += STEP;
        }
        retry_after = (retry_after * 2).min(RETRY_AFTER_MAX);
    }
}

/// Connects once and applies changes for as long as the connection lasts. Returns why it ended.
fn attempt(node: &Arc<Node>, turn: Turn, address: &Address, stream: &mut Stream) -> Failure {
    node.source.update(turn, |link| link.stage = Stage::Connecting);
    match connect(node, turn, address, stream) {
        Ok(mut wire) => stream.apply_all(node, &mut wire),
        Err(failure) => failure,
    }
}

/// Connects, and loads a snapshot if the source cannot continue at the position of `stream`.
fn connect(
    node: &Arc<Node>,
    turn: Turn,
    address: &Address,
    stream: &mut Stream,
) -> Result<Wire, Failure> {
    stream.recall(node)?;
    let mut wire = Wire::connect(node, turn, address)?;
    handshake::log_in(node, &address.host, &mut wire)?;
    let asked = earliest_at_source(node);
    match handshake::begin(&mut wire, stream.position())? {
        Begin::Continue { history } => {
            tracing::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization");
            stream.resume(node, history);
        }
        Begin::Snapshot(position) => {
            // What is loaded from here on belongs to no earlier position.
            stream.forget_position(node);
            let sequel = snapshot::sync(node, turn, &mut wire, (address, &position), asked)?;
            stream.start(node, position, sequel);
        }
    }
    Ok(wire)
}
