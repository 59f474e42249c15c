//! One persistent connection to another member, with many concurrent requests whose answers arrive
//! in any order.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::future::BoxFuture;
use holdfast_engine::effects::Wait;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::peers::reach::Reach;
use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::transport::frame::{self, Connection, FrameReader, FrameWriter};
use holdfast_raft::transport::{message as msg, watch};
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use crate::entry::codec::Wire;
use crate::entry::outcome::Outcome;
use crate::protocol::message::{PING, PaddedWait, Request, Response, put_with_id, split_id};
use crate::protocol::rpc::RpcError;

/// Frames are collected up to this many bytes before they are written.
pub(crate) const WRITE_LEN_AIM: usize = 256 << 10;

/// The answers to a request that nobody has taken yet.
#[derive(Default)]
struct Inbox {
    answers: SmallVec<Response, 1>,
    waker: Option<Waker>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    by_id: HashMap<u64, Inbox>,
    /// Frames in the order of their requests. The first buffer is kept when it is empty.
    unsent: VecDeque<Vec<u8>>,
    writer: Option<Waker>,
    /// Number of answers received.
    heard: u64,
    is_watched: bool,
}

/// What a link shares with its task.
#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    is_closed: AtomicBool,
    closing: Notify,
    broken: OnceLock<Broken>,
}

/// Says that a link was closed for its silence, although its member answers probes.
struct Broken {
    reach: Arc<Reach>,
    node: NodeId,
}

impl Shared {
    /// Queues a request about `id`, or with a new id, which is returned. `rest` is appended to it.
    fn send(&self, id: Option<u64>, request: &Request, rest: &[u8]) -> Result<u64, RpcError> {
        let mut state = self.state.lock();
        if self.is_closed.load(Acquire) {
            return Err(RpcError::NotSent);
        }
        state.last_id += 1;
        let sent_id = id.unwrap_or(state.last_id);
        let put = |out: &mut Vec<u8>| {
            let body = |out: &mut Vec<u8>| {
                put_with_id(out, sent_id, |out| request.put(out));
                out.extend_from_slice(rest);
            };
            frame::put(out, msg::REQUEST, body).map_err(|_| RpcError::NotSent)
        };
        let len = request.len_bytes() + rest.len();
        if let Some(frames) =
            state.unsent.back_mut().filter(|frames| frames.len() + len < WRITE_LEN_AIM)
        {
            put(frames)?;
        } else {
            // The copy may take long.
            drop(state);
            let mut frame = Vec::new();
            run_copy(len, || put(&mut frame))?;
            state = self.state.lock();
            state.unsent.push_back(frame);
        }
        if id.is_none() {
            state.by_id.insert(sent_id, Inbox::default());
        }
        state.writer.take().into_iter().for_each(Waker::wake);
        Ok(sent_id)
    }

    /// Wakes all that wait for an answer, in the order of their requests.
    fn wake_all(&self) {
        let mut state = self.state.lock();
        let waiting =
            state.by_id.iter_mut().filter_map(|(id, inbox)| Some((*id, inbox.waker.take()?)));
        waiting.collect::<BTreeMap<_, _>>().into_values().for_each(Waker::wake);
    }

    async fn read(&self, reader: &mut FrameReader) -> io::Result<()> {
        while let Some((kind, bytes)) = reader.next().await? {
            if kind != msg::ANSWER {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("a frame of kind {kind}"),
                ));
            }
            let (id, answer) = run_copy(bytes.len(), || <(u64, Response)>::decoded(&bytes))?;
            if id == PING {
                let _ = self.send(Some(id), &Request::Parked(None), &[]);
            }
            let mut state = self.state.lock();
            state.heard += 1;
            if let Some(inbox) = state.by_id.get_mut(&id) {
                inbox.answers.push(answer);
                inbox.waker.take().into_iter().for_each(Waker::wake);
            }
        }
        Ok(())
    }

    async fn write(&self, mut writer: FrameWriter) -> io::Result<()> {
        loop {
            poll_fn(|context| {
                let mut state = self.state.lock();
                if state.unsent.iter().any(|frames| !frames.is_empty()) {
                    return Poll::Ready(());
                }
                state.writer = Some(context.waker().clone());
                Poll::Pending
            })
            .await;
            // So that the other tasks that are ready share the packet.
            tokio::task::yield_now().await;
            {
                let unsent = &mut self.state.lock().unsent;
                writer.take(&mut unsent[0]);
                if unsent.len() > 1 {
                    unsent.pop_front();
                }
            }
            writer.flush().await?;
        }
    }
}

/// A persistent connection. One task carries the requests of all clients.
#[derive(Default)]
pub(crate) struct Link {
    shared: Arc<Shared>,
    /// How often [`Self::watch`] has ended.
    alarms: AtomicU64,
}

impl Link {
    /// Starts to carry requests over an authenticated connection.
    pub(crate) fn begin(Connection { mut reader, writer, gauge, .. }: Connection) -> Arc<Self> {
        let link = Arc::<Self>::default();
        let shared = Arc::clone(&link.shared);
        tasks::spawn(async move {
            let result = tokio::select! {
                biased;
                () = shared.closing.notified() => Ok(()),
                result = shared.read(&mut reader) => result,
                result = shared.write(writer) => result,
            };
            if let Err(error) = result {
                tracing::debug!("the connection for clients' requests ended: {error}");
            }
            shared.is_closed.store(true, Release);
            shared.state.lock().unsent.clear();
            shared.wake_all();
            // The reader keeps the socket open meanwhile. Its end would wait behind the same bytes anyway.
            if let Some(Broken { reach, node }) = shared.broken.get()
                && watch::is_stalled(&gauge).await
            {
                reach.stalls.suspect(*node);
            }
        });
        link
    }

    /// Whether it can still carry requests.
    pub(crate) fn is_alive(&self) -> bool {
        !self.shared.is_closed.load(Acquire)
    }

    /// Number of answers received. If it stops growing while requests are pending, the member hangs
    /// or is cut off.
    pub(crate) fn heard(&self) -> u64 {
        self.shared.state.lock().heard
    }

    /// Closes it. Pending requests get no further answer.
    pub(crate) fn close(&self) {
        self.shared.is_closed.store(true, Release);
        self.shared.closing.notify_one();
    }

    /// Closes it, and suspects the link to its member if its bytes are not being acknowledged. The commands of a
    /// follower's clients become no entries then, so the leader cannot notice that.
    pub(super) fn close_as_broken(&self, reach: &Arc<Reach>, node: NodeId) {
        self.shared.broken.get_or_init(|| Broken { reach: Arc::clone(reach), node });
        self.close();
    }

    /// Sends a request, with `rest` appended to the bytes that end it.
    pub(crate) fn send(self: &Arc<Self>, request: &Request, rest: &[u8]) -> Result<Line, RpcError> {
        let alarms = self.alarms.load(Acquire);
        let id = self.shared.send(None, request, rest)?;
        Ok(Line { link: Arc::clone(self), id, alarms, is_parked: request.may_park() })
    }

    /// Sends a request and waits for its answer.
    pub(crate) async fn ask(self: &Arc<Self>, request: Request) -> Result<Response, RpcError> {
        self.send(&request, &[])?.next().await.ok_or(RpcError::NoReply)
    }

    /// Alarms all requests so far when `timer` ends, or an earlier one. So no request needs a timer of its own until then.
    pub(crate) fn watch(self: &Arc<Self>, timer: impl FnOnce() -> BoxFuture<'static, ()>) {
        if std::mem::replace(&mut self.shared.state.lock().is_watched, true) {
            return;
        }
        let link = Arc::clone(self);
        let timer = timer();
        tasks::spawn(async move {
            timer.await;
            link.shared.state.lock().is_watched = false;
            link.alarms.fetch_add(1, Release);
            link.shared.wake_all();
        });
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

/// Receives the answers to one request. A command that waits at the leader is cancelled when this is dropped.
pub(crate) struct Line {
    link: Arc<Link>,
    id: u64,
    alarms: u64,
    is_parked: bool,
}

impl Line {
    /// The next answer; `None` if the connection has ended.
    pub(crate) fn poll_next(&self, context: &Context<'_>) -> Poll<Option<Response>> {
        let mut state = self.link.shared.state.lock();
        let inbox = state.by_id.get_mut(&self.id).expect("Invariant: a line has an inbox");
        if !inbox.answers.is_empty() {
            return Poll::Ready(Some(inbox.answers.remove(0)));
        }
        inbox.waker = Some(context.waker().clone());
        if self.link.is_alive() { Poll::Pending } else { Poll::Ready(None) }
    }

    pub(crate) async fn next(&self) -> Option<Response> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// See [`Link::watch`].
    pub(crate) fn is_alarmed(&self) -> bool {
        self.link.alarms.load(Acquire) != self.alarms
    }

    /// Whether its command may have a place in the leader's queues.
    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// Lets it end without a cancellation, because its command has not waited.
    pub(crate) fn finish(&mut self) {
        self.is_parked = false;
    }

    /// Tells the leader how its command goes on waiting, or with `None` that it does not.
    pub(crate) fn report(&self, wait: Option<Wait>) {
        let _ = self.link.shared.send(Some(self.id), &Request::Parked(wait.map(PaddedWait)), &[]);
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if self.is_parked {
            self.report(None);
        }
        self.link.shared.state.lock().by_id.remove(&self.id);
    }
}

/// Appends an answer to those that the writer will flush.
pub(crate) fn push_answer(writer: &mut FrameWriter, id: u64, answer: &Response) -> io::Result<()> {
    let pushed = run_copy(answer.weight(), || {
        writer.push(msg::ANSWER, |out| put_with_id(out, id, |out| answer.put(out)))
    });
    pushed.or_else(|_| {
        let told = without_long_replies(answer);
        writer.push(msg::ANSWER, |out| put_with_id(out, id, |out| told.put(out)))
    })
}

/// What is sent for an answer that fits into no frame. Its commands have run, so it must not be a refusal.
fn without_long_replies(answer: &Response) -> Response {
    /// A batch has about a thousand commands at most, so these always fit.
    const KEPT_LEN_MAX: usize = 256 << 10;
    const TOO_LONG: CommandError = CommandError::known(
        "UNKNOWN The command was executed, but its reply is too large to send between members",
    );
    let Response::Done(next, outcomes) = answer else {
        return Response::Reply(Reply::error(TOO_LONG));
    };
    let kept = |outcome: &Outcome| {
        if outcome.weight() > KEPT_LEN_MAX { TOO_LONG.into() } else { outcome.clone() }
    };
    Response::Done(*next, outcomes.iter().map(kept).collect())
}

/// Parses the body of a request frame.
pub(crate) fn request_of(bytes: Bytes) -> io::Result<(u64, Request)> {
    let (id, body) = split_id(bytes)?;
    Ok((id, Request::read(&body)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_that_is_too_long_is_unknown_and_its_neighbours_are_kept() {
        let replies = [Reply::Integer(1), Reply::bulk(&vec![0; 1 << 20]), Reply::Ok];
        let answer = Response::Done(7, replies.map(Outcome::from).into());
        let Response::Done(7, told) = without_long_replies(&answer) else { panic!("a refusal") };
        let [first, Outcome::Reply { reply: Reply::Error(error), .. }, last] = &told[..] else {
            panic!("{} outcomes, or no error", told.len())
        };
        assert_eq!(
            (first, error.code(), last),
            (&Reply::Integer(1).into(), "UNKNOWN", &Reply::Ok.into())
        );
    }
}
