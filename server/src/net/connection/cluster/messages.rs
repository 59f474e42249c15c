//! Sends a connection's messages to all nodes without the log, and answers them.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_cluster::protocol::message::Publication;
use holdfast_cluster::{Cluster, Refusal, liveness};
use holdfast_engine::Reply;
use holdfast_raft::runtime::threads::park_while;

use super::queue::{CommandQueue, Slot};
use crate::net::connection::state::{Connection, End};

/// What has become of a message.
#[derive(Clone)]
enum Outcome {
    Delivered { receivers: i64, took_ns: u64 },
    Refused(Refusal),
}

/// The messages that have been sent, and whose replies wait for those of the reads between them.
#[derive(Default)]
pub(super) struct Messages {
    outcomes: VecDeque<Outcome>,
    /// Whether some node lacks the client's last message, which one in the log would then overtake.
    pub(super) is_late: bool,
}

impl Messages {
    /// Answers the message at the front of the queue. If that has yet to be sent, those behind the next `answered` reads go with it.
    pub(super) async fn answer_next(
        &mut self,
        connection: &mut Connection,
        cluster: &Cluster,
        queue: &mut CommandQueue,
        answered: impl FnOnce() -> usize,
    ) -> Result<(), End> {
        // A client that gets no more replies must be able to send its commands again.
        if self.outcomes.is_empty() && !connection.has_dropped_reply {
            self.send(connection, cluster, queue.take_publications(answered())).await?;
        }
        let Some(Slot::Message(entry, command)) = queue.pop() else {
            unreachable!("Invariant: a message is next")
        };
        match self.outcomes.pop_front() {
            Some(Outcome::Delivered { receivers, took_ns }) => {
                let args = command.args();
                let Connection { node, session, scratch, .. } = connection;
                scratch.tally.note(node, &session.client, (entry, &args), took_ns, false);
                connection.answer_in_order(entry, &args, &Reply::Integer(receivers));
            }
            Some(Outcome::Refused(refusal)) => {
                connection.reply_in_order(&Reply::error(refusal.into()));
            }
            None => {}
        }
        if self.outcomes.is_empty() {
            self.outcomes = VecDeque::new();
        }
        queue.recycle(command);
        Ok(())
    }

    async fn send(
        &mut self,
        connection: &mut Connection,
        cluster: &Cluster,
        messages: Vec<Publication>,
    ) -> Result<(), End> {
        let count = messages.len();
        if liveness::is_cut_off(&cluster.groups) || !knows_all_nodes(connection, cluster).await? {
            self.refuse(count, Refusal::NoQuorum);
            return Ok(());
        }
        if !std::mem::replace(&mut connection.has_published, true) {
            connection.finishing(cluster.publisher.report_gaps()).await?;
        }
        let began_ns = connection.scratch.tally.now_ns(&connection.node);
        let behind = connection.session.position.take_news();
        let elsewhere =
            connection.finishing(cluster.publisher.publish_elsewhere(&behind, &messages)).await;
        // This node comes last, so that a client that receives its own message gets the reply
        // first. Its subscribers get the messages even if the publisher has gone.
        let mut counts = cluster.subscribers.publish_here(&behind, messages).await;
        let elsewhere = match elsewhere? {
            Ok(receipts) => receipts,
            Err(refusal) => {
                self.refuse(count, refusal);
                return Ok(());
            }
        };
        counts.iter_mut().zip(elsewhere.counts).for_each(|(count, more)| *count += more);
        let took_ns =
            connection.scratch.tally.elapsed_ns(&connection.node, began_ns) / count as u64;
        self.outcomes.extend(counts.into_iter().map(|receivers| Outcome::Delivered {
            receivers: i64::try_from(receivers).unwrap_or(i64::MAX),
            took_ns,
        }));
        self.is_late = !elsewhere.is_complete;
        Ok(())
    }

    fn refuse(&mut self, count: usize, refusal: Refusal) {
        self.outcomes.resize(count, Outcome::Refused(refusal));
        self.is_late = true;
    }
}

/// A node that is joining knows the others only once its log names itself. Until then a message would reach nobody.
async fn knows_all_nodes(connection: &mut Connection, cluster: &Cluster) -> Result<bool, End> {
    let own = cluster.home().running().map(|running| running.id);
    let is_joining = || own.is_none_or(|own| !cluster.groups.nodes().contains_key(&own));
    if connection.has_published || !is_joining() {
        return Ok(true);
    }
    let limit = Duration::from_millis(connection.node.settings.raft_wait_timeout_ms());
    Ok(connection.finishing(tokio::time::timeout(limit, park_while(is_joining))).await?.is_ok())
}
