//! Finds the links on which entries are stuck, says so at both ends, and notices when they work again.
//!
//! Invariant: a link is tried only after its bytes have gone unacknowledged, and while no entry waits on it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use holdfast_raft::peers::stalls::{Condition, Flow, Stall};
use holdfast_raft::runtime::notices;
use holdfast_raft::transport::handshake::Purpose;
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::{NodeId, Vote};
use openraft::raft::VoteRequest;
use tokio::time::timeout;

use crate::entry::config::TypeConfig;
use crate::groups::table::Groups;
use crate::peers::stuck::LIKELY_CAUSE;
use crate::peers::{Peers, REPLY_TIMEOUT};

/// How often blocked links are tried, and those to this node looked for.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The length of a trial: two packets even with jumbo frames.
const TRIAL_LEN: usize = 20_000;
/// So many trials run at once, and one is enough to pass. On a lossy link a single one often runs out of time.
const TRIALS: usize = 4;

/// Judges the stalls of all groups that this node leads. It runs before each decision about them.
pub(super) fn review_stalls(groups: &Groups) {
    let peers = groups.peers();
    let stalls = &peers.reach().stalls;
    if !stalls.any() {
        return;
    }
    for (flow, Stall { duration, is_stuck }) in stalls.all() {
        let Flow { to, group } = flow;
        let replica = groups.replica(group).filter(|replica| replica.leads());
        let running = replica.as_ref().and_then(|replica| replica.running());
        let Some(running) = running.filter(|running| running.has_entries_for(to)) else {
            stalls.end(flow);
            continue;
        };
        // A member that is down or cut off tells nothing about its link. A stuck one stays so through a restart.
        if !is_stuck && !running.is_answered_by(to, peers.lost_after()) {
            stalls.end(flow);
        } else if duration >= peers.stuck_after() {
            stalls.declare_stuck(flow);
        }
    }
}

/// Runs until the process ends.
pub(crate) async fn run(groups: Arc<Groups>) {
    let peers = groups.peers();
    let stalls = &peers.reach().stalls;
    let mut ticks = peers.ticks(LOOK_EVERY);
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {}
            () = stalls.suspicion() => {}
        }
        for id in peers.stuck_senders() {
            notices::warn(format!(
                "this node is not ready: {} leads, but its entries do not get through. {LIKELY_CAUSE}",
                describe(peers, id)
            ));
        }
        let answering = stalls.links().into_iter().filter(|(id, _)| peers.answers_probes(*id));
        join_all(answering.map(|(id, condition)| review_link(peers, id, condition))).await;
    }
}

fn describe(peers: &Peers, id: NodeId) -> String {
    format!("node {id} at {}", peers.address_of(id).unwrap_or_default())
}

/// Clears a link that passes a trial, and reports any other. While entries are stuck on it, they are its trial.
async fn review_link(peers: &Peers, id: NodeId, condition: Condition) {
    let stalls = &peers.reach().stalls;
    let limit = REPLY_TIMEOUT + peers.answer_timeout();
    let node = describe(peers, id);
    let trials = select_ok((0..TRIALS).map(|_| Box::pin(try_link(peers, id))));
    if !stalls.is_stuck(id) && timeout(limit, trials).await.is_ok_and(|passed| passed.is_ok()) {
        stalls.clear(id);
        if condition == Condition::Blocked {
            tracing::warn!("the link to {node} carries entries again");
        }
    } else if peers.answers_probes(id) {
        stalls.block(id);
        notices::warn(format!(
            "the link to {node} carries heartbeats, but no entries. {LIKELY_CAUSE}"
        ));
    }
}

/// Sends a long request on a connection of its own, where it holds up nothing else. It is a pre-vote, because that
/// changes nothing, and its receiver ignores the bytes that follow it.
async fn try_link(peers: &Peers, id: NodeId) -> io::Result<()> {
    let addr = peers.address_of(id)?;
    let mut connection = peers.trunks().connect(&addr, &peers.hello(Purpose::Control, id)).await?;
    let request = VoteRequest::<TypeConfig>::new(Vote::new(0, peers.id()), None);
    let asked = connection.ask(msg::PRE_VOTE, |out| {
        msg::put_vote_request(out, &request);
        out.resize(TRIAL_LEN, 0);
    });
    msg::expect(asked.await, msg::VOTED).map(drop)
}
