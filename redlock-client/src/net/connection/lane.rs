//! Lanes: connections that wait in a server's queues, or for messages.
//!
//! LOCK.ACQUIRE … BLOCK delays all later commands on its connection, and SUBSCRIBE forbids most of
//! them. So neither can share the node's main connection. Lanes are few, whatever the number of
//! waiting tasks, and those in queues are kept for the next wait.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::base::{Event, Ttl, locked};
use crate::net::address::Identity;
use crate::net::connection::closing::undo_and_reset;
use crate::net::connection::link::Link;
use crate::net::connection::locate;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::LinkError;
use crate::net::protocol::{
    Answer, Cause, Claim, Dialect, Outcome, Reply, Verb, encode, granted, is_not_here, quarantine,
    refusal, write_acquire_one, write_release_one,
};
use crate::net::transport::Closing;

/// Most lanes per node. Together with the main connection a process has at most four connections to
/// a node.
pub(crate) const LANES_MAX: usize = 3;
/// Delay before CLIENT UNBLOCK is repeated: it may arrive before the wait that it should end. It
/// doubles each time.
const UNBLOCK_DELAY: Duration = Duration::from_millis(2);
/// After this time a lane whose wait does not end is closed.
const UNBLOCK_PATIENCE: Duration = Duration::from_millis(250);

/// The lanes of one node.
pub(crate) struct Lanes {
    places: Arc<Semaphore>,
    idle: Mutex<Vec<Lane>>,
}

/// One open lane, and the right to use it.
pub(crate) struct Lane {
    link: Link,
    /// The connection's id on the server, by which another connection can end its wait.
    client_id: Option<i64>,
    place: Option<OwnedSemaphorePermit>,
    /// Whether the server has answered "not here".
    is_stale: bool,
    /// Changes when the main connection gives up its server.
    moves: watch::Receiver<()>,
}

/// One request to wait.
pub(crate) struct Wait<'a> {
    pub(crate) claim: &'a Claim,
    pub(crate) node: usize,
    /// Index of the claim's key to wait for.
    pub(crate) key: usize,
    /// LOCK.ACQUIRE's arguments: lifetime, time to wait, time already waited.
    pub(crate) ttl: Ttl,
    pub(crate) block: Duration,
    pub(crate) age: Duration,
}

/// Why a wait has ended without an answer. The lane is of no further use.
pub(crate) enum WaitError {
    /// The server has the request, and only closing the connection ends it.
    MustClose,
    /// The request may be anywhere on its way.
    Lost(LinkError),
}

impl From<LinkError> for WaitError {
    fn from(why: LinkError) -> Self {
        Self::Lost(why)
    }
}

impl Lanes {
    pub(crate) fn new() -> Self {
        Self { places: Arc::new(Semaphore::new(LANES_MAX)), idle: Mutex::default() }
    }

    /// Waits for a free lane, in order of arrival, and connects it if necessary.
    ///
    /// # Cancel safety
    /// Safe to drop.
    pub(crate) async fn take(&self, config: &NodeConfig) -> Result<Lane, LinkError> {
        // The semaphore is never closed.
        let place = Arc::clone(&self.places).acquire_owned().await.ok();
        loop {
            let idle = locked(&self.idle).pop();
            let Some(mut lane) = idle else { break };
            // The server may have closed it, or its runtime may have ended.
            let has_moved = lane.moves.has_changed().unwrap_or(true);
            if !lane.is_stale && !has_moved && lane.is_open() {
                lane.place = place;
                return Ok(lane);
            }
        }
        let moves = config.routes.moves();
        // The main connection watches its server, and can end waits there.
        let link = match locate::join_main(config).await {
            Some(joined) => joined?,
            None => locate::connect(config).await?,
        };
        config.peers.check(config.place, link.identity)?;
        config.counters.count(Event::connected);
        Ok(Lane { link, client_id: None, place, is_stale: false, moves })
    }

    /// Whether a wait could begin without waiting for a lane.
    pub(crate) fn has_room(&self) -> bool {
        self.places.available_permits() > 0
    }

    /// Keeps the lane for the next wait.
    pub(crate) fn give_back(&self, mut lane: Lane) {
        // The place is free only once the lane is idle: otherwise the next task would connect anew.
        let place = lane.place.take();
        locked(&self.idle).push(lane);
        drop(place);
    }
}

impl Lane {
    /// Whether the connection is open and silent, as it must be between two waits.
    fn is_open(&mut self) -> bool {
        let mut byte = [0];
        let mut buffer = ReadBuf::new(&mut byte);
        let mut context = Context::from_waker(Waker::noop());
        matches!(
            Pin::new(&mut self.link.stream).poll_read(&mut context, &mut buffer),
            Poll::Pending
        )
    }

    pub(crate) fn identity(&self) -> Identity {
        self.link.identity
    }

    /// Whether the server has queues.
    pub(crate) fn has_queues(&self) -> bool {
        self.link.dialect == Dialect::Native
    }

    /// Sends a command. Its reply comes with the [messages](Self::message).
    pub(crate) async fn send(&mut self, command: &[&[u8]]) -> Result<(), LinkError> {
        let mut output = BytesMut::new();
        encode(&mut output, command);
        self.link.send(&mut output).await
    }

    /// Waits for the next reply or push message.
    ///
    /// # Cancel safety
    /// Safe to drop and to call again.
    pub(crate) async fn message(&mut self) -> Result<Reply, LinkError> {
        self.link.message().await
    }

    /// Waits in the server's queue. Returns `None` if the time to wait is over.
    ///
    /// If the claim is abandoned meanwhile, ends the wait and releases what was granted. `unblock`
    /// sends a request over the node's main connection.
    ///
    /// # Errors
    /// The claim may then still be granted. Pass the error to [`give_up`](Self::give_up).
    pub(crate) async fn wait(
        &mut self,
        wait: &Wait<'_>,
        silence_timeout: Duration,
        unblock: impl Fn(Verb),
    ) -> Result<Option<Outcome>, WaitError> {
        let Wait { claim, node, .. } = *wait;
        let mut output = BytesMut::new();
        let mut asks_id = self.client_id.is_none();
        if asks_id {
            encode(&mut output, &[b"CLIENT", b"ID"]);
        }
        // At least 1, because BLOCK 0 means without limit.
        let block = wait.block.as_millis().max(1).to_string();
        let age = wait.age.as_millis().to_string();
        let options: [&[u8]; 4] = [b"BLOCK", block.as_bytes(), b"AGE", age.as_bytes()];
        write_acquire_one(&mut output, claim, wait.key, wait.ttl, &options);
        claim.tracker[node].mark_asked();
        self.link.set_closing(Closing::Reset);
        let late = || LinkError::from("no answer in time");
        let answered_by = Instant::now() + wait.block + silence_timeout;
        let sent = timeout_at(answered_by, self.link.send(&mut output)).await;
        sent.map_err(|_| late())??;
        let mut close_at = answered_by;
        let mut unblock_at: Option<Instant> = None;
        let mut delay = UNBLOCK_DELAY;
        let mut has_released = false;
        let reply = loop {
            let wake_at = unblock_at.unwrap_or(close_at).min(close_at);
            tokio::select! {
                biased;
                reply = self.link.reply() => match reply? {
                    Reply::Int(id) if asks_id => {
                        (self.client_id, asks_id) = (Some(id), false);
                    }
                    // The id is a secret here. The lane works without it.
                    Reply::Error(_) if asks_id => asks_id = false,
                    reply => break reply,
                },
                _ = self.moves.changed() => {
                    return Err(WaitError::Lost("the server has stopped serving".into()));
                }
                () = claim.tracker.abandoned(), if unblock_at.is_none() => {
                    close_at = close_at.min(Instant::now() + UNBLOCK_PATIENCE);
                    unblock_at = Some(Instant::now());
                }
                () = sleep_until(wake_at) => {
                    if Instant::now() >= close_at {
                        return Err(WaitError::Lost(late()));
                    }
                    if let (Some(client_id), Some(server)) = (self.client_id, self.link.identity.server) {
                        unblock(Verb::Unblock { client_id, server });
                    } else if !asks_id {
                        return Err(WaitError::MustClose);
                    }
                    // The request may be stuck in a proxy, and the process may be about to end.
                    if !std::mem::replace(&mut has_released, true) {
                        timeout_at(close_at, self.send_release(wait)).await.map_err(|_| late())??;
                    }
                    unblock_at = Some(Instant::now() + delay);
                    delay *= 2;
                }
            }
        };
        self.link.set_closing(Closing::Deliver);
        if matches!(&reply, Reply::Error(text) if text.starts_with("UNKNOWN")) {
            // The old leader may have logged the grant, so the mark stays.
            return Err(WaitError::Lost("the leader was lost".into()));
        }
        if has_released || claim.tracker.is_abandoned() && granted(&reply).is_some() {
            let released = async {
                if !has_released {
                    self.send_release(wait).await?;
                }
                self.link.reply().await
            };
            timeout(silence_timeout, released).await.map_err(|_| late())??;
        }
        claim.tracker[node].mark_answered();
        self.is_stale = matches!(&reply, Reply::Error(text) if is_not_here(text));
        Ok(match reply {
            Reply::Nil => None,
            Reply::Error(text) => Some(match quarantine(&text) {
                Some(left) => Ok(Answer::Quarantined(left)),
                None => Err(refusal(&text)),
            }),
            reply => Some(match granted(&reply) {
                Some(token) => Ok(Answer::Granted(token)),
                None => Err(Cause::Protocol(format!("{reply:?}"))),
            }),
        })
    }

    /// Sends the release of an abandoned wait. The one over the main connection may come before the
    /// grant. It may also come after this one, and find nothing.
    async fn send_release(&mut self, wait: &Wait<'_>) -> Result<(), LinkError> {
        let Wait { claim, node, key, .. } = *wait;
        claim.tracker[node].mark_freed();
        let mut output = BytesMut::new();
        write_release_one(&mut output, claim, &claim.keys[key]);
        self.link.send(&mut output).await
    }

    /// Closes the lane so that its wait for `claim` leaves nothing behind. Returns the cause to report.
    pub(crate) fn give_up(
        mut self,
        config: &Arc<NodeConfig>,
        claim: &Arc<Claim>,
        ttl: Ttl,
        error: WaitError,
    ) -> Cause {
        Cause::Disconnected(match error {
            WaitError::MustClose => {
                self.link.set_closing(Closing::Deliver);
                "the wait cannot be ended otherwise".to_owned()
            }
            WaitError::Lost(why) => {
                claim.tracker[config.place].mark_stray(Some(ttl));
                undo_and_reset(self.link, Arc::clone(config), vec![Arc::clone(claim)]);
                why.to_string()
            }
        })
    }
}
