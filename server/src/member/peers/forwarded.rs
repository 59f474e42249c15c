//! Commands of the server that other members send to this node on behalf of their clients.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_cluster::Refusal;
use holdfast_cluster::protocol::message::{Listeners, Response};
use holdfast_cluster::protocol::requests::Subscriptions;
use holdfast_engine::effects::Audience;
use holdfast_engine::value::glob::Glob;
use holdfast_engine::{CommandError, Reply};

use crate::member::peers;
use crate::node::Node;
use crate::route::table::{Answer, At, Call, RunBy, table};
use crate::route::waiting::Waiting;
use crate::session::{Client, Session};

/// Creates a stand-in for a client of another member.
pub(crate) fn stand_in(node: &Node) -> Arc<Client> {
    let (id, now_us) = (node.next_client_id(), node.clock.monotonic_us());
    Arc::new(Client::new(id, Default::default(), -1, false, now_us))
}

/// Runs a command of the server that only the leader can run, or that names a client of this node.
pub(crate) async fn run(node: &Arc<Node>, args: &[Vec<u8>]) -> Response {
    if let Some(response) = peers::serve(node, args).await {
        return response;
    }
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let entry = table().resolve(&args);
    if !node.mode().leads() && !entry.as_ref().is_ok_and(|entry| entry.at == At::NamedClient) {
        return Response::Refused(Refusal::NotLeader);
    }
    let entry = match entry {
        Ok(entry) => entry,
        Err(error) => return Response::Reply(Reply::error(error)),
    };
    let RunBy::Server(run) = entry.run else {
        return Response::Reply(Reply::error(CommandError::known(
            "ERR not a command of the server",
        )));
    };
    if !matches!(entry.at, At::Leader | At::AsksLeaders | At::NamedClient) {
        return Response::Reply(Reply::error(CommandError::known(
            "ERR this command cannot be forwarded to the leader",
        )));
    }
    // The client's own node has checked its permissions.
    let later = {
        let client = stand_in(node);
        let mut session = Session::new(&node.pubsub, client, &node.acl);
        let mut call =
            Call { node, session: &mut session, args: &args, in_transaction: false, tracked: None };
        match run(&mut call) {
            Answer::Reply(reply) => return Response::Reply(reply),
            Answer::Wait(Waiting::Later(later)) => later,
            _ => return Response::Refused(Refusal::Unknown),
        }
    };
    Response::Reply(later.0.await)
}

/// Returns the channels, counts or patterns that this node's clients are subscribed to.
pub fn look_for_listeners(node: &Node, asked: &Listeners) -> Subscriptions {
    let pubsub = &node.pubsub;
    match asked {
        Listeners::Channels(audience, pattern) => {
            let glob = pattern.as_ref().map(|pattern| Glob::new(pattern));
            Subscriptions::Names(match audience {
                Audience::Channel => pubsub.channels(glob.as_ref()),
                Audience::Shard => pubsub.shard_channels(glob.as_ref()),
            })
        }
        Listeners::Counts(audience, channels) => {
            let count = |channel: &Bytes| match audience {
                Audience::Channel => pubsub.subscriber_count(channel),
                Audience::Shard => pubsub.shard_subscriber_count(channel),
            };
            Subscriptions::Counts(channels.iter().map(|channel| count(channel) as u64).collect())
        }
        Listeners::Patterns => Subscriptions::Names(pubsub.patterns()),
    }
}
