//! `/events`: the status once a second, and what happens to locks, as server-sent events. A user sees
//! only the locks whose keys it may read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_engine::time::DbIndex;
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::page::{Page, answer};
use super::{commands, status};
use crate::acl::User;
use crate::admin::info;
use crate::node::{Node, Shutdown};
use crate::task;

/// The path of the events.
pub(super) const PATH: &str = "/events";
/// How often the status is sent.
const EVERY: Duration = Duration::from_secs(1);
/// The stream ends after this many events, so that the client authenticates again.
const EVENTS_MAX: usize = 600;
/// Events that wait for a slow reader. While they wait, no new ones are made.
const WAITING_MAX: usize = 2;

/// Begins a stream.
pub(super) fn open(node: &Arc<Node>, user: Arc<User>) -> Response<Page> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    task::spawn(send(Arc::clone(node), user, sender));
    answer(StatusCode::OK, "text/event-stream", Page::Live(receiver))
}

async fn send(node: Arc<Node>, user: Arc<User>, sender: mpsc::Sender<Bytes>) {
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
        // Its permissions may have changed.
        let user = node.acl.get(user.name());
        let Some(user) = user.filter(|user| user.is_enabled() && info::is_open_to(user)) else {
            return;
        };
        let mut text = event("status", &status::of(&node).await);
        let mut events = node.observe.lock_events.after(seen);
        seen = events.last().map_or(seen, |last| last.number);
        events.retain(|event| user.may_read_key(DbIndex(event.db), &event.key));
        if !events.is_empty() {
            let events = events.iter().map(|event| {
                json!({
                    "number": event.number,
                    "unix_ms": event.unix_ms,
                    "db": event.db,
                    "key": commands::bytes(&event.key),
                    "event": event.name,
                })
            });
            text.push_str(&self::event("locks", &Value::Array(events.collect())));
        }
        if sender.send(text.into()).await.is_err() {
            return;
        }
    }
}

fn event(name: &str, data: &Value) -> String {
    // JSON has no line ends outside of strings, and escapes those within.
    format!("event: {name}\ndata: {data}\n\n")
}
