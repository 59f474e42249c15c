//! Finds the clients of other members for CLIENT. Behind a load balancer each connection of a program
//! may reach another node.

use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_cluster::liveness::{ask_all, is_cut_off};
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_cluster::protocol::rpc::{Rpc, RpcError};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::NodeId;

use crate::member::peers;
use crate::route::waiting::Later;
use crate::route::{Answer, Call, Waiting};
use crate::session::ids::may_belong_to;

/// The other members that a command asks.
#[derive(Default)]
pub(crate) struct Members {
    pub(super) ids: Vec<NodeId>,
    /// Whether one that is down is left out. Otherwise it is an error.
    skips_silent: bool,
}

impl Members {
    /// All of them, if clients take the cluster for one server and the command can wait.
    pub(crate) fn behind_one_address(call: &Call<'_>) -> Self {
        if call.in_transaction { Self::default() } else { Self::in_view(call) }
    }

    /// All of them, if clients take the cluster for one server.
    pub(super) fn in_view(call: &Call<'_>) -> Self {
        let ids = if call.node.shows_cluster() { Vec::new() } else { others(call) };
        Self { ids, skips_silent: true }
    }

    /// Those that may have clients with these ids.
    ///
    /// # Errors
    /// If there are any, and the command cannot wait for them.
    pub(super) fn owners(call: &Call<'_>, clients: &[i64]) -> Result<Self, CommandError> {
        let mut members = Self { ids: others(call), skips_silent: false };
        members.keep_owners(call, clients);
        members.awaitable(call)
    }

    /// The one with this id, unless it is this node.
    ///
    /// # Errors
    /// As [`Members::owners`].
    pub(super) fn only(call: &Call<'_>, id: NodeId) -> Result<Self, CommandError> {
        let ids = others(call).into_iter().filter(|other| *other == id).collect();
        Self { ids, skips_silent: false }.awaitable(call)
    }

    /// Drops those that have no client with one of these ids.
    pub(super) fn keep_owners(&mut self, call: &Call<'_>, clients: &[i64]) {
        let clients = clients.iter().filter_map(|id| u64::try_from(*id).ok());
        let missing: Vec<u64> = clients.filter(|id| call.node.clients.get(*id).is_none()).collect();
        self.ids.retain(|other| missing.iter().any(|id| may_belong_to(*id, *other)));
    }

    /// Checks that the command can wait for them.
    ///
    /// # Errors
    /// If there are any, inside MULTI.
    pub(super) fn awaitable(self, call: &Call<'_>) -> Result<Self, CommandError> {
        if call.in_transaction && !self.ids.is_empty() {
            return Err(CommandError::known(
                "ERR a client of another node cannot be reached from inside MULTI",
            ));
        }
        Ok(self)
    }

    /// Lets them run a command that a member of an older release may refuse, and answers with what `merge` makes of the
    /// replies. It gets `None` for a member that is silent or refuses.
    pub(crate) fn ask_each(
        self,
        call: &Call<'_>,
        args: Vec<Vec<u8>>,
        merge: impl FnOnce(Vec<(NodeId, Option<Reply>)>) -> Reply + Send + 'static,
    ) -> Answer {
        let raft = call.node.mode().raft().filter(|_| !self.ids.is_empty()).map(Arc::clone);
        let Some(raft) = raft else { return merge(Vec::new()).into() };
        let (request, patience) = (RunCommand(args), peers::patience(call.node));
        Answer::Wait(Waiting::Later(Later(Box::pin(async move {
            let answers =
                join_all(self.ids.iter().map(|id| raft.call(*id, &request, patience))).await;
            merge(self.ids.iter().copied().zip(answers.into_iter().map(Result::ok)).collect())
        }))))
    }

    /// Lets them run the command too, and merges their replies into this node's.
    pub(super) fn pass_on(self, call: &Call<'_>, own: Reply) -> Answer {
        let raft = call.node.mode().raft().filter(|_| !self.ids.is_empty()).map(Arc::clone);
        let Some(raft) = raft else { return own.into() };
        let request = RunCommand(call.args.iter().map(|arg| arg.to_vec()).collect());
        if self.skips_silent {
            return ask_reachable(call, self.ids, request, |replies| {
                // A node without the client answers "No such client".
                replies.into_iter().filter(|reply| !reply.is_error()).fold(own, merged)
            });
        }
        let patience = peers::patience(call.node);
        Answer::Wait(Waiting::Later(Later(Box::pin(async move {
            let answers =
                join_all(self.ids.iter().map(|id| raft.call(*id, &request, patience))).await;
            let mut reply = own;
            for (id, answer) in self.ids.iter().zip(answers) {
                match answer {
                    Ok(other) if !other.is_error() => reply = merged(reply, other),
                    Ok(_) | Err(RpcError::Refused(_) | RpcError::Failed(_)) => {
                        return Reply::error(CommandError::new(format!(
                            "ERR node {id} refuses this command from another node: connect to it"
                        )));
                    }
                    Err(_) => {
                        return Reply::error(CommandError::new(format!(
                            "UNKNOWN node {id}, which may have the client, does not answer"
                        )));
                    }
                }
            }
            reply
        }))))
    }
}

/// Answers with what `merge` makes of the replies of these nodes, unless those are only a part.
pub(crate) fn ask<Q: Rpc + Send + Sync + 'static>(
    call: &Call<'_>,
    ids: Vec<NodeId>,
    request: Q,
    merge: impl FnOnce(Vec<Q::Reply>) -> Reply + Send + 'static,
) -> Answer {
    let Some(cluster) = call.node.groups.get().filter(|_| !ids.is_empty()).map(Arc::clone) else {
        return merge(Vec::new()).into();
    };
    Answer::Wait(Waiting::Later(Later(Box::pin(async move {
        ask_all(&cluster.groups, &ids, &request).await.map_or_else(Reply::error, merge)
    }))))
}

/// As [`ask`], for the commands with which an operator inspects and ends clients and scripts. They are needed most
/// without a majority, so they then cover the nodes that still answer.
pub(crate) fn ask_reachable(
    call: &Call<'_>,
    ids: Vec<NodeId>,
    request: RunCommand,
    merge: impl FnOnce(Vec<Reply>) -> Reply + Send + 'static,
) -> Answer {
    let Some(cluster) = call.node.groups.get().filter(|_| !ids.is_empty()).map(Arc::clone) else {
        return merge(Vec::new()).into();
    };
    let patience = peers::patience(call.node);
    Answer::Wait(Waiting::Later(Later(Box::pin(async move {
        let (groups, raft) = (&cluster.groups, cluster.home());
        if is_cut_off(groups) {
            // A call of a node that is down fails at once.
            let answers = join_all(ids.iter().map(|id| raft.call(*id, &request, patience))).await;
            return merge(answers.into_iter().flatten().collect());
        }
        match ask_all(groups, &ids, &request).await {
            Ok(replies) => merge(replies),
            // The majority was lost meanwhile. A KILL must not run twice, so nobody is asked again.
            Err(_) if is_cut_off(groups) => merge(Vec::new()),
            Err(error) => Reply::error(error),
        }
    }))))
}

/// The other members.
pub(crate) fn others(call: &Call<'_>) -> Vec<NodeId> {
    // A command that another member has passed on goes no further.
    let Some(cluster) = call.node.groups.get().filter(|_| !call.session.client.is_stand_in())
    else {
        return Vec::new();
    };
    let own = cluster.home().running().map(|running| running.id);
    cluster.groups.nodes().into_keys().filter(|id| Some(*id) != own).collect()
}

/// Counts add up, lists are joined, and an OK replaces "No such client".
fn merged(reply: Reply, other: Reply) -> Reply {
    match (reply, other) {
        (Reply::Integer(count), Reply::Integer(more)) => Reply::Integer(count + more),
        (Reply::Verbatim(lines), Reply::Verbatim(more)) => {
            Reply::Verbatim([&lines[..], &more[..]].concat().into())
        }
        (_, other) => other,
    }
}
