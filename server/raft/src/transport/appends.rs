//! The appends for one member.
//!
//! A stream of appends keeps several requests in flight and returns the answers in order. It
//! connects only when it has a request: openraft reopens streams to dead peers again and again, and
//! would spin if each failed at once. A missing answer ends the stream once no byte has been acknowledged for
//! 2 s, or later if large entries are on their way; otherwise a peer that was cut off silently would block it for ever.
//!
//! An append that only announces a commit is withheld from a follower that has declined those. The next entry or
//! heartbeat tells it instead. Invariant: a follower is told before the first one is withheld, so that it can ask for it.

use std::collections::VecDeque;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::{EntryPayload, OptionalSend};
use tokio::time::{Instant, Sleep, timeout};

use super::frame::{COPIED_LEN_MAX, Connection};
use super::message::{self as msg, Commits};
use super::peer::{Peer, broken, unexpected, unreachable};
use super::trunks::Traffic;
use super::watch::Watch;
use crate::types::{HOME_GROUP, LogId, Types};
use crate::{extra_time, wire};

/// An append without an answer or progress for this long ends the stream. A slow disk answers within this time.
/// Large entries have [`extra_time`].
pub const ACK_DEADLINE: Duration = Duration::from_secs(2);
/// A commit is announced by itself after this time, if the entry that should carry it has not come.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(1);
/// Maximum number of appends in flight.
const WINDOW: usize = 32;
/// No further append is sent while this many bytes are in flight, because the member holds them in memory until they
/// are on its disk. It is twice what a leader leaves uncommitted, so a member that lags still catches up.
const WINDOW_LEN: usize = 8 << 20;

/// An unanswered append.
struct Pending {
    len: usize,
    /// When it was sent, if it tells how far away the member is: it has no entries to be synced,
    /// and no other append before it is unanswered.
    sent: Option<Instant>,
    /// When its last byte was written.
    written: Instant,
    /// For how long it may wait without progress.
    limit: Duration,
}

/// The state of a stream of appends.
pub(super) struct Appends<'s, S: Stream> {
    peer: &'s mut Peer,
    connection: Option<Connection>,
    input: S,
    input_ended: bool,
    /// The unanswered appends.
    pending: VecDeque<Pending>,
    /// A request that only announces a commit, and when it must be sent. One that is withheld has no such time.
    held: Option<(S::Item, Option<Instant>)>,
    /// Whether the member has declined commits, and was told that they are withheld.
    is_withholding: bool,
    /// Whether the last entry that was sent is one of Raft's own, which begins a term or changes the members.
    ends_with_raft_entry: bool,
    /// Follows the oldest unanswered append.
    watch: Watch,
    /// For the earlier of that time and the next look. Moving it costs less than a new one.
    timer: Pin<Box<Sleep>>,
    /// The last entry that this stream has sent and the member has acknowledged.
    acknowledged: Option<LogId>,
    over: bool,
}

enum Next<C: Types> {
    Request(Option<AppendEntriesRequest<C>>),
    Response(io::Result<Option<(u8, bytes::BytesMut)>>),
    Due,
    Look,
}

impl<'s, C: Types, S> Appends<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
{
    pub(super) fn new(peer: &'s mut Peer, input: S) -> Box<Self> {
        Box::new(Self {
            peer,
            connection: None,
            input,
            input_ended: false,
            pending: VecDeque::new(),
            held: None,
            is_withholding: false,
            ends_with_raft_entry: false,
            watch: Watch::new(Instant::now()),
            timer: Box::pin(tokio::time::sleep(ACK_DEADLINE)),
            acknowledged: None,
            over: false,
        })
    }

    /// Returns the next answer, and the stream that follows it.
    pub(super) async fn step(
        mut self: Box<Self>,
    ) -> Option<(Result<AppendResult<C>, RPCError<C>>, Box<Self>)> {
        if self.over {
            return None;
        }
        match self.advance().await {
            Ok(Some(answer)) => {
                // After a rejection openraft opens a new stream, which needs a new connection.
                self.over = answer.is_err();
                Some((Ok(answer), self))
            }
            Ok(None) => {
                self.peer.append = self.connection.take();
                None
            }
            Err(error) => {
                self.over = true;
                self.connection = None;
                Some((Err(error), self))
            }
        }
    }

    async fn send(
        &mut self,
        connection: &mut Connection,
        request: &AppendEntriesRequest<C>,
    ) -> io::Result<()> {
        if let Some(commit) = request.leader_commit {
            self.peer.network.announced.fetch_max(commit.index + 1, SeqCst);
        }
        if let Some(last) = request.entries.last() {
            self.ends_with_raft_entry = !matches!(last.payload, EntryPayload::Normal(_));
        }
        let len: usize = request.entries.iter().map(wire::entry_len).sum();
        // The appends before this one take their time, too.
        let under_way = len + self.pending_len();
        let limit = ACK_DEADLINE + extra_time(under_way);
        let Connection { writer, gauge, .. } = connection;
        let mut sent = pin!(async {
            if len > COPIED_LEN_MAX {
                return Box::pin(writer.send_parts(msg::APPEND, &msg::append_parts(request))).await;
            }
            writer.send(msg::APPEND, |out| msg::put_append(out, request)).await
        });
        let mut watch = Watch::new(Instant::now());
        loop {
            if let Ok(sent) = tokio::time::timeout_at(watch.next_look(limit), &mut sent).await {
                break sent?;
            }
            watch.look(self.peer.stall_log(), gauge, under_way);
            if watch.is_overdue(limit) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        let written = Instant::now();
        let is_bare = request.entries.is_empty() && self.pending.is_empty();
        self.pending.push_back(Pending { len, sent: is_bare.then_some(written), written, limit });
        Ok(())
    }

    async fn send_next(&mut self, request: &AppendEntriesRequest<C>) -> Result<(), RPCError<C>> {
        let Some(mut connection) = self.connection.take() else { return Ok(()) };
        if self.pending.is_empty() {
            let was_channel = connection.is_channel();
            connection = self.peer.reuse::<C>(Some(connection)).await?;
            // The member was told only on the connection that has been replaced.
            self.is_withholding &= connection.is_channel() == was_channel;
        }
        self.send(&mut connection, request).await.map_err(|error| broken(&error))?;
        self.connection = Some(connection);
        Ok(())
    }

    /// Whether more requests can come, and could be sent.
    fn has_room(&self) -> bool {
        !self.input_ended && self.pending.len() < WINDOW && self.pending_len() < WINDOW_LEN
    }

    fn pending_len(&self) -> usize {
        self.pending.iter().map(|sent| sent.len).sum()
    }

    /// Whether a request only announces a commit, which an entry is about to do as well.
    fn is_followed(&self, request: &AppendEntriesRequest<C>) -> bool {
        request.entries.is_empty()
            && self.peer.traffic == Traffic::Entries
            && self.peer.network.has_backlog.load(Relaxed)
    }

    /// Whether a request only announces a commit that the member does not need yet.
    fn is_unwanted(&self, request: &AppendEntriesRequest<C>) -> bool {
        request.entries.is_empty()
            && self.is_withholding
            && !self.ends_with_raft_entry
            && !self.peer.network.is_commit_urgent.load(Relaxed)
    }

    /// Sends the next request. `None` is the end of the requests.
    async fn take(&mut self, request: Option<AppendEntriesRequest<C>>) -> Result<(), RPCError<C>> {
        self.input_ended = request.is_none();
        // Each request also says all that an earlier one without entries does.
        let (held, due) = self.held.take().unzip();
        let due = due.flatten();
        match request.or(held) {
            Some(request) if !self.input_ended && self.is_unwanted(&request) => {
                self.held = Some((request, due));
                Ok(())
            }
            Some(request) if !self.input_ended && self.is_followed(&request) => {
                let due = due.unwrap_or_else(|| Instant::now() + COMMIT_DELAY_MAX);
                self.held = Some((request, Some(due)));
                Ok(())
            }
            Some(request) => self.send_next(&request).await,
            None => Ok(()),
        }
    }

    /// Begins or stops to withhold commits, as the member has asked.
    async fn note_wish(&mut self, commits: Commits) -> Result<(), RPCError<C>> {
        if commits == Commits::Wanted {
            self.is_withholding = false;
            let withheld = self.held.take_if(|(_, due)| due.is_none());
            let Some((request, _)) = withheld else { return Ok(()) };
            return self.take(Some(request)).await;
        }
        // Behind unanswered appends, even this short frame might wait long for room in the socket.
        if !self.is_withholding
            && self.peer.traffic == Traffic::Entries
            && self.pending.is_empty()
            && let Some(connection) = &mut self.connection
        {
            let sent = timeout(ACK_DEADLINE, connection.writer.send(msg::WITHHOLDING, |_| {}));
            sent.await.unwrap_or_else(|late| Err(late.into())).map_err(|error| broken(&error))?;
            self.is_withholding = true;
        }
        Ok(())
    }

    /// Looks whether the unanswered appends move. Fails if the oldest is overdue.
    fn look(&mut self) -> Result<(), RPCError<C>> {
        let waiting_len = self.pending_len();
        let (Some(connection), Some(oldest)) = (&self.connection, self.pending.front()) else {
            return Ok(());
        };
        self.watch.look(self.peer.stall_log(), &connection.gauge, waiting_len);
        if self.watch.is_overdue(oldest.limit) {
            return Err(unreachable(&io::ErrorKind::TimedOut.into()));
        }
        Ok(())
    }

    /// Notes the answer to the oldest unanswered append. Returns whether it tells openraft anything: the answer to a
    /// mere commit repeats the one before, and would cost a turn of the core with all its metrics.
    fn note_answer(&mut self, answer: &AppendResult<C>) -> bool {
        let Some(Pending { len, sent, .. }) = self.pending.pop_front() else { return true };
        let Peer { network, target, traffic, .. } = &*self.peer;
        if let Some(sent) = sent {
            network.round_trips.note(*target, sent.elapsed());
        }
        if len > 0 {
            self.peer.stall_log().end();
        }
        if let Ok(matching) = *answer {
            network.own_syncs.note_answer(matching);
        }
        // A heartbeat names an entry that the member has acknowledged. In other groups than 0 a
        // learner may have discarded its replica since.
        if matches!(answer, Err(AppendError::Conflict { .. }))
            && *traffic == Traffic::Urgent
            && network.group == HOME_GROUP
        {
            network.reach.note_forgetful(*target);
        }
        match *answer {
            Ok(matching) if len > 0 => self.acknowledged = matching,
            Ok(matching @ Some(_)) => return matching != self.acknowledged,
            _ => {}
        }
        true
    }

    /// The next answer. `None` once all requests are sent and answered.
    async fn advance(&mut self) -> Result<Option<AppendResult<C>>, RPCError<C>> {
        if self.connection.is_none() {
            let Some(first) = self.input.next().await else { return Ok(None) };
            let idle = self.peer.append.take();
            let mut connection = self.peer.reuse::<C>(idle).await?;
            self.send(&mut connection, &first).await.map_err(|error| broken(&error))?;
            self.connection = Some(connection);
        }
        loop {
            if self.input_ended && self.pending.is_empty() {
                return Ok(None);
            }
            let takes_requests = self.has_room();
            let expects_frame = !self.pending.is_empty() || self.is_withholding;
            let Some(Connection { reader, .. }) = &mut self.connection else { return Ok(None) };
            let look = self.pending.front().map(|oldest| {
                self.watch.follow(oldest.written);
                self.watch.next_look(oldest.limit)
            });
            let due = self.held.as_ref().and_then(|(_, due)| *due);
            let first = due.into_iter().chain(look).min();
            if let Some(first) = first.filter(|first| *first != self.timer.deadline()) {
                self.timer.as_mut().reset(first);
            }
            let next = tokio::select! {
                biased;
                answer = reader.next(), if expects_frame => Next::Response(answer),
                request = self.input.next(), if takes_requests => Next::Request(request),
                () = &mut self.timer, if first.is_some() => if first == due { Next::Due } else { Next::Look },
            };
            match next {
                Next::Request(request) => self.take(request).await?,
                Next::Response(Ok(Some((msg::APPENDED, bytes)))) => {
                    let (answer, commits) =
                        msg::appended(&bytes).map_err(|error| broken(&error.into()))?;
                    let is_news = self.note_answer(&answer);
                    if answer.is_ok() {
                        self.note_wish(commits).await?;
                    }
                    if is_news {
                        return Ok(Some(answer));
                    }
                }
                Next::Response(Ok(Some((msg::COMMITS_WANTED, _)))) => {
                    self.note_wish(Commits::Wanted).await?;
                }
                Next::Response(Ok(Some((kind, _)))) => return Err(broken(&unexpected(kind))),
                Next::Response(Ok(None)) => {
                    return Err(broken(&io::ErrorKind::UnexpectedEof.into()));
                }
                Next::Response(Err(error)) => return Err(broken(&error)),
                Next::Due => {
                    if let Some((request, _)) = self.held.take() {
                        self.send_next(&request).await?;
                    }
                }
                Next::Look => self.look()?,
            }
        }
    }
}
