//! Waits of a connection for keys, for a time, or for the disk. It reads and writes meanwhile.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_blocking::{BlockingCommand, undoing};
use holdfast_engine::keyspace::ANY_RECORD;
use holdfast_engine::{CommandError, Reply};
use holdfast_store::journal::Target;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::disk::may_show_data;
use super::io::bound_output;
use super::presence::{Delay, Stage, Verdict, decide};
use super::sizes::READ_AHEAD_MAX;
use super::state::{Connection, End, Event, OwnedCommand};
use crate::net::workers::RELAY;
use crate::route::{self, CommandEntry, Waiting, deliver, measure, table, wake};
use crate::session::Kill;
use crate::session::client::Unblock;

/// Length of the parts in which a file is sent.
const FILE_PART_LEN: usize = 64 * 1024;

/// What a round of commands has left to do besides its replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    Nothing,
    /// Its last command has not ended yet.
    Command,
}

impl Connection {
    /// Waits for what a command waits for, and answers it.
    pub(super) async fn wait(
        &mut self,
        waiting: Waiting,
        command: OwnedCommand,
    ) -> Result<(), End> {
        self.session.client.shown.timed.store(waiting.is_timed(), Relaxed);
        match waiting {
            Waiting::Pause => {
                self.aside.push_front(command);
                self.session.client.begin_pause();
                let ended = self.wait_for_pause().await;
                self.session.client.end_pause();
                return ended;
            }
            Waiting::Later(later) => {
                let reply = self.finishing(later.0).await?;
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                if may_show_data(&self.session, &args) {
                    self.scratch.seen = ANY_RECORD;
                }
                self.close_at_outage_unless_operator(&command, &reply);
                self.reply(&reply);
            }
            Waiting::Then(later) => {
                let rest = self.finishing(later.0).await?;
                let reply = rest(&mut self.session);
                self.reply(&reply);
            }
            Waiting::File(file) => match self.waiting_for(file.0).await? {
                Ok(file) => self.send_file(file).await?,
                Err(error) => self.reply(&Reply::error(error)),
            },
            Waiting::Feed(feeding) => return self.feed(feeding).await,
            Waiting::Sleep(duration, reply) => {
                let until = Instant::now() + duration;
                self.wait_until(Some(until)).await?;
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                if let Ok(entry) = table().resolve(&args) {
                    let (node, client) = (&self.node, &self.session.client);
                    let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
                    self.scratch.tally.note(node, client, (entry, &args), ns, reply.is_error());
                }
                self.reply(&reply);
            }
            Waiting::Replicas { wanted, timeout } => {
                self.session.client.begin_block();
                let outcome = self.wait_until(deadline(timeout)).await;
                let ended = self.session.client.end_block();
                outcome?;
                match ended {
                    Some(Unblock::Error) => self.reply(&unblocked_error()),
                    _ => self.reply(&wanted.reply(0)),
                }
            }
            Waiting::Journal { target, timeout, replicas } => {
                let mut durable = self.node.persist.journal.has_reached(target);
                if !durable || replicas {
                    self.session.client.begin_block();
                    let outcome =
                        self.wait_for_journal((!replicas).then_some(target), timeout).await;
                    let ended = self.session.client.end_block();
                    outcome?;
                    if let Some(Unblock::Error) = ended {
                        self.reply(&unblocked_error());
                        route::after_command(&mut self.session);
                        return Ok(());
                    }
                    durable = self.node.persist.journal.has_reached(target);
                }
                let counts = [i64::from(durable), 0];
                self.reply(&Reply::Array(counts.map(Reply::Integer).into()));
            }
            Waiting::Keys { timeout, fixed } => {
                let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
                let Ok(entry) = table().resolve(&args) else {
                    return Ok(());
                };
                let (node, db, touch) =
                    (Arc::clone(&self.node), self.session.db, self.session.touch);
                let blocking = BlockingCommand {
                    row: entry.row,
                    args: fixed.unwrap_or_else(|| command.clone()),
                    db,
                    touch,
                };
                let mut place = wake::park(&node, &self.session, blocking);
                let outcome = self.wait_until(deadline(timeout)).await;
                let served = place.leave().await.map(|served| served.reply);
                let ended = self.session.client.end_block();
                if let Some(reply) = &served {
                    if outcome.is_err() {
                        self.departure.end_input();
                    }
                    let undo = || undoing((entry.row, &args), db, reply);
                    if self.judge_reply(Stage::Blocked, Delay::default(), undo) != Verdict::GoOn {
                        return outcome.and(Err(End::Left));
                    }
                }
                outcome?;
                if ended.is_none() && self.is_ending() {
                    // It has not run, and its time is not up.
                    return Ok(());
                }
                if served.is_some() {
                    self.scratch.seen = ANY_RECORD;
                }
                let reply = served
                    .or_else(|| matches!(ended, Some(Unblock::Error)).then(unblocked_error))
                    .unwrap_or(Reply::NilArray);
                self.scratch.tally.record(&self.node, entry.id, 0, reply.is_error());
                self.scratch.tally.expect_requests(holdfast_resp::request_len(&args));
                deliver::note_grant(&node, &self.session.client, (entry.row, &args), db, &reply);
                deliver::note_uncovered_pop(&node, entry.row, db, &reply);
                self.reply_to(entry, &args, &reply);
            }
        }
        route::after_command(&mut self.session);
        Ok(())
    }

    /// Sends a file in parts, each once the client has taken the one before it.
    pub(super) async fn send_file(&mut self, file: std::fs::File) -> Result<(), End> {
        let len = file.metadata()?.len();
        self.output.push_copy(format!("${len}\r\n").as_bytes());
        let mut file = tokio::fs::File::from_std(file);
        let mut part = vec![0; FILE_PART_LEN];
        loop {
            self.send_part().await?;
            let read = file.read(&mut part).await?;
            if read == 0 {
                return Ok(());
            }
            self.output.push_copy(&part[..read]);
        }
    }

    /// Sends the pending part of a file or a feed. Fails if the client is gone, so that no further part is made for it.
    pub(super) async fn send_part(&mut self) -> Result<(), End> {
        self.flush().await?;
        if self.departure.has_output_ended() { Err(End::Gone) } else { Ok(()) }
    }

    /// Writes a reply, unless the output has exceeded its limit.
    pub(super) fn reply(&mut self, reply: &Reply) {
        self.write_reply(reply);
    }

    /// Like [`Self::reply`], and measures the command, which must have been counted last.
    pub(super) fn reply_to(&mut self, entry: &CommandEntry, args: &[&[u8]], reply: &Reply) {
        let reply_len = self.write_reply(reply);
        let tally = &self.scratch.tally;
        if measure::is_wanted(&self.node, tally, reply_len) {
            measure::answered(&self.node, &self.session, (entry.row, args), tally, reply_len);
        }
    }

    /// Returns the number of bytes written.
    pub(super) fn write_reply(&mut self, reply: &Reply) -> usize {
        if self.has_dropped_reply {
            return 0;
        }
        let len_before = self.output.len();
        self.held_from.get_or_insert(len_before);
        route::send(&self.node, &self.session, reply, &mut self.output);
        let reply_len = self.output.len() - len_before;
        self.has_dropped_reply = bound_output(
            &self.node,
            &mut self.stream,
            &mut self.departure,
            &mut self.session,
            &mut self.output,
        );
        reply_len
    }

    /// Waits until the deadline, or until another task ends the block. Reads and writes meanwhile.
    pub(super) async fn wait_until(&mut self, until: Option<Instant>) -> Result<(), End> {
        loop {
            match self.event_or_end(until).await? {
                Event::Unblocked | Event::Deadline => return Ok(()),
                Event::Read | Event::Flushed => {}
            }
        }
    }

    /// Waits until the journal has reached `target`, and returns `None`. If the disk fails, returns
    /// the reason after 5 s.
    pub(super) async fn wait_for_disk(
        &mut self,
        target: Target,
        rest: Rest,
    ) -> Result<Option<String>, End> {
        /// A full disk may stay full for days, and clients have time limits of their own.
        const PATIENCE: Duration = Duration::from_secs(5);
        if self.session.is_listener() {
            self.session.client.outbox.delay_until(target.position);
        }
        let began = Instant::now();
        let mut offer = None;
        // Started only once writing fails, so that an ordinary write sets no timer.
        let mut timer = None;
        poll_fn(|context| {
            let has_left =
                rest == Rest::Nothing && offer.is_none() && self.has_left_nothing_to_run(context);
            let client = &self.session.client;
            let journal = &self.node.persist.journal;
            if RELAY
                .with(|relay| journal.poll_reached(client.id, target, context, relay))
                .is_ready()
            {
                return Poll::Ready(Ok(None));
            }
            // A killed client does not wait for the disk.
            client.register(context);
            if client.killed() == Kill::Now {
                return Poll::Ready(Err(End::Gone));
            }
            if has_left {
                offer = Some(self.node.departed.offer(client, began, 0));
            }
            // If the disk is only slow, this goes on waiting.
            let Some(reason) = journal.failure() else { return Poll::Pending };
            let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(PATIENCE)));
            timer.as_mut().poll(context).map(|()| {
                journal.forget(client.id);
                Ok(Some(reason))
            })
        })
        .await
    }

    /// Whether the client has closed, and needs its connection only for replies. This reads no more than the two bytes
    /// by which TLS announces a close, because the next round of a pipeline should get all that has arrived by then.
    fn has_left_nothing_to_run(&mut self, context: &mut Context<'_>) -> bool {
        self.input.is_empty()
            && self.aside.is_empty()
            && self.scratch.undo.is_none()
            && self.stream.poll_read_ready(context).is_ready()
            && self.stream.unread_len() <= self.stream.lone_byte_len() + 1
            && matches!(self.poll_input(context), Err(End::Left))
    }

    /// Replaces the replies from `held_from` on by an error: it is unknown whether the changes that
    /// they acknowledge will be kept. Ends the connection, because one error cannot stand for
    /// several replies.
    pub(super) fn replace_with_unknown_outcome(&mut self, held_from: usize, reason: &str) {
        self.output.truncate(held_from);
        let error = CommandError::new(format!(
            "UNKNOWN The journal cannot be written: {reason}. The commands ran, but their changes \
             are lost if the server stops before the disk works again"
        ));
        self.aside.clear();
        self.reply(&Reply::error(error));
        self.session.closing = true;
    }

    /// Waits until the journal has reached `target`, the timeout is over, or another task ends the
    /// block.
    async fn wait_for_journal(
        &mut self,
        target: Option<Target>,
        timeout: Option<Duration>,
    ) -> Result<(), End> {
        let (node, id) = (Arc::clone(&self.node), self.session.client.id);
        let reached = poll_fn(|context| match target {
            Some(target) => {
                RELAY.with(|relay| node.persist.journal.poll_reached(id, target, context, relay))
            }
            None => Poll::Pending,
        });
        tokio::select! {
            () = reached => Ok(()),
            ended = self.wait_until(deadline(timeout)) => ended,
        }
    }

    async fn wait_for_pause(&mut self) -> Result<(), End> {
        /// How often to check whether the pause has ended early.
        const STEP: Duration = Duration::from_millis(20);
        while let Some(left) = self.node.pause.remaining()
            && !self.is_ending()
        {
            let until = Some(Instant::now() + left.min(STEP));
            match self.event(until, !self.departure.has_input_ended()).await {
                Ok(_) | Err(End::Left) => {}
                Err(end) => return Err(end),
            }
            if decide(Stage::Paused, self.departure.peer(), Delay::default()) != Verdict::GoOn {
                return Err(End::Left);
            }
        }
        Ok(())
    }

    /// As [`Self::waiting_for`], for work that ends by itself. A client that has closed only its sending side
    /// still gets its replies, and the later commands of one that is gone still run, as in Redis.
    pub(super) async fn finishing<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut work = pin!(work);
        match self.waiting_for(&mut work).await {
            Err(End::Left) => Ok(work.await),
            done => done,
        }
    }

    /// Waits for `work`, reading and writing meanwhile.
    pub(super) async fn waiting_for<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut work = pin!(work);
        loop {
            let read = self.input.len() < READ_AHEAD_MAX;
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                event = self.event(None, read) => {
                    event?;
                }
            }
        }
    }
}

/// Returns when a timeout is over. `None` means no timeout.
pub(super) fn deadline(timeout: Option<Duration>) -> Option<Instant> {
    timeout.and_then(|timeout| Instant::now().checked_add(timeout))
}

/// The error of a client whose wait was ended by CLIENT UNBLOCK … ERROR.
pub(super) fn unblocked_error() -> Reply {
    Reply::error(CommandError::known("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
}
