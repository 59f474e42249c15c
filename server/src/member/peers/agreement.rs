//! Exchanges the settings that must agree with the other members.

use futures_util::future::join_all;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_cluster::protocol::rpc::RpcError;
use holdfast_config::directive::Directive;
use holdfast_config::table::is_sensitive;
use holdfast_engine::Reply;
use holdfast_raft::transport::handshake::Secret;

use super::members::{self, ANNOUNCE_EVERY};
use crate::node::Node;
use crate::node::agreement::{Difference, SENTINEL, USERS, Values};
use crate::node::sentinel;

/// Brings the id of a member, and then names and values. The answer has the receiver's names and values.
pub(crate) const SETTINGS: &[u8] = b"member.settings";

fn own_values(node: &Node, cluster: u64) -> Values {
    let salt = Secret::new(&cluster.to_le_bytes());
    let digest = |secret: &[u8]| salt.derive(secret).to_string().into_bytes();
    let users: Vec<_> = node.acl.all().iter().map(|user| user.line()).collect();
    let answers_sentinel = if sentinel::is_on(&node.settings) { "yes" } else { "no" };
    let mut values = Values::from([
        (USERS.to_owned(), digest(&users.join(&b'\n'))),
        (SENTINEL.to_owned(), answers_sentinel.into()),
    ]);
    for (name, value) in node.config.changed(Directive::must_agree) {
        let value = if is_sensitive(name.as_bytes()) { digest(&value) } else { value };
        values.insert(name.to_owned(), value);
    }
    values
}

fn encode(values: Values) -> impl Iterator<Item = Vec<u8>> {
    values.into_iter().flat_map(|(name, value)| [name.into_bytes(), value])
}

fn decode(words: &[Vec<u8>]) -> Values {
    let pairs = words.as_chunks::<2>().0.iter();
    pairs.map(|[name, value]| (String::from_utf8_lossy(name).into(), value.clone())).collect()
}

fn decode_reply(words: &[Reply]) -> Values {
    let bytes =
        |word: &Reply| if let Reply::Bulk(word) = word { word.to_vec() } else { Vec::new() };
    decode(&Vec::from_iter(words.iter().map(bytes)))
}

/// Returns once the members that answer know this node's settings and its limit on memory.
pub async fn announce(home: &Node) {
    let _in_order = home.member_limits.announcing.lock().await;
    // First, so that no leader evicts for a limit whose conditions it does not know.
    exchange(home).await;
    members::announce(home).await;
}

async fn exchange(home: &Node) {
    let Some(raft) = home.mode().member() else { return };
    let status = raft.monitor.status();
    let values = own_values(home, status.cluster);
    home.agreement.note(&home.config, status.id, values.clone());
    let head = [SETTINGS.to_vec(), status.id.to_string().into_bytes()];
    let request = &RunCommand(head.into_iter().chain(encode(values)).collect());
    let others = status.members.iter().filter(|member| member.id != status.id && !member.is_lost);
    let calls =
        others.map(|to| async move { (to, raft.call(to.id, request, ANNOUNCE_EVERY).await) });
    let mut answered = vec![status.id];
    let mut too_old = Vec::new();
    for (member, reply) in join_all(calls).await {
        match reply {
            Err(RpcError::NotSent | RpcError::NoReply) => continue,
            // A reply may be older than that member's last announcement.
            Ok(Reply::Array(_)) if home.agreement.has_compared() => {}
            Ok(Reply::Array(words)) => {
                home.agreement.note(&home.config, member.id, decode_reply(&words));
            }
            _ => too_old.push(member.id),
        }
        answered.push(member.id);
    }
    let members = raft.monitor.status().members;
    home.agreement.retain(&home.config, |id| {
        members.iter().any(|member| member.id == id) && !too_old.contains(&id)
    });
    let voters = members.iter().filter(|member| member.voter);
    if 2 * voters.clone().filter(|voter| answered.contains(&voter.id)).count() > voters.count() {
        home.agreement.note_compared();
    }
}

/// Takes the settings of another member, and answers with this node's; `None` if the request is malformed.
pub(crate) fn accept(node: &Node, args: &[Vec<u8>]) -> Option<Reply> {
    let (id, words) = args.split_first()?;
    node.agreement.note(&node.config, str::from_utf8(id).ok()?.parse().ok()?, decode(words));
    let own = own_values(node, node.mode().raft()?.running()?.cluster);
    Some(Reply::Array(encode(own).map(|word| Reply::bulk(&word)).collect()))
}

/// The differences that need an operator.
pub fn differences(home: &Node) -> Vec<Difference> {
    let mut all = home.agreement.differences();
    if !home.replica.engine.keyspace().group_rules().members_share_maxmemory {
        all.retain(|difference| difference.name != "maxmemory");
    }
    all
}
