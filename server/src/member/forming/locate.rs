//! How a joining node finds the leader: it asks any member at its port for clients.
//!
//! It proves that it knows `raft-secret`, and needs no ACL user. The proof can be replayed, so it
//! opens nothing but addresses and [`Terms`]. The handshake with the leader admits the node.
//! Without a secret, it proves a password instead, see [`logins`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use data_encoding::BASE64;
use holdfast_cluster::autopilot::Card;
use holdfast_cluster::membership::addresses::is_loopback;
use holdfast_cluster::{LocalGroup, OperationError};
use holdfast_config::HostPort;
use holdfast_config::special::reason_of;
use holdfast_raft::transport::handshake::Secret;
use holdfast_raft::transport::socket::{Encryption, Mode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::admission::{self, Contact};
use super::logins::{self, WRONG_PASSWORD, proof_of};
use super::terms::Terms;
use crate::node::Node;
use crate::outbound::{self, Client, put_command};

/// Limit on asking another node for its leader.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit on its answer, which has a few hundred bytes per member.
const ANSWER_LEN_MAX: usize = 256 << 10;
/// No release takes more proofs in one request.
pub(crate) const PROOFS_MAX: usize = 2;
pub(crate) const WRONG_SECRET: &str = "WRONGPASS raft-secret must be the same on all members";
const OTHER_SECRET: &str = "it has another raft-secret";
/// The errors of [`ask_for_card`] that this node's own files cause.
pub(super) const REFUSALS: [&str; 2] = [OTHER_SECRET, logins::ADVICE];

/// Asks the node whose clients connect to `addr` where the leader listens for members, and checks that
/// this node may join there. Returns the cluster's id too, or 0 if the node does not tell it.
pub(crate) async fn ask_for_leader(
    node: &Node,
    raft: &LocalGroup,
    addr: &str,
) -> Result<(u64, String), OperationError> {
    use OperationError::{Election, Rejected};
    let failed =
        |what: &str| Rejected(format!("{addr} cannot be asked where the leader is: {what}"));
    let Told { text: answer, error, is_remote } =
        match tokio::time::timeout(ASK_TIMEOUT, ask(node, raft.peers().secret(), addr)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => return Err(failed(&error.to_string())),
            Err(_) => return Err(failed("it does not answer")),
        };
    if field(&answer, "run_id") == Some(node.run_id.as_str()) {
        return Err(Rejected(
            "a node cannot join itself: RAFT.CLUSTER INIT makes it a cluster".into(),
        ));
    }
    admission::check(node, &[contact(addr, &answer)])
        .map_err(|faults| format!("ERR this node would harm the cluster: {faults}"))?;
    let cluster = card(&answer).and_then(|card| card.cluster()).unwrap_or(0);
    match (field(&answer, "raft_role"), field(&answer, "raft_leader_raft")) {
        (Some("none"), _) => {
            Err(Rejected(format!("the node at {addr} belongs to no cluster itself")))
        }
        (Some(_), Some(leader)) if is_remote && is_loopback(leader) => {
            Ok((cluster, beside(addr, leader).await?))
        }
        (Some(_), Some(leader)) if !leader.is_empty() => Ok((cluster, leader.to_owned())),
        (Some(_), _) => Err(Election(format!("the node at {addr} knows of no leader"))),
        _ if error.contains(WRONG_SECRET) => Err(failed(
            "it does not know this node's raft-secret: it must be the same on all members",
        )),
        _ if error.contains(WRONG_PASSWORD) => Err(failed(logins::ADVICE)),
        _ => Err(failed(&format!("it does not run Raft, or does not let us in {error}"))),
    }
}

/// The address of a leader whose cluster was founded over loopback: on the machine that was asked.
async fn beside(asked: &str, leader: &str) -> Result<String, String> {
    let (asked, leader) = HostPort::split(asked).zip(HostPort::split(leader)).unwrap_or_default();
    let leader = format!("{}:{}", asked.host, leader.port);
    Encryption::default().open(&leader).await.map(|_| leader.clone()).map_err(|error| {
        format!(
            "ERR the leader knows itself only by a loopback address, and cannot be reached at \
             {leader} ({error}): restart it with a raft-secret, with that address in 'bind', and \
             with raft-announce set to it"
        )
    })
}

/// The replies of another node.
struct Told {
    /// Those that are no errors, one after the other.
    text: String,
    /// The first error, with its `-`; empty if there is none.
    error: String,
    /// Whether that node is on another machine.
    is_remote: bool,
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

fn card(info: &str) -> Option<Card> {
    Card::from_bytes(&BASE64.decode(field(info, "raft_card")?.as_bytes()).ok()?)
}

fn contact(addr: &str, info: &str) -> Contact {
    Contact {
        addr: addr.to_owned(),
        run_id: field(info, "run_id").unwrap_or_default().to_owned(),
        terms: field(info, "raft_terms").and_then(Terms::decode),
    }
}

/// Returns the other node's replies, with the fields of [`locate`] if it tells them.
async fn ask(node: &Node, secret: &Secret, addr: &str) -> io::Result<Told> {
    let proofs = secret.each().map(proof_of).chain(logins::proofs(node)).take(PROOFS_MAX);
    let proofs: Vec<String> = proofs.map(|proof| format!("{proof:016x}")).collect();
    let words = ["RAFT.CLUSTER", "LOCATE"].into_iter().chain(proofs.iter().map(String::as_str));
    let command: Vec<_> = words.map(str::as_bytes).collect();
    let mode = if node.settings.asks_peers_by_tls() { Mode::Required } else { Mode::Off };
    let mut stream = Encryption { mode, tls: Arc::clone(&node.tls) }.open(addr).await?;
    let is_remote = !stream.is_on_one_machine();
    let mut request = BytesMut::new();
    put_command(&mut request, &command);
    put_command(&mut request, &[b"QUIT"]);
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    stream.take(ANSWER_LEN_MAX as u64).read_to_end(&mut answer).await?;
    let mut told = Told { text: String::new(), error: String::new(), is_remote };
    let mut replies = Client::new(&answer[..]);
    while let Ok(reply) = replies.reply(ANSWER_LEN_MAX) {
        match reply {
            outbound::Reply::Error(error) if told.error.is_empty() => {
                told.error = format!("-{error}")
            }
            outbound::Reply::Text(text) => told.text.extend([&text, "\n"]),
            _ => {}
        }
    }
    Ok(told)
}

/// Asks the node whose clients connect to `addr` for its card.
pub(super) async fn ask_for_card(node: &Node, addr: &str) -> Result<(Card, Contact), String> {
    let secret = Secret::new(&node.settings.raft_secret())
        .with_alternate(&node.settings.raft_secret_alternate());
    let told = tokio::time::timeout(ASK_TIMEOUT, ask(node, &secret, addr)).await;
    let told = told.map_err(|_| "it does not answer")?.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            format!("{} (it does not run, or its 'bind' or port differs)", reason_of(&error))
        }
        _ => reason_of(&error).into_owned(),
    })?;
    card(&told.text).map(|card| (card, contact(addr, &told.text))).ok_or_else(|| {
        match told.error.as_str() {
            error if error.contains(WRONG_SECRET) => OTHER_SECRET.to_owned(),
            error if error.contains(WRONG_PASSWORD) => logins::ADVICE.to_owned(),
            error if error.starts_with("-DENIED") => {
                "it is in protected mode: set requirepass on all nodes".to_owned()
            }
            "" => "that is no client port of this release, or only one side uses TLS".to_owned(),
            error => format!("it answers {:.200}", error.escape_debug().to_string()),
        }
    })
}
