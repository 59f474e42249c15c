//! Accepts and serves connections of other members.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::peers::removal;
use holdfast_raft::runtime::{notices, tasks};
use holdfast_raft::transport::channel::{Channel, Trunk};
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::handshake::{self, Hello, Purpose};
use holdfast_raft::transport::socket::Socket;
use holdfast_raft::transport::{local, trunks};
use tokio::net::{TcpListener, TcpStream};

use super::{answers, receiving, requests};
use crate::cluster::Cluster;
use crate::error::OperationError;
use crate::node::pulse::hear_pulses;

/// Maximum number of connections with an unfinished handshake. Further ones are closed at once.
const HANDSHAKES_MAX: usize = 64;

static HANDSHAKES: AtomicUsize = AtomicUsize::new(0);

/// Accepts members until the task is dropped.
pub fn run(cluster: Arc<Cluster>, listener: TcpListener) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!("accepting a member failed: {error}");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            if HANDSHAKES.fetch_add(1, Relaxed) >= HANDSHAKES_MAX {
                HANDSHAKES.fetch_sub(1, Relaxed);
                notices::warn(format!(
                    "closed a connection to the Raft port: {HANDSHAKES_MAX} others have not finished their handshake"
                ));
                continue;
            }
            let cluster = Arc::clone(&cluster);
            tasks::spawn(async move {
                let peer = stream.peer_addr().map(|peer| peer.to_string()).unwrap_or_default();
                if let Err(error) = serve(&cluster, stream).await {
                    tracing::debug!("the connection of {peer} to the Raft port ended: {error}");
                }
            });
        }
    })
}

/// Performs the handshakes: that of TLS, if it is used, and that of the members.
async fn shake(cluster: &Cluster, stream: TcpStream) -> io::Result<Greeted> {
    greet(cluster, cluster.home().peers().options().encryption.accept(stream).await?).await
}

/// A connection after its handshake, with what the peer said and the version of what follows.
type Greeted = (Socket, (Hello, u8));

/// Performs the handshake of the members.
pub(crate) async fn greet(cluster: &Cluster, mut socket: Socket) -> io::Result<Greeted> {
    let node = cluster.home();
    // Before the handshake, which a peer cannot finish if it has closed its socket to hide its user.
    let distrust = local::check(&socket, node.peers().secret())?;
    // Clients have certificates too. Only those who have shown a password are told the cluster's id.
    let needs_id = matches!(socket, Socket::Tls(_)) && node.peers().secret().is_empty();
    let judged = |hello: &Hello| match distrust {
        Some(distrust) => Err(distrust.reason()),
        None if needs_id && hello.cluster == 0 => {
            Err("without raft-secret, a node must know the id of the cluster".to_owned())
        }
        None => judge(cluster, hello),
    };
    let shaken =
        handshake::accept(&mut socket, node.peers().secret(), node.peers().versions(), judged)
            .await?;
    Ok((socket, shaken))
}

async fn serve(cluster: &Arc<Cluster>, stream: TcpStream) -> io::Result<()> {
    let node = cluster.home();
    let peer = stream.peer_addr();
    let shaken = shake(cluster, stream).await;
    HANDSHAKES.fetch_sub(1, Relaxed);
    let ip = peer?.ip();
    let (mut socket, (hello, version)) = shaken.inspect_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied if error.to_string() != handshake::NO_GROUP => {
            notices::warn(format!("refused a connection to the Raft port: {error} (from {ip})"));
        }
        io::ErrorKind::TimedOut => notices::warn(format!(
            "{ip} connects to the Raft port {} and does not greet in time: it is no member, or the \
             link loses packets",
            node.peers().options().raft_port
        )),
        io::ErrorKind::InvalidData => notices::warn(format!(
            "{ip} connects to the Raft port {} and is no member: clients connect to port {}, and \
             only members should be able to reach this one",
            node.peers().options().raft_port,
            node.peers().options().client_port
        )),
        _ => {}
    })?;
    node.monitor.look_at_address(hello.from, ip);
    if hello.purpose == Purpose::Control
        || hello.purpose == Purpose::Trunk && node.group_rules().has_urgent_trunks
    {
        socket.make_urgent()?;
        let cluster = Arc::clone(cluster);
        return tasks::urgently(
            async move { serve_member(&cluster, (socket, (hello, version))).await },
        )
        .await;
    }
    serve_member(cluster, (socket, (hello, version))).await
}

/// Serves a connection until it ends.
pub(crate) async fn serve_member(
    cluster: &Arc<Cluster>,
    (socket, (hello, version)): Greeted,
) -> io::Result<()> {
    if hello.purpose == Purpose::Join {
        return cluster.joins.admit(socket, version).await;
    }
    let peers = cluster.home().peers();
    if hello.to == peers.id() && hello.from != hello.to {
        peers.reach().seat.note_call();
    }
    if hello.purpose == Purpose::Abort {
        return peers.reach().aborts.report_to(hello.from, socket.into_tcp()?.into_std()?);
    }
    let connection = Connection::accepted(socket, (&hello, version));
    if hello.purpose != Purpose::Trunk {
        return serve_replica(cluster, &hello, connection).await;
    }
    let trunk = Trunk::new(version, connection.gauge.clone());
    let opened = |purpose, group, channel| {
        if judge(cluster, &hello).is_err() {
            // The node was removed. The handshake of its next connection tells it so.
            return trunk.end();
        }
        let hello = Hello { purpose, group, ..hello };
        let served = serve_channel(Arc::clone(cluster), (hello, version), channel);
        match purpose {
            Purpose::Control | Purpose::Pulse => tasks::spawn_urgent(served),
            _ => tasks::spawn(served),
        }
    };
    trunks::carry(&trunk, connection, opened).await
}

async fn serve_channel(cluster: Arc<Cluster>, (hello, version): (Hello, u8), channel: Channel) {
    if !cluster.groups.has_replica_soon(hello.group).await {
        return;
    }
    channel.1.accept();
    if let Err(error) = serve_replica(&cluster, &hello, Connection::over(channel, version)).await {
        tracing::debug!("a channel of node {} ended: {error}", hello.from);
    }
}

async fn serve_replica(
    cluster: &Arc<Cluster>,
    hello: &Hello,
    connection: Connection,
) -> io::Result<()> {
    let Some(node) = &cluster.groups.replica(hello.group) else { return Ok(()) };
    let Some(running) = node.running() else { return Ok(()) };
    let served = async {
        match hello.purpose {
            Purpose::Append => answers::appends(node, running, connection).await,
            Purpose::Control => {
                answers::control(&cluster.groups, node, running, (connection, hello)).await
            }
            Purpose::Snapshot => {
                Box::pin(receiving::snapshot(node, running, connection, hello.from)).await
            }
            Purpose::Forward => requests::serve(cluster, node, hello.from, connection).await,
            Purpose::Pulse => hear_pulses(&cluster.groups, hello.from, connection).await,
            Purpose::Join | Purpose::Trunk | Purpose::Abort => Ok(()),
        }
    };
    node.until_retired(served).await.unwrap_or(Ok(()))
}

/// Refuses a peer that knows the secret but must not connect to this node. The error says why.
fn judge(cluster: &Cluster, hello: &Hello) -> Result<(), String> {
    let node = cluster.home();
    if hello.purpose == Purpose::Join {
        let known = node.running().map_or(0, |running| running.cluster);
        return if !node.leads() {
            Err(OperationError::NotLeader.reason())
        } else if hello.cluster != 0 && hello.cluster != known {
            Err("this node belongs to another cluster".to_owned())
        } else {
            Ok(())
        };
    }
    let Some(running) = node.running() else {
        return Err("this node belongs to no cluster yet".to_owned());
    };
    if hello.cluster != running.cluster {
        return Err("this node belongs to another cluster".to_owned());
    }
    if hello.to != running.id && hello.to != 0 {
        return Err(format!("this is node {}, not node {}", running.id, hello.to));
    }
    if node.monitor.has_removed(hello.from) {
        return Err(removal::refusal(hello.from));
    }

    if cluster.groups.replica(hello.group).is_none() {
        return Err(handshake::NO_GROUP.to_owned());
    }
    Ok(())
}
