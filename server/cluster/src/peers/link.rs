//! One persistent connection to another member, with many concurrent requests whose answers arrive
//! in any order.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::transport::frame::{Connection, FrameReader, FrameWriter};
use holdfast_raft::transport::message as msg;
use holdfast_raft::wire::Malformed;
use tokio::sync::{mpsc, oneshot};

use crate::entry::outcome::Outcome;
use crate::protocol::message::{ROLL_CALL, Request, Response, put_with_id, split_id};
use crate::protocol::rpc::RpcError;

/// Frames are collected up to this many bytes before they are written.
const WRITE_LEN_AIM: usize = 256 << 10;

/// Receives the answers to a request.
enum Waiting {
    Once(oneshot::Sender<Response>),
    /// For a parked command, which can get several answers.
    Often(mpsc::UnboundedSender<Response>),
}

#[derive(Default)]
struct Pending {
    by_id: HashMap<u64, Waiting>,
    closed: bool,
}

/// A persistent connection.
pub(crate) struct Link {
    sender: mpsc::UnboundedSender<(u64, Request)>,
    pending: Arc<Mutex<Pending>>,
    next_id: AtomicU64,
    /// Number of answers received.
    heard: Arc<AtomicU64>,
    alive: Arc<AtomicBool>,
    end: tokio::sync::watch::Sender<bool>,
}

fn locked(pending: &Mutex<Pending>) -> MutexGuard<'_, Pending> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Removes a pending request when its sender stops waiting.
struct Entry<'a> {
    link: &'a Link,
    id: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        locked(&self.link.pending).by_id.remove(&self.id);
    }
}

impl Link {
    /// Starts to carry requests over an authenticated connection.
    pub(crate) fn begin(connection: Connection) -> Arc<Self> {
        let (sender, requests) = mpsc::unbounded_channel();
        let (end, ended) = tokio::sync::watch::channel(false);
        let link = Arc::new(Self {
            sender,
            pending: Arc::default(),
            next_id: AtomicU64::new(1),
            heard: Arc::default(),
            alive: Arc::new(AtomicBool::new(true)),
            end,
        });
        let Connection { reader, writer, .. } = connection;
        let (pending, heard) = (Arc::clone(&link.pending), Arc::clone(&link.heard));
        let alive = Arc::clone(&link.alive);
        let sender = link.sender.downgrade();
        tasks::spawn(async move {
            let mut ended = ended;
            let result = tokio::select! {
                biased;
                result = read(reader, &pending, &heard, sender) => result,
                result = write(writer, requests) => result,
                _ = ended.wait_for(|ended| *ended) => Ok(()),
            };
            if let Err(error) = result {
                tracing::debug!("the connection for clients' requests ended: {error}");
            }
            alive.store(false, Release);
            let mut pending = locked(&pending);
            pending.closed = true;
            pending.by_id.clear();
        });
        link
    }

    /// Whether it can still carry requests.
    pub(crate) fn is_alive(&self) -> bool {
        self.alive.load(Acquire)
    }

    /// Number of answers received. If it stops growing while requests are pending, the member hangs
    /// or is cut off.
    pub(crate) fn heard(&self) -> u64 {
        self.heard.load(Relaxed)
    }

    /// Closes it. Pending requests end with [`RpcError::NoReply`].
    pub(crate) fn close(&self) {
        self.alive.store(false, Release);
        let _ = self.end.send(true);
    }

    fn enter(&self, waiting: Waiting) -> Result<u64, RpcError> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut pending = locked(&self.pending);
        if pending.closed {
            return Err(RpcError::NotSent);
        }
        pending.by_id.insert(id, waiting);
        Ok(id)
    }

    /// Sends a request and waits for its answer.
    ///
    /// # Errors
    /// When the connection has ended or ends.
    pub(crate) async fn ask(&self, request: Request) -> Result<Response, RpcError> {
        let (tell, told) = oneshot::channel();
        let id = self.enter(Waiting::Once(tell))?;
        let _entry = Entry { link: self, id };
        self.sender.send((id, request)).map_err(|_| RpcError::NotSent)?;
        told.await.map_err(|_| RpcError::NoReply)
    }

    /// Sends a request that gets several answers. Returns its id and the stream of answers.
    ///
    /// # Errors
    /// When the connection has ended.
    pub(crate) fn follow(
        &self,
        request: Request,
    ) -> Result<(u64, mpsc::UnboundedReceiver<Response>), RpcError> {
        let (tell, answers) = mpsc::unbounded_channel();
        let id = self.enter(Waiting::Often(tell))?;
        self.sender.send((id, request)).map_err(|_| RpcError::NotSent)?;
        Ok((id, answers))
    }

    /// Sends a further message about an earlier request.
    pub(crate) fn say(&self, id: u64, request: Request) {
        let _ = self.sender.send((id, request));
    }

    /// Removes a request that was started with [`Link::follow`].
    pub(crate) fn forget(&self, id: u64) {
        locked(&self.pending).by_id.remove(&id);
    }
}

async fn read(
    mut reader: FrameReader,
    pending: &Mutex<Pending>,
    heard: &AtomicU64,
    sender: mpsc::WeakUnboundedSender<(u64, Request)>,
) -> io::Result<()> {
    while let Some((kind, bytes)) = reader.next().await? {
        if kind != msg::ANSWER {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of kind {kind}"),
            ));
        }
        heard.fetch_add(1, Relaxed);
        let (id, body) = split_id(bytes.freeze())?;
        if id == ROLL_CALL
            && let Some(sender) = sender.upgrade()
        {
            let _ = sender.send((id, Request::Parked(None)));
        }
        let mut pending = locked(pending);
        if let Some(Waiting::Often(tell)) = pending.by_id.get(&id) {
            let tell = tell.clone();
            drop(pending);
            let _ = tell.send(read_response(&body)?);
            continue;
        }
        let waiting = pending.by_id.remove(&id);
        drop(pending);
        if let Some(Waiting::Once(tell)) = waiting {
            let _ = tell.send(read_response(&body)?);
        }
    }
    Ok(())
}

fn read_response(body: &Bytes) -> Result<Response, Malformed> {
    run_copy(body.len(), || Response::read(body))
}

async fn write(
    mut writer: FrameWriter,
    mut requests: mpsc::UnboundedReceiver<(u64, Request)>,
) -> io::Result<()> {
    while let Some((id, request)) = requests.recv().await {
        push_request(&mut writer, id, &request)?;
        // So that the other tasks that are ready share the packet.
        tokio::task::yield_now().await;
        while writer.pushed_len() < WRITE_LEN_AIM
            && let Ok((id, request)) = requests.try_recv()
        {
            push_request(&mut writer, id, &request)?;
        }
        writer.flush().await?;
    }
    Ok(())
}

fn push_request(writer: &mut FrameWriter, id: u64, request: &Request) -> io::Result<()> {
    run_copy(request.len_bytes(), || {
        writer.push(msg::REQUEST, |out| put_with_id(out, id, |out| request.put(out)))
    })
}

/// Sends answers as they become ready, several per write.
pub(crate) async fn write_answers(
    mut writer: FrameWriter,
    mut answers: mpsc::UnboundedReceiver<(u64, Response)>,
) -> io::Result<()> {
    while let Some((id, answer)) = answers.recv().await {
        push_answer(&mut writer, id, &answer)?;
        // So that the other tasks that are ready share the packet.
        tokio::task::yield_now().await;
        while writer.pushed_len() < WRITE_LEN_AIM
            && let Ok((id, answer)) = answers.try_recv()
        {
            push_answer(&mut writer, id, &answer)?;
        }
        writer.flush().await?;
    }
    Ok(())
}

fn push_answer(writer: &mut FrameWriter, id: u64, answer: &Response) -> io::Result<()> {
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
