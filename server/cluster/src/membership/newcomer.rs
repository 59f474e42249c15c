//! Asks the leader of a cluster to make this node a member, and waits until it votes.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::transport::frame::{Connection, open_socket};
use holdfast_raft::transport::handshake::{Hello, Purpose};
use holdfast_raft::transport::message::{self as msg, expect};
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::{self, Malformed, Reader};
use holdfast_store::files;
use tokio::time::Instant;

use crate::replica::node::RaftNode;
use crate::replica::node::refused;

/// Maximum time that a joining node waits until it has caught up. The leader continues after that.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3600);
/// A joining node that hears nothing from the leader for this long gives up.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(15);
/// How often a joining node checks these limits.
const JOINING_LOOK: Duration = Duration::from_millis(500);

/// The end of the error after which a node must restart before it can join.
pub const NEW_SEED: &str =
    "this node has taken over the cluster's hash seed: restart it and let it join again";

impl RaftNode {
    /// Whether this node has founded a cluster, or has finished joining one.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.running().is_some()
            && Identity::load(&self.options.dir).ok().flatten().is_some_and(|of| of.member)
    }

    /// RAFT.CLUSTER JOIN: becomes a member of the cluster whose leader listens at `leader_raft`. `own_addr` is
    /// where `raft-peers` has this node.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn join<'a>(
        self: &'a Arc<Self>,
        leader_raft: &'a str,
        own_addr: Option<&'a str>,
    ) -> BoxFuture<'a, Result<NodeId, String>> {
        Box::pin(async move {
            let _founding = self.founding.lock().await;
            let dir = &self.options.dir;
            let known = Identity::load(dir).map_err(|error| refused(error.to_string()))?;
            if known.as_ref().is_some_and(|known| known.member) {
                return Err(refused("this node belongs to a cluster already"));
            }
            let failed =
                |error: io::Error| refused(format!("joining by {leader_raft} failed: {error}"));
            if let Some(known) = known.clone()
                && self.applied.position().membership.voter_ids().any(|id| id == known.id)
            {
                // Only the leader's last answer was lost.
                return Identity { member: true, ..known }
                    .save(dir)
                    .map(|()| known.id)
                    .map_err(failed);
            }
            let known_id = known.as_ref().map_or(0, |known| known.id);
            let cluster = known.as_ref().map_or(0, |known| known.cluster);
            let (purpose, versions) = (Purpose::Join, self.versions());
            let hello = Hello { purpose, cluster, group: 0, from: known_id, to: 0, versions };
            let encryption = &self.options.encryption;
            let opened = open_socket(leader_raft, &hello, self.secret(), encryption).await;
            let (socket, version) = opened.map_err(failed)?;
            let local = socket.local_addr().map(|addr| addr.to_string()).unwrap_or_default();
            let member = self.member_at(own_addr.unwrap_or(&local));
            let mut connection = Connection::new(socket, version);
            let asked = connection.ask(msg::JOIN, |out| {
                wire::put_u64(out, known_id);
                wire::put_bytes(out, member.raft_addr.as_bytes());
                wire::put_bytes(out, member.client_addr.as_bytes());
                wire::put_u64(out, self.surroundings.wall_ms() as u64);
            });
            let welcome = expect(asked.await, msg::WELCOME).map_err(failed)?;
            let mut from = Reader::new(&welcome);
            let read = |from: &mut Reader<'_>| -> Result<_, Malformed> {
                let numbers = (from.u64("cluster")?, from.u64("id")?, from.u64("seed")?);
                Ok((numbers, from.u32("databases")?))
            };
            let ((cluster, id, seed), databases) =
                read(&mut from).map_err(|error| failed(error.into()))?;
            if databases != self.options.databases {
                return Err(refused(format!(
                    "the cluster has {databases} databases and this node {}: set 'databases'",
                    self.options.databases
                )));
            }
            if seed != self.options.seed {
                let identity = self.options.dir.join("seed");
                files::create_dir(dir).map_err(failed)?;
                files::create(&identity)
                    .and_then(|mut file| writeln!(file, "{seed}"))
                    .map_err(failed)?;
                return Err(refused(NEW_SEED));
            }
            let mut identity = Identity {
                cluster,
                id,
                seed,
                databases,
                member: false,
                raft_addr: member.raft_addr,
                client_addr: member.client_addr,
            };
            identity.save(dir).map_err(failed)?;
            if self.running().is_none() {
                self.run(&identity).await.map_err(|error| refused(error.to_string()))?;
            }
            connection.writer.send(msg::READY, |_| {}).await.map_err(failed)?;
            let began = Instant::now();
            let answer = loop {
                if let Ok(answer) =
                    tokio::time::timeout(JOINING_LOOK, connection.reader.next()).await
                {
                    break answer;
                }
                if self.contacts().leader_silent_for(began) > LEADER_SILENCE_MAX {
                    return Err(refused(format!(
                        "the leader at {leader_raft} does not answer any more: join again when there is \
                     one"
                    )));
                }
                if began.elapsed() > CATCH_UP_TIMEOUT {
                    return Err(refused("still catching up; the leader goes on with it"));
                }
            };
            let answer =
                answer.and_then(|frame| frame.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()));
            expect(answer, msg::PROMOTED).map_err(failed)?;
            identity.member = true;
            identity.save(dir).map_err(failed)?;
            tracing::info!("joined the cluster {cluster:016x} as node {id}");
            Ok(id)
        })
    }
}
