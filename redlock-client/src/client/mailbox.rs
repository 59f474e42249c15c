//! Keeps what is due for a client's callbacks until a binding collects it. No thread of the client may
//! call Python or JavaScript.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::base::{LockEvent, locked};
use crate::client::builder::Builder;
use crate::net::address::Credentials;

type Answer = Result<Credentials, String>;

/// The events of one client, and its connections that wait for credentials.
#[derive(Clone, Default)]
pub struct Mailbox(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    events: Vec<LockEvent>,
    /// By the place of the node among the URLs.
    connections: BTreeMap<usize, Vec<oneshot::Sender<Answer>>>,
}

impl Mailbox {
    /// Adds the nodes. Those whose places are in `with_provider` ask here for their credentials.
    pub fn add_nodes(&self, builder: Builder, urls: &[String], with_provider: &[usize]) -> Builder {
        urls.iter().enumerate().fold(builder, |builder, (node, url)| {
            if !with_provider.contains(&node) {
                return builder.node(url);
            }
            let mailbox = self.clone();
            builder.node_with_credentials(url, move || mailbox.ask(node))
        })
    }

    fn ask(&self, node: usize) -> impl Future<Output = Answer> + use<> {
        let (sender, answer) = oneshot::channel();
        let mut contents = locked(&self.0);
        let waiting = contents.connections.entry(node).or_default();
        // While a provider hangs, attempts to connect come and go.
        waiting.retain(|connection| !connection.is_closed());
        waiting.push(sender);
        async { answer.await.unwrap_or_else(|_| Err("the client is closed".to_owned())) }
    }

    /// The places of the nodes whose provider should be asked.
    pub fn nodes_without_credentials(&self) -> Vec<usize> {
        locked(&self.0).connections.keys().copied().collect()
    }

    /// Passes a provider's answer to every connection that waits for it now. So a slow answer also
    /// serves the attempt that has replaced the one that asked.
    pub fn answer(&self, node: usize, answer: &Answer) {
        let waiting = locked(&self.0).connections.remove(&node);
        for connection in waiting.into_iter().flatten() {
            // The attempt may have run out of time.
            let _ = connection.send(answer.clone());
        }
    }

    /// Makes the client leave its events here.
    pub fn collect_events(&self, builder: Builder) -> Builder {
        let mailbox = self.clone();
        builder.on_event(move |event| locked(&mailbox.0).events.push(event))
    }

    /// Returns the events since the last call, in their order.
    pub fn take_events(&self) -> Vec<LockEvent> {
        mem::take(&mut locked(&self.0).events)
    }
}
