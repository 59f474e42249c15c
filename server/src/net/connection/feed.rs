//! Feeds a replica that speaks Redis's protocol: a snapshot, and then every change.
//!
//! The connection never serves other commands again. The replica sends only how far it is.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use holdfast_engine::Reply;
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::value::integer_text;
use holdfast_resp::{Parsed, Status};
use tokio::time::Instant;

use super::state::{Connection, End, Event};
use super::waits::Rest;
use crate::node::Node;
use crate::route::waiting::Feeding;
use crate::session::Kill;

/// Bytes to send at a time.
const PART_LEN: usize = 64 * 1024;
/// While a snapshot is written, an empty line shows the replica this often that the connection is
/// alive.
const SIGN_EVERY: Duration = Duration::from_secs(1);

/// A replica's entry in the backlog, which ends with its connection.
struct Place {
    node: Arc<Node>,
    client: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.node.backlog.leave(self.client, self.node.clock.monotonic_us());
    }
}

impl Connection {
    /// Feeds a replica until it disconnects, or is too far behind.
    pub(super) async fn feed(&mut self, feeding: Feeding) -> Result<(), End> {
        let (node, client) = (Arc::clone(&self.node), self.session.client.id);
        let _place = Place { node: Arc::clone(&node), client };
        self.session.client.shown.replica.store(true, std::sync::atomic::Ordering::Relaxed);
        match feeding {
            Feeding::GoesOn(history) => {
                self.output.push_copy(format!("+CONTINUE {history}\r\n").as_bytes());
            }
            Feeding::Begins { place, file } => {
                if let Some(place) = place
                    && let Ok(place) = self.with_signs_of_life(place).await?
                {
                    let answer = format!("+FULLRESYNC {} {}\r\n", place.history, place.offset);
                    self.output.push_copy(answer.as_bytes());
                }
                match self.with_signs_of_life(file.0).await? {
                    Ok(file) => {
                        self.wait_for_all_records().await?;
                        self.send_file(file).await?;
                    }
                    Err(error) => {
                        tracing::warn!("a replica gets no snapshot: {error}");
                        self.reply(&Reply::error(error));
                        self.session.closing = true;
                        return Ok(());
                    }
                }
            }
        }
        let mut part = Vec::with_capacity(PART_LEN);
        // Of the unsent bytes, this many tell of changes that the journal has.
        let mut kept_len = 0;
        loop {
            self.hear_replica()?;
            // Before the look, so that nothing is missed between the two.
            let grown = node.backlog.grown();
            if let Some(walk) = node.backlog.take_walk() {
                let node = Arc::clone(&node);
                // It waits for a shard.
                let step = tokio::task::spawn_blocking(move || {
                    node.backlog
                        .walked(node.replica.engine.keyspace().tell_newer(walk, node.now()));
                });
                step.await.map_err(|_| End::Gone)?;
            }
            if kept_len == 0 {
                kept_len = node.backlog.unsent_len(client);
                if kept_len > 0 {
                    self.wait_for_all_records().await?;
                }
            }
            part.clear();
            if !node.backlog.read(client, PART_LEN.min(kept_len), &mut part) {
                if self.session.client.killed() == Kill::No {
                    tracing::warn!(
                        client,
                        "a replica is disconnected, because it needs a new snapshot"
                    );
                }
                return Err(End::Gone);
            }
            if part.is_empty() {
                tokio::select! {
                    () = grown => {}
                    event = self.event(None, true) => {
                        event?;
                    }
                }
                continue;
            }
            kept_len -= part.len();
            self.output.push_copy(&part);
            self.send_part().await?;
        }
    }

    /// Waits until the journal has all changes so far. If the disk fails, the replica must come back for them later.
    async fn wait_for_all_records(&mut self) -> Result<(), End> {
        if let Some(target) = self.node.persist.journal.target(ANY_RECORD)
            && let Some(reason) = self.wait_for_disk(target, Rest::Command).await?
        {
            tracing::warn!(
                "a replica is disconnected, because the journal cannot be written: {reason}"
            );
            return Err(End::Gone);
        }
        Ok(())
    }

    /// Waits for `work`, and meanwhile sends empty lines, which replicas skip.
    async fn with_signs_of_life<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut work = pin!(work);
        let mut next = Instant::now() + SIGN_EVERY;
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                event = self.event(Some(next), true) => {
                    if matches!(event?, Event::Deadline) {
                        self.output.push_copy(b"\n");
                        next += SIGN_EVERY;
                    }
                }
            }
        }
    }

    /// Reads `REPLCONF ACK offset`, which a replica sends every second, and ignores anything else.
    fn hear_replica(&mut self) -> Result<(), End> {
        while !self.input.is_empty() {
            let Parsed { consumed, status } = self.parser.parse_one(&self.input, &mut self.batch);
            if !self.batch.is_empty() {
                let args: Vec<&[u8]> = self.batch.command(0, &self.input).collect();
                if let [_, what, offset, ..] = args[..]
                    && what.eq_ignore_ascii_case(b"ack")
                    && let Some(offset) = integer_text(offset).and_then(|n| u64::try_from(n).ok())
                {
                    let (client, now_us) = (self.session.client.id, self.node.clock.monotonic_us());
                    self.node.backlog.acknowledge(client, offset, now_us);
                }
            }
            self.input.advance(consumed);
            match status {
                Status::Ready if consumed > 0 => {}
                Status::Ready | Status::Partial { .. } => return Ok(()),
                Status::Failed(_) => return Err(End::Gone),
            }
        }
        Ok(())
    }
}
