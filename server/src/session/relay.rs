//! Invalidations that wait to be sent to a client of another node. `member::peers::redirect` sends them.

use std::sync::Arc;

use holdfast_resp::Protocol;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::pubsub::PushMessage;

/// Beyond this many bytes, one invalidation of all keys replaces those that wait.
const QUEUE_LEN_MAX: usize = 1 << 20;

/// The invalidations of this node's tracking clients for one client of another node.
#[derive(Debug)]
pub struct Relay {
    /// The id of that client.
    pub target: u64,
    /// Tells this relay from earlier ones for the same client, which may have lost invalidations.
    pub token: u64,
    queue: Mutex<Queue>,
    wakeup: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    messages: Vec<Arc<PushMessage>>,
    len_bytes: usize,
}

impl Relay {
    /// An empty relay.
    #[must_use]
    pub fn new(target: u64, token: u64) -> Self {
        Self { target, token, queue: Mutex::default(), wakeup: Notify::new() }
    }

    /// Queues an invalidation.
    pub fn push(&self, message: &Arc<PushMessage>) {
        let mut queue = self.queue.lock();
        queue.len_bytes += message.encoded(Protocol::Resp2).len();
        if queue.len_bytes > QUEUE_LEN_MAX {
            let messages = vec![Arc::new(PushMessage::invalidation_of_all())];
            *queue = Queue { messages, len_bytes: 0 };
        } else {
            queue.messages.push(Arc::clone(message));
        }
        self.wakeup.notify_one();
    }

    /// Waits for an invalidation.
    pub async fn pushed(&self) {
        self.wakeup.notified().await;
    }

    /// Empties the queue.
    pub fn take(&self) -> Vec<Arc<PushMessage>> {
        std::mem::take(&mut *self.queue.lock()).messages
    }
}
