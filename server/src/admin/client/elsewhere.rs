//! CLIENT KILL and CLIENT UNBLOCK for the clients of other members. Behind a load balancer each
//! connection of a program may reach another node.

use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_cluster::protocol::rpc::RpcError;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::NodeId;

use crate::route::waiting::Later;
use crate::route::{Answer, Call, Waiting, peers};
use crate::session::ids::may_belong_to;

/// The other members that may have clients with these ids.
///
/// # Errors
/// If there are any, and the command cannot wait for them.
pub(super) fn owners(call: &Call<'_>, ids: &[i64]) -> Result<Vec<NodeId>, CommandError> {
    let node = call.node;
    let own = node.replica.raft().and_then(|raft| raft.running()).map(|running| running.id);
    // A command that another member has passed on goes no further.
    let Some(cluster) = node.groups.get().filter(|_| !call.session.client.is_stand_in()) else {
        return Ok(Vec::new());
    };
    let ids = ids.iter().filter_map(|id| u64::try_from(*id).ok());
    let missing: Vec<u64> = ids.filter(|id| node.clients.get(*id).is_none()).collect();
    let mut owners: Vec<NodeId> = cluster.groups.nodes().into_keys().collect();
    owners
        .retain(|other| Some(*other) != own && missing.iter().any(|id| may_belong_to(*id, *other)));
    if call.in_transaction && !owners.is_empty() {
        return Err(CommandError::known(
            "ERR a client of another node cannot be reached from inside MULTI",
        ));
    }
    Ok(owners)
}

/// Lets `owners` run the command too. The reply is the sum of their counts and this node's.
pub(super) fn pass_on(call: &Call<'_>, owners: Vec<NodeId>, own_count: i64) -> Answer {
    let raft = call.node.replica.raft().filter(|_| !owners.is_empty()).map(Arc::clone);
    let Some(raft) = raft else { return Reply::Integer(own_count).into() };
    let request = RunCommand(call.args.iter().map(|arg| arg.to_vec()).collect());
    let patience = peers::patience(call.node);
    Answer::Wait(Waiting::Later(Later(Box::pin(async move {
        let answers = join_all(owners.iter().map(|id| raft.call(*id, &request, patience))).await;
        let mut count = own_count;
        for (id, answer) in owners.iter().zip(answers) {
            match answer {
                Ok(Reply::Integer(more)) => count += more,
                // A release that refuses the command gives out no such ids.
                Ok(_) | Err(RpcError::Refused(_)) => {}
                Err(_) => {
                    return Reply::error(CommandError::new(format!(
                        "UNKNOWN node {id}, which may have the client, does not answer"
                    )));
                }
            }
        }
        Reply::Integer(count)
    }))))
}
