//! `/events`: the status once a second, and what happens to locks, as server-sent events. A user sees
//! only the locks whose keys it may read.
//!
//! The stream ends as soon as its credentials are no longer valid, or its user has other permissions.
//!
//! `/lock-events` has the last events in one answer. The console asks for that, because a browser has only six
//! connections to a server for all its tabs, and each stream would keep one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_engine::time::DbIndex;
use hyper::{HeaderMap, Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::access::{self, Access};
use super::page::{self, Page, answer};
use super::peer::Peer;
use super::{local_client, status};
use crate::acl::User;
use crate::node::{Node, Shutdown};
use crate::observe::lock_events::LockEvent;
use crate::task;

/// The path of the events.
pub(super) const PATH: &str = "/events";
/// The path of the last events of locks.
pub(super) const LAST_PATH: &str = "/lock-events";
/// How often the status is sent.
const EVERY: Duration = Duration::from_secs(1);
/// The stream ends after this many events, so that a forgotten reader does not stay for ever.
const EVENTS_MAX: usize = 600;
/// Events that wait for a slow reader. While they wait, no new ones are made.
const WAITING_MAX: usize = 2;

/// Who has opened a stream.
struct Reader {
    peer: Arc<Peer>,
    /// The headers of its request, with its credentials.
    headers: HeaderMap,
    user: Arc<User>,
}

impl Reader {
    /// Whether its request would still be admitted, and with the same permissions.
    fn is_unchanged(&self, node: &Node) -> bool {
        let user = access::of(node, &self.peer, &self.headers).and_then(Access::user);
        user.is_ok_and(|user| user.rules() == self.user.rules())
    }
}

/// Begins a stream.
pub(super) fn open(
    node: &Arc<Node>,
    peer: &Arc<Peer>,
    headers: &HeaderMap,
    user: Arc<User>,
) -> Response<Page> {
    let reader = Reader { peer: Arc::clone(peer), headers: headers.clone(), user };
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    task::spawn(send(Arc::clone(node), reader, sender));
    answer(StatusCode::OK, "text/event-stream", Page::Live(receiver))
}

async fn send(node: Arc<Node>, reader: Reader, sender: mpsc::Sender<Bytes>) {
    let mut shutdown = node.shutdown_signal();
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut seen = 0;
    for _ in 0..EVENTS_MAX {
        tokio::select! {
            _ = ticks.tick() => {}
            () = sender.closed() => return,
            _ = shutdown.wait_for(|state| *state == Shutdown::Requested) => return,
        }
        if !reader.is_unchanged(&node) {
            return;
        }
        let mut text = event("status", &status::of(&node).await);
        let events = node.observe.lock_events.after(seen);
        seen = events.last().map_or(seen, |last| last.number);
        let shown = visible_to(&reader.user, &events);
        if !shown.is_empty() {
            text.push_str(&event("locks", &Value::Array(shown)));
        }
        if sender.send(text.into()).await.is_err() {
            return;
        }
    }
}

/// Answers with all events of locks that the node keeps, oldest first.
pub(super) fn last(node: &Node, user: &User) -> Response<Page> {
    let shown = visible_to(user, &node.observe.lock_events.after(0));
    page::json(StatusCode::OK, &Value::Array(shown))
}

fn visible_to(user: &User, events: &[LockEvent]) -> Vec<Value> {
    let visible = events.iter().filter(|event| user.may_read_key(DbIndex(event.db), &event.key));
    let shown = visible.map(|event| {
        json!({
            "number": event.number,
            "unix_ms": event.unix_ms,
            "db": event.db,
            "key": local_client::bytes(&event.key),
            "event": event.name,
        })
    });
    shown.collect()
}

fn event(name: &str, data: &Value) -> String {
    // JSON has no line ends outside of strings, and escapes those within.
    format!("event: {name}\ndata: {data}\n\n")
}
