//! The loop of a connection: reads, parses and runs all complete commands, writes once.
//!
//! The task owns the session and never holds a lock across an `.await`. It keeps reading while
//! replies are pending, because a client may send its whole pipeline before it reads. The query and
//! output buffers have limits. Commands that follow a waiting one are set aside. The lane decides
//! how commands run: at once, or through the log of a cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BytesMut};
use holdfast_engine::value::LongString;
use holdfast_engine::value::offered::offering;
use holdfast_raft::runtime::threads::{SHORT_COPY_MAX, run_copy};
use holdfast_resp::{Parsed, Status, encode_protocol_error};
use holdfast_store::journal::Round;

use super::cluster::ReplicatedExecutor;
use super::eviction::limit_clients;
use super::io::{bound_output, is_unread, note_over_limit};
use super::lane::{Lane, LocalExecutor, Parts, Submitted};
use super::prefetch::prefetch;
use super::presence::Verdict;
use super::sizes::{COMMANDS_PER_TURN, INPUT_KEPT_MAX, LARGE_LEN_MIN, READ_LEN};
use super::starting::Starting;
use super::state::{Connection, End, Event, OwnedCommand, limits, log_in_by_certificate, owned};
use crate::net::gather;

/// Why the connection stopped running commands, though more may be there.
enum Stop<W> {
    /// The lane must settle first.
    Settle,
    /// A command waits.
    Wait(W, OwnedCommand),
}

/// What follows when a lane returns.
enum Next {
    /// Another lane.
    Lane,
    /// The same lane on this worker.
    Worker(usize),
    /// Nothing: all replies are sent.
    Close,
}

impl Connection {
    /// Serves the client until it disconnects, or is to be served by another worker. Returns the
    /// connection and that worker then.
    pub async fn run(mut self) -> Option<(Self, usize)> {
        let mut end = Ok(Next::Lane);
        if self.has_come_early {
            self.has_come_early = false;
            end = self.serve(Starting::default()).await;
            // It came in by the users of this node's own files, which the log may have changed.
            self.session.log_out(&self.node.acl);
            log_in_by_certificate(&self.node, &self.stream, &mut self.session);
        }
        if matches!(end, Ok(Next::Lane)) {
            end = match self.node.groups.get().map(Arc::clone) {
                Some(cluster) => self.serve(ReplicatedExecutor::new(cluster)).await,
                None => self.serve(LocalExecutor::default()).await,
            };
        }
        if let Ok(Next::Worker(worker)) = end {
            return Some((self, worker));
        }
        Box::pin(self.close(end.map(drop))).await;
        if self.session.client.outbox.close() {
            note_over_limit(&self.node, &self.session);
        }

        self.node.monitors.remove(self.session.client.id);
        self.node.persist.journal.forget(self.session.client.id);
        if let Some(choice) = self.session.tracking.take() {
            self.node.tracking.end(self.session.client.id, &choice);
            self.node.refresh_events();
        }
        self.scratch.tally.flush(&self.node, &self.session.client);
        None
    }

    /// Runs what the client sends, lets the lane settle it, and waits for more.
    async fn serve<L: Lane>(&mut self, mut lane: L) -> Result<Next, End> {
        loop {
            if lane.has_ended(self) {
                return Ok(Next::Lane);
            }
            if !self.input.is_empty()
                && let Some(cut) = self.path.take_cut()
            {
                let judged = Box::pin(self.judge_stuck_input(cut)).await;
                if !matches!(judged, Ok(Verdict::GoOn)) {
                    lane.abandon();
                    return judged.and(Err(End::Reset));
                }
            }
            lane.begin(self);
            let round = Round::open();
            let stop = if self.is_ending() { None } else { self.run_commands(&mut lane) };
            self.node.persist.journal.end_round(round);
            let mut has_read = lane.settle(self).await?;
            self.scratch.tally.flush(&self.node, &self.session.client);
            if !lane.is_idle() {
                self.show();
                if !self.aside.is_empty() || self.input.len() >= SHORT_COPY_MAX {
                    tokio::task::yield_now().await;
                }
                continue;
            }
            if self.has_unread_output() {
                Box::pin(self.wait_for_reader()).await?;
                has_read = true;
            }
            if let Some(Stop::Wait(wait, command)) = stop {
                if !self.session.closing {
                    lane.wait(self, wait, command).await?;
                    continue;
                }
            } else if self.aside.is_empty() {
                self.tell_failure();
            }
            self.show();
            if self.session.closing || self.is_ending() {
                self.flush().await?;
                return Ok(Next::Close);
            }
            if !self.aside.is_empty() {
                // This connection has used up its turn, so other tasks run first.
                tokio::task::yield_now().await;
                continue;
            }
            // If input arrived while the lane settled, no later event announces it.
            if !has_read {
                if lane.may_move()
                    && let Some(worker) = self.session.client.next_worker()
                {
                    return Ok(Next::Worker(worker));
                }
                if self.input.len() >= SHORT_COPY_MAX {
                    // A large argument is on its way, and its next part may always be there.
                    tokio::task::yield_now().await;
                }
                while !matches!(self.event_or_end(None).await?, Event::Read | Event::Deadline) {}
            }
        }
    }

    /// Runs all complete commands, until the lane must settle or a command waits.
    fn run_commands<L: Lane>(&mut self, lane: &mut L) -> Option<Stop<L::Wait>> {
        if !self.aside.is_empty() {
            let stop = self.run_aside(lane, None);
            if stop.is_some() || !self.aside.is_empty() {
                return stop;
            }
        }
        loop {
            if self.session.closing || self.failed.is_some() || self.input.is_empty() {
                return None;
            }
            let authenticated = self.session.authenticated;
            if authenticated != self.parser.limits().is_authenticated() {
                self.parser.set_limits(limits(&self.node, authenticated));
            }
            let Parsed { consumed, status } = if authenticated {
                self.parser.parse(&self.input, &mut self.batch)
            } else {
                self.parser.parse_one(&self.input, &mut self.batch)
            };
            let found = self.batch.len();
            let stop = match self.set_aside_large(consumed) {
                large @ Some(_) => self.run_aside(lane, large),
                None => {
                    let stop = run_copy(consumed, || self.run_batch(lane));
                    self.input.advance(consumed);
                    stop
                }
            };
            match status {
                Status::Ready => self.missing = 0,
                Status::Partial { missing } => self.missing = missing,
                Status::Failed(error) => self.failed = Some(error),
            }
            if stop.is_some() || !self.aside.is_empty() {
                return stop;
            }
            if found == 0 || !matches!(status, Status::Ready) {
                return None;
            }
        }
    }

    /// Runs the commands of the batch. If the lane stops at one, sets aside those after it.
    fn run_batch<L: Lane>(&mut self, lane: &mut L) -> Option<Stop<L::Wait>> {
        let commands = self.batch.commands(&self.input, &mut self.room);
        self.session.refresh_user(&self.node.acl);
        self.scratch.tally.start(&self.node);
        self.scratch.tally.expect_requests(self.input.len());
        // CLIENT LIST counts the batch that it is part of.
        self.session.client.shown.query_buffer_len.store(self.input.len(), Relaxed);
        let mut stop = None;
        let mut ran = 0;
        prefetch(&self.node, &self.session, &commands);
        for args in commands.iter() {
            if stop.is_some()
                || ran == COMMANDS_PER_TURN
                || is_unread(&self.node, &self.session, &self.output)
            {
                self.aside.push_back(owned(args));
                continue;
            }
            if self.session.closing {
                break;
            }
            ran += 1;
            let parts = Parts {
                node: &self.node,
                session: &mut self.session,
                scratch: &mut self.scratch,
                output: &mut self.output,
            };
            match lane.submit(parts, args) {
                Submitted::Done => {}
                Submitted::Last => stop = Some(Stop::Settle),
                Submitted::Later => {
                    self.aside.push_back(owned(args));
                    stop = Some(Stop::Settle);
                }
                Submitted::Wait(wait) => stop = Some(Stop::Wait(wait, owned(args))),
            }
            bound_output(
                &self.node,
                &mut self.stream,
                &mut self.departure,
                &mut self.session,
                &mut self.output,
            );
        }
        self.room.take_back(commands);
        stop
    }

    /// Sets the only command of the batch aside if it has a large argument that takes up nearly the
    /// whole buffer: the buffer becomes the argument, which can then be stored without a copy.
    /// Returns that argument, which the command lacks, and its place.
    fn set_aside_large(&mut self, consumed: usize) -> Option<(usize, LongString)> {
        /// Limit on the bytes after the command, because these are copied.
        const REST_LEN_MAX: usize = 64 * 1024;
        if self.input.len() < LARGE_LEN_MIN
            || self.batch.len() != 1
            || self.input.len() - consumed > REST_LEN_MAX
        {
            return None;
        }
        let (nth, place) = self.batch.longest(0)?;
        // A stored argument would keep the buffer's unused capacity.
        if place.len() < LARGE_LEN_MIN || self.input.capacity() > place.len() / 8 * 9 {
            return None;
        }
        let args = self.batch.command(0, &self.input).enumerate();
        let command: OwnedCommand =
            args.map(|(at, arg)| if at == nth { Vec::new() } else { arg.to_vec() }).collect();
        let mut rest = BytesMut::with_capacity(READ_LEN);
        rest.extend_from_slice(&self.input[consumed..]);
        let mut large = std::mem::replace(&mut self.input, rest);
        large.truncate(place.end);
        self.aside.push_back(command);
        Some((nth, LongString::end_of(large.into(), place.start)))
    }

    /// Runs commands that were set aside. `lacked` is an argument that the first one lacks, with its place.
    fn run_aside<L: Lane>(
        &mut self,
        lane: &mut L,
        mut lacked: Option<(usize, LongString)>,
    ) -> Option<Stop<L::Wait>> {
        self.session.refresh_user(&self.node.acl);
        self.scratch.tally.start(&self.node);
        let mut ran = 0;
        while let Some(mut command) = self.aside.pop_front() {
            if self.session.closing {
                self.aside.clear();
                return None;
            }
            let mut submit = |args: &[&[u8]]| {
                self.scratch.tally.expect_requests(holdfast_resp::request_len(args));
                let parts = Parts {
                    node: &self.node,
                    session: &mut self.session,
                    scratch: &mut self.scratch,
                    output: &mut self.output,
                };
                lane.submit(parts, args)
            };
            let large = lacked.take().or_else(|| {
                let nth = command.iter().position(|arg| arg.len() >= LARGE_LEN_MIN)?;
                Some((nth, std::mem::take(&mut command[nth]).into()))
            });
            let submitted = match large {
                None => submit(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()),
                Some((nth, large)) => {
                    let large = Arc::new(large);
                    let mut args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                    args[nth] = &large;
                    let submitted = run_copy(large.len(), || offering(&large, || submit(&args)));
                    drop(args);
                    if matches!(submitted, Submitted::Wait(_) | Submitted::Later) {
                        command[nth] =
                            Arc::try_unwrap(large).map_or_else(|large| large.to_vec(), Vec::from);
                    }
                    submitted
                }
            };
            bound_output(
                &self.node,
                &mut self.stream,
                &mut self.departure,
                &mut self.session,
                &mut self.output,
            );
            match submitted {
                Submitted::Done => {}
                Submitted::Last => return Some(Stop::Settle),
                Submitted::Later => {
                    self.aside.push_front(command);
                    return Some(Stop::Settle);
                }
                Submitted::Wait(wait) => return Some(Stop::Wait(wait, command)),
            }
            ran += 1;
            if ran == COMMANDS_PER_TURN || self.has_unread_output() {
                return None;
            }
        }
        None
    }

    /// Sends a protocol error, after the replies of the commands before it.
    fn tell_failure(&mut self) {
        if let Some(error) = self.failed.take() {
            encode_protocol_error(error, &mut self.output);
            self.session.closing = true;
        }
    }

    /// Updates what CLIENT LIST shows. Replaces a large input buffer that is no longer needed.
    fn show(&mut self) {
        let shown = &self.session.client.shown;
        let now_us = self.node.clock.monotonic_us();
        gather::served(&mut self.served_in, now_us);
        shown.last_used_us.store(now_us, Relaxed);
        if self.input.is_empty() {
            // Makes the consumed part available again. Until then, `capacity` does not include it.
            let _ = self.input.try_reclaim(INPUT_KEPT_MAX + 1);
            // A large buffer is kept while the client needs it. The periodic work releases an idle
            // client's.
            let used = shown.query_buffer_len.load(Relaxed);
            if self.input.capacity() > INPUT_KEPT_MAX && used <= INPUT_KEPT_MAX {
                self.input = BytesMut::with_capacity(READ_LEN);
            }
            self.input.reserve(READ_LEN);
        }
        shown.query_buffer_len.store(self.input.len(), Relaxed);
        shown.query_buffer_free.store(self.input.capacity() - self.input.len(), Relaxed);
        limit_clients(&self.node, &self.session.client);
    }
}
