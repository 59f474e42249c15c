//! RAFT.CLUSTER LOCATE: what a node tells those that want to join it, or to found a cluster with it.

use data_encoding::BASE64;
use holdfast_engine::command::{Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::{CommandError, Reply};

use crate::member::forming::locate::{PROOFS_MAX, WRONG_SECRET};
use crate::member::forming::logins::{self, WRONG_PASSWORD, proof_of};
use crate::member::forming::terms::Terms;
use crate::observe::Counter;
use crate::route::{Answer, At, Call, ServerCommand};

/// `RAFT.CLUSTER LOCATE proof [proof]`: the fields of INFO that a joining node needs. It sends a
/// second proof if it has `raft-secret-alternate`, or a password and no secret.
fn locate(call: &mut Call<'_>) -> Answer {
    let Some(raft) = call.node.mode().raft() else {
        return CommandError::known("ERR Raft is off on this node").into();
    };
    if call.args.len() > 2 + PROOFS_MAX {
        return CommandError::SYNTAX.into();
    }
    let parse = |text: &&[u8]| u64::from_str_radix(str::from_utf8(text).ok()?, 16).ok();
    let proofs: Vec<u64> = call.args[2..].iter().filter_map(parse).collect();
    let knows_secret = proofs.contains(&proof_of(raft.peers().secret()));
    if !knows_secret || !logins::admits(call.node, &proofs) {
        call.node.observe.stats.count(Counter::AuthFailures);
        return CommandError::known(if knows_secret { WRONG_PASSWORD } else { WRONG_SECRET })
            .into();
    }
    let status = raft.monitor.status();
    let leader = status.leader.as_ref().map_or("", |(_, leader)| &leader.raft_addr);
    let (run_id, role) = (&call.node.run_id, status.role);
    let mut text = format!("run_id:{run_id}\r\nraft_role:{role}\r\nraft_leader_raft:{leader}\r\n");
    let card = call.node.presence.card(call.node.groups.get().map(|cluster| &*cluster.gossip));
    text += &format!("raft_card:{}\r\n", BASE64.encode(&card.to_bytes()));
    // After the card, so that no card of a member comes without terms.
    if let Some(terms) = Terms::of(call.node) {
        text += &format!("raft_terms:{}\r\n", terms.encode());
    }
    Reply::Verbatim(text.into()).into()
}

/// The row of RAFT.CLUSTER LOCATE.
pub(super) const ROW: ServerCommand = ServerCommand::new(
    Command::server("locate", -3, Group::Cluster)
        .of("raft.cluster")
        .flags(Flags::NO_AUTH.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE))
        .passwords(|args, hide| (2..args.len()).for_each(hide))
        .doc(
            "7.2.4",
            "O(N) where N is the number of members",
            "proof [alternate-proof]",
            "Tells a joining node that knows raft-secret where the leader is.",
        )
        .differs("ours; RAFT.CLUSTER JOIN sends it"),
    At::Here,
    locate,
);
