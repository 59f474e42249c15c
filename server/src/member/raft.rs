//! Starts and ends a node's Raft, and chooses its directory, its port and its hash seed.

use std::io;
use std::net::ToSocketAddrs;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use holdfast_cluster::{Cluster, Enrollment, LocalGroup, Majority, Options, StartError, server};
use holdfast_config::settings::TlsMode;
use holdfast_config::{Config, Settings};
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::transport::handshake::Secret;
use holdfast_raft::transport::socket::{Encryption, Mode};
use tokio::net::TcpListener;

use super::factory::{NodeFactory, attach};
use super::host::ReplicaHost;
use super::users::Configured;
use super::{edits, peers};
use crate::node::{Node, sentinel};
use crate::observe::elections::Election;
use crate::process::bind_error::advice;
use crate::task;

/// The seed that determines the order of keys. It must be the same on all members, so it is the
/// seed of the cluster that this node belongs to or has tried to join. Otherwise it is derived from
/// the secret.
///
/// # Errors
/// If the node's identity cannot be read.
pub fn seed(settings: &Settings) -> std::io::Result<u64> {
    let dir = settings.raft_dir();
    if let Some(identity) = Identity::load(&dir)? {
        return Ok(identity.seed);
    }
    let told = std::fs::read_to_string(dir.join("seed")).ok();
    let told = told.and_then(|text| text.trim().parse().ok());
    Ok(told.unwrap_or_else(|| Secret::new(&settings.raft_secret()).derive(b"hash seed")))
}

/// Checks a configuration with `raft yes` and returns its Raft port.
///
/// # Errors
/// Names the directives that cannot be used together, in a text for the operator.
pub fn acceptable(config: &Config) -> Result<u16, String> {
    let settings = config.settings();
    if !config.renamed_commands().is_empty() {
        return Err(
            "'rename-command' cannot be used with 'raft yes': scripts see the new names, and must \
             do the same on every member"
                .to_owned(),
        );
    }
    if config.source().is_some() {
        return Err(
            "'replicaof' cannot be used with 'raft yes': the restart of one member would replace \
             the data of all. Send REPLICAOF to the cluster, which keeps it over restarts"
                .to_owned(),
        );
    }
    settings.members_port().ok_or_else(|| {
        format!(
            "port {} leaves no room for the Raft port 10,000 above it: name one with --raft-port",
            settings.client_port()
        )
    })
}

/// Starts the node's Raft and listens for other members.
///
/// # Errors
/// The reason, as a text for the operator.
pub async fn start(node: &Arc<Node>) -> Result<(), StartError> {
    let settings = &node.settings;
    let Some(applied) = node.mode().log_time() else { return Ok(()) };
    let raft_port = acceptable(&node.config).map_err(StartError::Refused)?;
    let guarded = Arc::clone(node);
    let secret = Secret::new(&settings.raft_secret())
        .with_alternate(&settings.raft_secret_alternate())
        .waived_while(move || is_data_public(&guarded));
    let announce = String::from_utf8_lossy(&settings.raft_announce()).into_owned();
    let options = Options {
        dir: settings.raft_dir(),
        secret: secret.clone(),
        encryption: Encryption {
            mode: match settings.raft_tls() {
                TlsMode::No => Mode::Off,
                TlsMode::Yes => Mode::Required,
                TlsMode::Optional => Mode::Optional,
            },
            tls: Arc::clone(&node.tls),
        },
        raft_port,
        client_port: settings.client_port(),
        announce,
        seed: seed(settings)?,
        snapshot_log_len: settings.raft_snapshot_log_size(),
        databases: settings.databases(),
    };
    let listeners = bind(node, raft_port, &secret)?;
    warn_if_tcp_is_opaque();
    // Before the log is applied, which changes the users.
    edits::begin(node);
    task::spawn(Configured::of(node).compare_when_caught_up(Arc::clone(node)));
    let enrollment =
        Enrollment::open(options, Arc::clone(applied), ReplicaHost::environment(node)).await?;
    let raft = Arc::clone(enrollment.home());
    attach(node, &raft);
    let groups = Cluster::start(enrollment, Box::new(NodeFactory(Arc::clone(node)))).await?;
    let _ = node.groups.set(Arc::clone(&groups));
    task::spawn(follow_elections(Arc::clone(node), Arc::clone(&raft)));
    for listener in listeners {
        task::spawn(server::run(Arc::clone(&groups), listener));
    }
    if raft.running().is_none() && settings.raft_peers().is_empty() {
        tracing::info!("this node belongs to no cluster yet: RAFT.CLUSTER INIT or JOIN");
    }
    Ok(())
}

/// Whether any process of this machine may do anything as a client, without a password or a certificate.
fn is_data_public(node: &Node) -> bool {
    node.settings.has_open_port() && node.acl.default_user().is_open()
}

/// Stuck links and cut paths are found by the kernel's figures of a connection, which not every system has.
fn warn_if_tcp_is_opaque() {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
    if socket.is_ok_and(|socket| holdfast_os::tcp_delivery(socket.as_raw_fd()).is_none()) {
        tracing::warn!(
            "this system, like gVisor, does not tell what TCP has delivered: a link that loses large packets \
             goes unnoticed, and so does a cut between a client and this node. Run members on a Linux kernel"
        );
    }
}

/// Counts the changes of the leader, until the process ends.
async fn follow_elections(node: Arc<Node>, raft: Arc<LocalGroup>) {
    let mut leader = raft.known().follow_leader();
    let mut before = None;
    let mut counted = None;
    // When this node gave its leader up, and for how long it had not heard from it by then.
    let mut loss: Option<(Instant, Option<Duration>)> = None;
    loop {
        let now = *leader.borrow_and_update();
        match now {
            None if before.is_some() => {
                // A leader cannot tell since when it was out of reach, because it may have been suspended.
                let has_led = before == raft.running().map(|running| running.id);
                loss = Some((Instant::now(), (!has_led).then(|| raft.monitor.leader_silent_for())));
            }
            Some(id) if now != before => {
                let (lost_at, silence) = loss.take().unwrap_or((Instant::now(), None));
                let took = lost_at.elapsed() + silence.unwrap_or_default();
                let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
                let unix_s = node.clock.date().unix_s();
                // A node that finds the same leader again, in the same term, has seen no election.
                let term = raft.known().leadership().term;
                let elected = Some((id, term));
                if elected != counted {
                    counted = elected;
                    let election = Election {
                        unix_s,
                        is_dated: false,
                        leader: id,
                        term,
                        took_ms,
                        is_lower_bound: silence.is_none(),
                    };
                    node.observe.elections.note(election);
                    task::spawn(date_election(Arc::clone(&node), Arc::clone(&raft), election));
                }
                let threshold_ms = node.settings.latency_monitor_threshold_ms();
                node.observe.latency.record(threshold_ms, "election", unix_s, took_ms);
            }
            _ => {}
        }
        before = now;
        if leader.changed().await.is_err() {
            return;
        }
    }
}

/// Asks a new leader when it was elected. A node that was down, suspended or cut off hears of it much later.
async fn date_election(node: Arc<Node>, raft: Arc<LocalGroup>, election: Election) {
    /// A node that has just started may have no connection yet.
    const ATTEMPTS_MAX: usize = 10;
    let (seen_at, limit) = (Instant::now(), peers::patience(&node));
    for _ in 0..ATTEMPTS_MAX {
        let tenure = peers::condition::ask_for_tenure(&raft, election.leader, election.term, limit);
        if let Some(tenure) = tenure.await {
            let delay = tenure.saturating_sub(seen_at.elapsed());
            return node.observe.elections.date(election.term, delay);
        }
        tokio::time::sleep(limit).await;
    }
}

/// Listens for members on the addresses of `bind`. If strangers could pass for members, because
/// neither a secret nor TLS is required, listens only on this machine.
fn bind(node: &Node, port: u16, secret: &Secret) -> Result<Vec<TcpListener>, StartError> {
    if secret.is_empty() && node.settings.raft_tls() != TlsMode::Yes {
        tracing::warn!(
            "neither raft-secret nor 'raft-tls yes' is set: only members on this machine \
             (127.0.0.1) that run as the same user can connect"
        );
        return Ok(vec![bind_one("127.0.0.1", port)?]);
    }
    let mut listeners = Vec::new();
    for text in node.settings.bind().iter() {
        let (host, optional) = match text.strip_prefix('-') {
            Some(host) => (host, true),
            None => (text.as_str(), false),
        };
        let host = match host {
            "*" => "0.0.0.0",
            "::*" => "::",
            other => other,
        };
        match bind_one(host, port) {
            Ok(listener) => listeners.push(listener),
            Err(_) if optional => {}
            Err(error) => return Err(error),
        }
    }
    Ok(listeners)
}

fn bind_one(host: &str, port: u16) -> Result<TcpListener, StartError> {
    let bound = || -> io::Result<TcpListener> {
        let address = (host, port).to_socket_addrs()?.next();
        let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        let kind = socket2::Domain::for_address(address);
        let socket = socket2::Socket::new(kind, socket2::Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(128)?;
        TcpListener::from_std(socket.into())
    };
    bound().map_err(|error| {
        StartError::Refused(format!(
            "could not listen for other members on {host}:{port}: {}",
            advice(&error, "--raft-port")
        ))
    })
}

/// The term of group 0; `None` without Raft.
pub fn term(node: &Node) -> Option<u64> {
    node.mode().raft().map(|raft| raft.monitor.status().term)
}

/// Hands leadership over, so that the process can end without an election.
pub async fn hand_over_before_end(node: &Node) {
    let Some(cluster) = node.groups.get() else { return };
    let was_master = cluster.home().leads();
    join_all(cluster.groups.replicas().iter().map(|raft| hand_over(node, raft))).await;
    if was_master && sentinel::is_on(&node.settings) {
        // Clients of Sentinel repeat the writes that the end of this node leaves unanswered.
        peers::hold_writes(node).await;
    }
}

async fn hand_over(node: &Node, raft: &LocalGroup) {
    if let Some(running) = raft.running() {
        running.end();
    }
    // A successor that stops too may be gone before it answers.
    if !raft.leads() || Majority::of(raft).do_all_others_stop() {
        return;
    }
    let patience = Duration::from_secs(node.settings.shutdown_timeout_s().into());
    match tokio::time::timeout(patience, raft.succession.hand_over(None)).await {
        Ok(Ok(id)) => tracing::warn!("handed leadership over to node {id}"),
        Ok(Err(text)) => tracing::warn!("leadership was not handed over: {text}"),
        Err(_) => tracing::warn!("leadership was not handed over in time"),
    }
}
