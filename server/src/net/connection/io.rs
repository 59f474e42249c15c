//! Reads and writes of a connection, and the limits of its buffers.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use holdfast_config::settings::ClientClass;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_resp::{ArgRoom, Batch, Output};
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep};

use super::eviction::limit_clients;
use super::jobs::Sign;
use super::signs::Departure;
use super::sizes::{LARGE_LEN_MIN, READ_LEN};
use super::state::{Connection, End, Event};
use crate::net::Stream;
use crate::net::workers::RELAY;
use crate::node::Node;
use crate::observe::Counter;
use crate::session::{Kill, Session};

/// Until this many bytes of a large argument have arrived, no more than this is reserved for it. So
/// a client cannot make the server reserve 512 MB by announcing them.
const RESERVE_LEN_MAX: usize = 8 << 20;
/// Output is sent before the end of the batch if it is longer than this.
const WRITE_EARLY_LEN: usize = 128 * 1024;
/// A client that has not logged in is disconnected if it leaves more output than this unread.
/// Otherwise it could make the server store replies without limit (CVE-2025-21605).
const UNAUTHENTICATED_OUTPUT_MAX: usize = 64 * 1024;

/// If `client-output-buffer-limit` sets no limit, a client's commands wait while it leaves more output than this unread.
const UNREAD_OUTPUT_MAX: usize = 256 << 20;

impl Connection {
    /// Whether further commands may run while replies wait.
    pub(super) fn takes_commands(&self) -> bool {
        self.failed.is_none()
            && !self.session.closing
            && !self.is_ending()
            && !self.has_unread_output()
    }

    /// Whether the client must read before more of its commands run.
    #[inline]
    pub(super) fn has_unread_output(&self) -> bool {
        is_unread(&self.node, &self.session, &self.output)
    }

    /// Waits while [`Self::has_unread_output`]. A client may send its whole pipeline before it reads, so input is still
    /// read, up to `client-query-buffer-limit`.
    pub(super) async fn wait_for_reader(&mut self) -> Result<(), End> {
        poll_fn(|context| {
            while self.has_unread_output() && !self.is_ending() {
                match self.poll_event(context, None, !self.departure.has_input_ended()) {
                    Poll::Ready(Err(End::Left)) => {}
                    Poll::Ready(Err(end)) => return Poll::Ready(Err(end)),
                    Poll::Pending if self.has_unread_output() => return Poll::Pending,
                    Poll::Pending | Poll::Ready(Ok(_)) => {}
                }
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Sends pending output and waits for the next event.
    pub(super) async fn event(&mut self, until: Option<Instant>, read: bool) -> Result<Event, End> {
        let mut sleep = until.map(|until| Box::pin(tokio::time::sleep_until(until)));
        poll_fn(|context| self.poll_event(context, sleep.as_mut(), read)).await
    }

    /// As [`Self::event`], for a wait that may last for ever: its deadline comes early if the
    /// connection is to end.
    pub(super) async fn event_or_end(&mut self, until: Option<Instant>) -> Result<Event, End> {
        let mut sleep = until.map(|until| Box::pin(tokio::time::sleep_until(until)));
        poll_fn(|context| match self.poll_event(context, sleep.as_mut(), true) {
            Poll::Pending if self.is_ending() => Poll::Ready(Ok(Event::Deadline)),
            polled => polled,
        })
        .await
    }

    /// Whether it takes no further command, and closes once those that have run are answered.
    #[inline]
    pub(super) fn is_ending(&self) -> bool {
        self.session.client.killed() == Kill::AfterReply
    }

    /// Sends all pending output.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        while !self.is_flushed() {
            self.event(None, false).await?;
        }
        Ok(())
    }

    pub(super) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        mut sleep: Option<&mut Pin<Box<Sleep>>>,
        read: bool,
    ) -> Poll<Result<Event, End>> {
        if let Some(event) = self.poll_once(context, sleep.as_deref_mut(), read)? {
            return Poll::Ready(Ok(event));
        }
        // Another task may have acted before the waker was registered, so this checks again.
        self.session.client.register(context);
        if self.session.client.has_news()
            && let Some(event) = self.poll_once(context, sleep, read)?
        {
            return Poll::Ready(Ok(event));
        }
        Poll::Pending
    }

    /// Moves messages to the output, as far as the journal has the changes of which they may tell.
    #[inline]
    fn poll_messages(&mut self, context: &Context<'_>) {
        let (client, journal) = (&self.session.client, &self.node.persist.journal);
        while client.has_pushes()
            && let Some(awaited) = client.outbox.take(journal.reached(), &mut self.output)
        {
            if let Some(target) = journal.target(awaited)
                && RELAY
                    .with(|relay| journal.poll_reached(client.id, target, context, relay))
                    .is_pending()
            {
                return;
            }
        }
    }

    /// Checks once for every kind of event.
    fn poll_once(
        &mut self,
        context: &mut Context<'_>,
        sleep: Option<&mut Pin<Box<Sleep>>>,
        read: bool,
    ) -> Result<Option<Event>, End> {
        let client = &*self.session.client;
        if client.killed() == Kill::Now {
            return Err(End::Gone);
        }
        // Checked before messages are sent: those that serving this client caused follow its reply.
        if client.is_unblocked() {
            return Ok(Some(Event::Unblocked));
        }
        self.poll_messages(context);
        if !self.is_flushed() {
            if !self.departure.has_output_ended()
                && let Err(error) = self.write(context)
            {
                self.note_broken(&error);
            }
            self.session.client.shown.traffic.set_sent(self.output.sent_len());
            // What the client has sent before it went still runs.
            if self.departure.has_output_ended() {
                self.output.clear();
            }
            self.check_output_limit()?;
            if !read && self.is_flushed() {
                return Ok(Some(Event::Flushed));
            }
        }
        if !self.jobs.is_empty() {
            self.jobs.poll(context, &self.stream, &self.output);
        }
        if let Some(sleep) = sleep
            && sleep.as_mut().poll(context).is_ready()
        {
            return Ok(Some(Event::Deadline));
        }
        if read { self.poll_input(context) } else { Ok(None) }
    }

    /// Reads once, and writes nothing.
    #[inline(always)]
    pub(super) fn poll_input(&mut self, context: &mut Context<'_>) -> Result<Option<Event>, End> {
        if self.departure.has_input_ended() {
            return Err(End::Left);
        }
        if self.input.len() >= self.node.settings.client_query_buffer_limit() {
            let id = self.session.client.id;
            tracing::warn!(client = id, "client closed: query buffer limit reached");
            self.node.observe.stats.count(Counter::QueryBufferDisconnections);
            return Err(End::Gone);
        }
        self.wide_reads.widen(&mut self.input, self.missing);
        // The buffer is copied each time that it grows. So room for a large argument is reserved at
        // once, as soon as enough of it has arrived.
        let believed = match self.input.len() < RESERVE_LEN_MAX {
            true => RESERVE_LEN_MAX,
            false => usize::MAX,
        };
        let room = self.missing.saturating_add(READ_LEN).min(believed);
        if self.input.capacity() - self.input.len() < READ_LEN {
            if self.input.capacity() == 0 && self.stream.poll_read_ready(context).is_pending() {
                return Ok(None);
            }
            if self.input.len() + room < LARGE_LEN_MIN {
                self.input.reserve(room);
            } else {
                // `reserve` doubles the capacity, and a stored value would keep all of it. Growth by
                // an eighth keeps the copying linear while input piles up behind a blocked command.
                let room = room.max(self.input.len() / 8);
                let mut roomy = BytesMut::with_capacity(self.input.len() + room);
                run_copy(self.input.len(), || roomy.extend_from_slice(&self.input));
                self.input = roomy;
            }
        }
        match self.stream.poll_read_buf(context, &mut self.input) {
            Poll::Ready(Ok(0)) => {
                self.departure.end_input();
                Err(End::Left)
            }
            Poll::Ready(Ok(received)) => {
                self.scratch.tally.received(received);
                self.session.client.shown.traffic.add_received(received);
                self.wide_reads.note_read(received, &self.input);
                if !self.jobs.is_empty() {
                    self.jobs.review(Sign::Command, &self.stream, &self.output);
                }
                Ok(Some(Event::Read))
            }
            Poll::Ready(Err(error)) => {
                self.departure.end_input();
                // Many clients close their sending side without telling TLS, and still read.
                if error.kind() != io::ErrorKind::UnexpectedEof {
                    self.note_broken(&error);
                }
                Err(End::Left)
            }
            Poll::Pending => {
                let is_idle = self.session.client.is_to_release() && self.input.is_empty();
                if self.wide_reads.end(&self.input) || is_idle {
                    // The next read waits for the socket without spare room.
                    self.input = BytesMut::from(&self.input[..]);
                    (self.batch, self.room) = (Batch::new(), ArgRoom::new());
                    self.session.client.shown.query_buffer_free.store(0, Relaxed);
                }
                Ok(None)
            }
        }
    }

    /// Sends as much output as the socket accepts.
    #[inline]
    fn write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_held =
            self.session.confirmations.are_held() && self.send_until_confirmation(context)?;
        while !is_held && !self.output.is_empty() {
            let len = self.jobs.writable_len(&self.output);
            match self.stream.poll_write_buf(context, &mut (&mut self.output).take(len))? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(sent) => self.scratch.tally.sent(sent),
                Poll::Pending => return Ok(()),
            }
        }
        if self.stream.holds_output() {
            let _ = Pin::new(&mut self.stream).poll_flush(context)?;
        }
        Ok(())
    }

    #[cold]
    pub(super) fn note_broken(&mut self, error: &io::Error) {
        tracing::debug!(client = self.session.client.id, %error, "connection failed");
        self.departure.note_error(error);
        self.departure.end_output();
    }

    /// Whether the socket has accepted all output, or it was discarded.
    pub(super) fn is_flushed(&self) -> bool {
        self.output.is_empty() && (!self.stream.holds_output() || self.departure.has_output_ended())
    }

    /// Ends the connection if its unread and held output exceeds `client-output-buffer-limit`.
    pub(super) fn check_output_limit(&mut self) -> Result<(), End> {
        let len = self.output.len() + self.held_len;
        self.session.client.shown.output_len.store(len, Relaxed);
        // The empty buffers of a pool of idle connections must not fill `maxmemory-clients`.
        let spare_len = if len == 0 { 0 } else { self.output.spare_len() };
        self.session.client.shown.output_free.store(spare_len, Relaxed);
        limit_clients(&self.node, &self.session.client);
        if len == 0 {
            self.over_soft_limit = None;
            self.session.client.outbox.note_flushed();
            return Ok(());
        }
        self.check_listener()?;
        let limit = self.node.settings.output_buffer_limit(class(&self.session));
        let hard = over_hard_limit(&self.node, &self.session, len);
        let len = len.saturating_sub(self.session.client.outbox.excused_len());
        if limit.soft_bytes > 0 && len as u64 > limit.soft_bytes {
            let since = *self.over_soft_limit.get_or_insert_with(Instant::now);
            if since.elapsed() < Duration::from_secs(limit.soft_seconds) && !hard {
                return Ok(());
            }
        } else if !hard {
            self.over_soft_limit = None;
            return Ok(());
        }
        note_over_limit(&self.node, &self.session);
        Err(End::Gone)
    }
}

/// See [`Connection::has_unread_output`].
#[inline]
pub(super) fn is_unread(node: &Node, session: &Session, output: &Output) -> bool {
    output.len() > UNREAD_OUTPUT_MAX
        && node.settings.output_buffer_limit(class(session)).hard_bytes == 0
}

fn class(session: &Session) -> ClientClass {
    if session.is_subscriber() { ClientClass::PubSub } else { ClientClass::Normal }
}

/// If much output is pending, sends what the socket accepts. If the rest exceeds the client's
/// limit, marks the connection for closing and returns `true`. Called after each reply, because one
/// pipeline can ask for more than memory holds.
#[inline]
pub(super) fn bound_output(
    node: &Node,
    stream: &mut Stream,
    departure: &mut Departure,
    session: &mut Session,
    output: &mut Output,
) -> bool {
    let bound = match session.authenticated {
        true => WRITE_EARLY_LEN,
        false => UNAUTHENTICATED_OUTPUT_MAX,
    };
    if output.len() <= bound {
        return false;
    }
    bound_long_output(node, stream, departure, session, output)
}

#[inline(never)]
fn bound_long_output(
    node: &Node,
    stream: &mut Stream,
    departure: &mut Departure,
    session: &mut Session,
    output: &mut Output,
) -> bool {
    if !node.persist.journal.is_on() && !session.confirmations.are_held() {
        write_early(stream, departure, output);
    }
    output.close_long_tail();
    session.client.shown.output_len.store(output.len(), Relaxed);
    limit_clients(node, &session.client);
    let is_over = over_hard_limit(node, session, output.len());
    if is_over {
        note_over_limit(node, session);
    }
    let is_over = is_over || session.client.killed() == Kill::Now;
    if is_over {
        output.clear();
        session.closing = true;
    }
    is_over
}

/// Logs and counts a client that `client-output-buffer-limit` disconnects.
pub(super) fn note_over_limit(node: &Node, session: &Session) {
    let client = session.client.id;
    tracing::warn!(client, "client closed for overcoming of output buffer limits");
    node.observe.stats.count(Counter::OutputBufferDisconnections);
}

fn over_hard_limit(node: &Node, session: &Session, len: usize) -> bool {
    let len = len.saturating_sub(session.client.outbox.excused_len());
    if !session.authenticated && len > UNAUTHENTICATED_OUTPUT_MAX {
        return true;
    }
    let limit = node.settings.output_buffer_limit(class(session)).hard_bytes;
    limit > 0 && len as u64 > limit
}

/// Sends what the socket accepts at once, so that the replies of a long pipeline do not pile up.
/// The last reply stays incomplete, so that what it has taken can still be given back.
fn write_early(stream: &mut Stream, departure: &mut Departure, output: &mut Output) {
    const KEPT_LEN: usize = "\r\n".len();
    while output.len() > KEPT_LEN {
        let chunk = output.chunk();
        match stream.try_write(&chunk[..chunk.len().min(output.len() - KEPT_LEN)]) {
            Ok(0) => return,
            Ok(sent) => output.advance(sent),
            Err(error) => return departure.note_error(&error),
        }
    }
}
