//! Wakes waiting tasks when their lock is released on a server without queues. That is better than
//! asking again and again.
//!
//! The script that releases a lock publishes a message. Listening on one node is enough, because
//! the release reaches all of them at about the same time. A message can be missed: a lock may
//! expire, or the node may hang. So the tasks still ask again after their delay.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::base::locked;
use crate::net::connection::lane::Lane;
use crate::net::denial::LinkError;
use crate::net::node::Node;
use crate::net::protocol::{CHANNEL, Line, Notice, Reply};

/// How often to leave channels that nobody waits for. If none is left, the connection is closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before listening again after a failure. The user may not be permitted to subscribe.
const FAILURE_DELAY: Duration = Duration::from_secs(5);

/// The bells of one client. They share one connection to one node.
#[derive(Clone, Default)]
pub(crate) struct Bells(Arc<Mutex<State>>);

/// What is heard on the channel of one key.
#[derive(Default)]
pub(crate) struct Bell {
    rung: Notify,
    line: watch::Sender<Line>,
}

impl Bell {
    /// Waits for a ring, which wakes only one task.
    pub(crate) async fn notified(&self) {
        self.rung.notified().await;
    }

    pub(crate) fn line(&self) -> watch::Receiver<Line> {
        self.line.subscribe()
    }

    fn ring(&self) {
        self.rung.notify_one();
        self.line.send_modify(Line::note_release);
    }
}

/// A bell outlasts its waiters, so that the next acquisition knows the line.
#[derive(Default)]
struct Entry {
    bell: Arc<Bell>,
    /// Whether a task has waited for it since the last sweep.
    was_awaited: bool,
}

impl Entry {
    fn is_held(&self) -> bool {
        Arc::strong_count(&self.bell) > 1
    }
}

struct Listener {
    node: usize,
    /// Tells the task which keys to add. Dropping it ends the task.
    keys: mpsc::UnboundedSender<Bytes>,
}

#[derive(Default)]
struct State {
    by_key: HashMap<Bytes, Entry>,
    listener: Option<Listener>,
    failed_at: Option<Instant>,
}

impl State {
    fn forget_lines(&mut self) {
        self.by_key.retain(|_, entry| entry.is_held());
        for entry in self.by_key.values() {
            entry.bell.line.send_modify(|line| line.reset(None));
        }
    }
}

impl Bells {
    /// Returns the bell of `key`, and begins to listen on `node` if no task does so yet.
    ///
    /// Call this again before each wait, because listening may have ended, and keep the bell from
    /// one wait to the next: a new one rings at once.
    pub(crate) fn of(&self, key: &Bytes, node: &Arc<Node>) -> Arc<Bell> {
        let mut state = locked(&self.0);
        let is_new = !state.by_key.contains_key(key);
        let entry = state.by_key.entry(key.clone()).or_default();
        entry.was_awaited = true;
        let bell = Arc::clone(&entry.bell);
        let place = node.config().place;
        let has_failed = state.failed_at.is_some_and(|at| at.elapsed() < FAILURE_DELAY);
        match state.listener.as_ref().filter(|listener| listener.node == place) {
            // The channel is closed if the task has ended.
            Some(listener) if has_failed || !listener.keys.is_closed() => {
                if is_new {
                    // If the task has ended, a later call starts another.
                    let _ = listener.keys.send(key.clone());
                }
            }
            _ => {
                state.forget_lines();
                let (keys, added) = mpsc::unbounded_channel();
                state.listener = Some(Listener { node: place, keys });
                state.failed_at = None;
                tokio::spawn(self.clone().listen(Arc::clone(node), added));
            }
        }
        bell
    }

    /// The bell of `key`, if a task has recently waited for it.
    pub(crate) fn existing(&self, key: &[u8]) -> Option<Arc<Bell>> {
        locked(&self.0).by_key.get(key).map(|entry| Arc::clone(&entry.bell))
    }

    /// Wakes one of the tasks that wait for the bell of `key`.
    pub(crate) fn ring(&self, key: &[u8]) {
        if let Some(bell) = self.existing(key) {
            bell.ring();
        }
    }

    /// Rings the bells until nobody waits any more.
    async fn listen(self, node: Arc<Node>, mut keys: mpsc::UnboundedReceiver<Bytes>) {
        if let Err(why) = self.hear_all(&node, &mut keys).await
            && !keys.is_closed()
        {
            tracing::debug!(node = node.label(), %why, "releases cannot be heard");
            let mut state = locked(&self.0);
            state.failed_at = Some(Instant::now());
            state.forget_lines();
        }
    }

    async fn hear_all(
        &self,
        node: &Node,
        keys: &mut mpsc::UnboundedReceiver<Bytes>,
    ) -> Result<(), LinkError> {
        let mut lane = node.lanes().take(node.config()).await?;
        let present: Vec<Bytes> = locked(&self.0).by_key.keys().cloned().collect();
        send(&mut lane, b"SUBSCRIBE", &present).await?;
        let mut sweep_at = Instant::now() + SWEEP_INTERVAL;
        let mut is_alive = false;
        loop {
            tokio::select! {
                biased;
                key = keys.recv() => match key {
                    Some(key) => send(&mut lane, b"SUBSCRIBE", &[key]).await?,
                    None => return Ok(()),
                },
                message = lane.message() => {
                    self.hear(node.config().place, &message?)?;
                    is_alive = true;
                }
                () = sleep_until(sweep_at) => {
                    let Some(unused) = self.sweep() else { return Ok(()) };
                    if !std::mem::take(&mut is_alive) {
                        return Err("silent".into());
                    }
                    send(&mut lane, b"UNSUBSCRIBE", &unused).await?;
                    lane.send(&[b"PING"]).await?;
                    sweep_at = Instant::now() + SWEEP_INTERVAL;
                }
            }
        }
    }

    /// Rings the bell that a message is for.
    fn hear(&self, node: usize, message: &Reply) -> Result<(), LinkError> {
        let fields = match message {
            Reply::Error(text) => return Err(text.as_str().into()),
            Reply::List(fields) | Reply::Push(fields) => fields,
            _ => return Ok(()),
        };
        let [Reply::Text(kind), Reply::Text(channel), content] = fields.as_slice() else {
            return Ok(());
        };
        let Some(bell) = channel.strip_prefix(CHANNEL).and_then(|key| self.existing(key)) else {
            return Ok(());
        };
        match (kind.as_ref(), content) {
            (b"subscribe", _) => {
                bell.line.send_modify(|line| line.reset(Some(node)));
                // The lock may have been released before.
                bell.ring();
            }
            (b"message", Reply::Text(text)) => match Notice::decode(text) {
                Some(notice) => bell.line.send_modify(|line| line.note(notice)),
                None => bell.ring(),
            },
            _ => {}
        }
        Ok(())
    }

    /// Forgets the keys that nobody waits for, and returns them. `None` if no others are left; the
    /// next call of [`of`](Self::of) then starts to listen anew.
    fn sweep(&self) -> Option<Vec<Bytes>> {
        let mut state = locked(&self.0);
        let mut unused = Vec::new();
        state.by_key.retain(|key, entry| {
            let is_used = std::mem::take(&mut entry.was_awaited) || entry.is_held();
            if !is_used {
                unused.push(key.clone());
            }
            is_used
        });
        if state.by_key.is_empty() {
            state.listener = None;
            return None;
        }
        Some(unused)
    }
}

/// Subscribes to the channels of these keys, or leaves them.
async fn send(lane: &mut Lane, command: &[u8], keys: &[Bytes]) -> Result<(), LinkError> {
    if keys.is_empty() {
        return Ok(());
    }
    let channels: Vec<Vec<u8>> = keys.iter().map(|key| [CHANNEL, key].concat()).collect();
    let names = channels.iter().map(Vec::as_slice);
    lane.send(&std::iter::once(command).chain(names).collect::<Vec<_>>()).await
}
