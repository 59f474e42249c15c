//! What one member asks of another about that member's own clients, ports and uploads.
//!
//! These requests travel as commands ([`Request::Run`]). A member of a release that lacks one
//! refuses it and keeps the connection, so they need no version of the protocol.

pub mod agreement;
pub mod census;
pub mod condition;
pub mod forwarded;
pub mod load;
pub mod members;
pub mod redirect;
pub mod spread;
pub mod uses;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_blocking::PauseScope;
use holdfast_cluster::LocalGroup;
use holdfast_cluster::entry::codec::Wire;
use holdfast_cluster::protocol::message::{Request, Response};
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_cluster::protocol::rpc::{EncodedReply, Rpc, RpcError, RpcReply};
use holdfast_engine::Reply;
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::{Malformed, Reader};
use tokio::time::{Instant, sleep};

use crate::node::sentinel::Ports;
use crate::node::{Node, backup};
use crate::pubsub::census::Report;
use crate::settings::{masterauth, shared};

/// Asks for [`Ports`]. No client can send it, because it is in no table.
const PORTS: &[u8] = b"member.ports";
/// Asks for a [`backup::Report`].
const BACKUP: &[u8] = b"member.backup";
/// Asks for [`client_count`].
const CLIENT_COUNT: &[u8] = b"member.client-count";
/// Asks for [`hold_writes`].
const HOLD_WRITES: &[u8] = b"member.hold-writes";
/// Brings a [`Report`]. The answer is OK if it was accepted.
pub(crate) const SUBSCRIBERS: &[u8] = b"member.subscribers";
/// The least of [`patience`]. A client of Sentinel on a busy machine reacts within this time.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// How often to look whether commands are still in flight.
const DRAIN_POLL: Duration = Duration::from_millis(2);

/// How long to wait for another member, or for a client to follow a new master.
#[must_use]
pub fn patience(node: &Node) -> Duration {
    PATIENCE_MIN.max(Duration::from_millis(2 * node.settings.raft_election_timeout_ms()))
}

/// Answers one of this module's requests; `None` if `args` are another command.
pub(crate) async fn serve(node: &Arc<Node>, args: &[Vec<u8>]) -> Option<Response> {
    match args.first()?.as_slice() {
        PORTS => Some(Ports::of(&node.settings).into_response()),
        BACKUP => Some(node.backup.report().into_response()),
        CLIENT_COUNT => Some(Response::Reply(Reply::count(client_count(node)))),
        condition::TENURE => {
            Some(Response::Reply(condition::tenure(node, &args[1..]).unwrap_or(Reply::Nil)))
        }
        condition::OUT_OF_MEMORY => {
            Some(Response::Reply(Reply::flag(condition::is_out_of_memory(node))))
        }
        load::SAMPLE => Some(Response::Reply(load::answer(node).await)),
        HOLD_WRITES => {
            hold_writes(node).await;
            Some(Response::Reply(Reply::Ok))
        }
        members::LIMIT => Some(Response::Reply(
            members::accept(node, &args[1..]).map_or(Reply::Nil, |()| Reply::Ok),
        )),
        agreement::SETTINGS => {
            Some(Response::Reply(agreement::accept(node, &args[1..]).unwrap_or(Reply::Nil)))
        }
        spread::CAPACITY => Some(Response::Reply(spread::Capacity::of(node).encode())),
        spread::SET => Some(Response::Reply(
            spread::accept(node, &args[1..]).await.unwrap_or_else(Reply::error),
        )),
        spread::REWRITE => Some(Response::Reply(spread::rewrite(node))),
        shared::PASSWORD => {
            shared::show_password(node, args.get(1)?);
            Some(Response::Reply(Reply::Ok))
        }
        masterauth::REQUEST => {
            Some(Response::Reply(masterauth::answer(node, &args[1..]).unwrap_or(Reply::Nil)))
        }
        redirect::INVALIDATE => {
            let is_here = redirect::accept(node, &args[1..], patience(node)).is_some();
            Some(Response::Reply(Reply::flag(is_here)))
        }
        SUBSCRIBERS => {
            let accept = |report| node.pubsub.elsewhere().accept(report, node.clock.monotonic_us());
            let is_accepted = Report::from_args(&args[1..]).is_some_and(accept);
            Some(Response::Reply(if is_accepted { Reply::Ok } else { Reply::Nil }))
        }
        _ => None,
    }
}

/// How many clients stay connected to this node. Probes and the console's own requests are too brief to count.
#[must_use]
pub fn client_count(node: &Node) -> usize {
    const AGE_MIN_US: u64 = 2_000_000;
    let latest_us = node.clock.monotonic_us().saturating_sub(AGE_MIN_US);
    node.clients.all().iter().filter(|client| client.connected_us < latest_us).count()
}

/// Asks a member for its [`client_count`]; `None` if it does not tell it within `limit`.
pub async fn ask_for_client_count(raft: &LocalGroup, id: NodeId, limit: Duration) -> Option<usize> {
    match raft.call(id, &RunCommand(vec![CLIENT_COUNT.to_vec()]), limit).await {
        Ok(Reply::Integer(count)) => count.try_into().ok(),
        _ => None,
    }
}

/// Asks a member for its ports; `None` if it does not tell them.
pub async fn ask_for_ports(node: &Node, raft: &LocalGroup, id: NodeId) -> Option<Ports> {
    raft.call(id, &GetPorts, patience(node)).await.ok()
}

struct GetPorts;

impl Rpc for GetPorts {
    type Reply = Ports;

    fn to_request(&self) -> Request {
        Request::Run(vec![PORTS.to_vec()])
    }
}

impl RpcReply for Ports {
    fn into_response(self) -> Response {
        Response::Counts(vec![self.tls.into(), self.sentinel.into()])
    }

    fn from_response(response: Response) -> Result<Self, RpcError> {
        let ports = Vec::<u64>::from_response(response)?;
        let port = |place: usize| {
            ports.get(place).and_then(|port| u16::try_from(*port).ok()).ok_or(RpcError::Malformed)
        };
        Ok(Self { tls: port(0)?, sentinel: port(1)? })
    }
}

/// Asks the leader how its uploads go; `None` if it does not answer.
pub async fn ask_about_backup(node: &Node, raft: &LocalGroup) -> Option<backup::Report> {
    let (leader, _) = raft.known().leadership().leader?;
    raft.call(leader, &GetBackupReport, patience(node)).await.ok()
}

struct GetBackupReport;

impl Rpc for GetBackupReport {
    type Reply = backup::Report;

    fn to_request(&self) -> Request {
        Request::Run(vec![BACKUP.to_vec()])
    }
}

impl EncodedReply for backup::Report {}

/// Frozen as text: the branch or 0, a space, and the error.
impl Wire for backup::Report {
    fn put(&self, out: &mut Vec<u8>) {
        let error = self.error.as_deref().unwrap_or_default();
        out.extend(format!("{} {error}", self.branch.unwrap_or(0)).bytes());
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let text = String::from_utf8_lossy(std::mem::replace(from, Reader::new(&[])).rest());
        let (branch, error) = text.split_once(' ').ok_or(Malformed("report"))?;
        Ok(Self {
            branch: branch.parse().ok().filter(|number| *number > 0),
            error: (!error.is_empty()).then(|| error.to_owned()),
        })
    }
}

/// Lets any member run [`hold_writes`]. Returns when it has, or does not answer.
pub async fn ask_to_hold_writes(node: &Node, raft: &LocalGroup, id: NodeId) {
    if raft.running().is_some_and(|running| running.id == id) {
        return hold_writes(node).await;
    }
    let _ = raft.call(id, &RunCommand(vec![HOLD_WRITES.to_vec()]), patience(node)).await;
}

/// Holds back new writes of this node's clients for a while, and returns once the earlier ones are
/// answered.
///
/// A client of Sentinel closes its connections when it hears of a new master, and sends its
/// unanswered commands again. After this call none of those has run.
pub async fn hold_writes(node: &Node) {
    let patience = patience(node);
    let pause = || node.pause.begin(patience, PauseScope::NewWrites);
    pause();
    // Whoever asked must get the answer before its own patience ends.
    let until = Instant::now() + patience / 2;
    let mut busy = node.clients.all();
    while !busy.is_empty() && Instant::now() < until {
        sleep(DRAIN_POLL).await;
        busy.retain(|client| {
            client.shown.in_flight.load(Relaxed)
                && !client.waits()
                && node.clients.get(client.id).is_some()
        });
    }
    // The last replies are on their way, and clients need a moment to read them.
    sleep(patience / 10).await;
    pause();
}
