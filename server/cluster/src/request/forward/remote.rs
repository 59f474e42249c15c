//! The way of a sequence to a leader on another node, and how long its replies are waited for.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::peers::REPLY_TIMEOUT;
use crate::peers::link::Link;
use crate::protocol::requests::{GetBatchState, WorksLong};
use crate::protocol::rpc::{Rpc, RpcError, RpcReply};
use crate::request::client::{IfLost, LeaderClient};
use crate::request::recover::IssuedTicket;

/// After this time a follower asks whether its batches are still running.
pub(super) const LONG_RUN: Duration = Duration::from_millis(500);

/// The link and the ticket that all batches of a forwarded sequence share.
pub(super) struct Remote {
    pub(super) leader: NodeId,
    pub(super) link: Arc<Link>,
    /// Whether the link is the one for large requests.
    pub(super) takes_large: bool,
    pub(super) issued: IssuedTicket,
}

/// Ends once the reply to batches of `len` bytes counts as lost: the leader is deposed, or has been silent for too long.
///
/// A script may run for longer than anybody waits for a commit, so the leader is asked whether the batch still runs.
/// These questions also show whether the link still carries anything, and keep `works_long` current.
pub(super) fn watchdog(
    client: &Arc<LeaderClient>,
    &Remote { leader, ref link, ref issued, .. }: &Remote,
    since: Instant,
    len: usize,
    works_long: &Arc<AtomicBool>,
) -> BoxFuture<'static, ()> {
    let client = Arc::clone(client);
    let link = Arc::clone(link);
    let works_long = Arc::clone(works_long);
    let ticket = issued.ticket().number;
    let limit = client.reply_limit(len);
    Box::pin(async move {
        let overdue = async {
            let heard = link.heard();
            let mut deadline = since + limit;
            sleep_until(since + LONG_RUN).await;
            while let until = client.peers.postponed(deadline)
                && Instant::now() < until
            {
                let next = until.min(Instant::now() + client.peers.answer_timeout());
                match ask(&link, &GetBatchState(ticket), next).await {
                    Ok(state) if state.is_running => {
                        deadline = Instant::now() + limit;
                        if let Ok(answer) = ask(&link, &WorksLong { ticket }, next).await {
                            works_long.store(answer, Relaxed);
                        }
                    }
                    Ok(_) => works_long.store(false, Relaxed),
                    Err(_) => {}
                }
                sleep_until(next).await;
            }
            if limit >= REPLY_TIMEOUT {
                client.peers.close_if_broken(leader, &link, heard);
            }
        };
        tokio::select! {
            biased;
            () = overdue => {}
            () = client.deposed(leader, IfLost::Retry) => {}
        }
    })
}

async fn ask<Q: Rpc>(link: &Arc<Link>, question: &Q, until: Instant) -> Result<Q::Reply, RpcError> {
    let response = timeout_at(until, link.ask(question.to_request())).await;
    Q::Reply::from_response(response.map_err(|_| RpcError::NoReply)??)
}
