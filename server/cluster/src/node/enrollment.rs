//! Makes this node a member: from its files, by founding a cluster, or by joining one.
//!
//! A member that is started with another address tells the leader, which proposes a change of the
//! members. The log and the identity stay, so it goes on as the same node.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use futures_util::future::BoxFuture;
use holdfast_engine::context::Context;
use holdfast_engine::time::DateOffset;
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::runtime::notices::warn;
use holdfast_raft::runtime::{tasks, workers};
use holdfast_raft::transport::frame::{Connection, open_socket};
use holdfast_raft::transport::handshake::{Hello, Purpose};
use holdfast_raft::transport::message::{self as msg, expect};
use holdfast_raft::types::{HOME_GROUP, Member, NodeId};
use holdfast_raft::wire::{self, Malformed, Reader};
use holdfast_store::files;
use tokio::time::Instant;

use crate::error::{OperationError, StartError, refused};
use crate::groups::local::LocalGroup;
use crate::host::Environment;
use crate::membership::copies;
use crate::membership::disaster::new_cluster_id;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::settings::Options;
use crate::state::applied::Applied;
use crate::state::marks;
use crate::state::snapshot::Store;

/// Maximum time that a joining node waits until it has caught up. The leader continues after that.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3600);
/// A joining node that hears nothing from the leader for this long gives up.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(15);
/// How often a joining node checks these limits.
const JOINING_LOOK: Duration = Duration::from_millis(500);

/// Maximum time until the founder of a cluster leads it.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(10);
/// First sequence number of a cluster founded on existing data, whose versions are all smaller.
const SEQUENCE_START_WITH_DATA: u64 = 1 << 62;
/// Delay before a member announces its new address again.
const ANNOUNCE_RETRY: Duration = Duration::from_millis(500);
/// Limit on the leader's answer, which comes once a majority has agreed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the Raft of group 0, once this node has an identity.
pub struct Enrollment {
    home: Arc<LocalGroup>,
    peers: Arc<Peers>,
    /// Locked while the node founds or joins a cluster.
    founding: tokio::sync::Mutex<()>,
}

impl Enrollment {
    /// The node's replica of group 0.
    #[must_use]
    pub fn home(&self) -> &Arc<LocalGroup> {
        &self.home
    }

    /// Creates the replica of group 0. Its Raft starts if the node belongs to a cluster.
    ///
    /// # Errors
    /// When log and identity do not match, or one of them is damaged.
    pub fn open(
        options: Options,
        applied: Arc<Applied>,
        env: Arc<Environment>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(async move {
            let is_forming =
                env.settings.autopilot().is_some() && marks::resume_founding(&options.dir)?;
            let identity = Identity::load(&options.dir)?;
            let log_dir = options.dir.join("log");
            let peers =
                Arc::new(Peers::new(options, env.settings.clone(), Arc::clone(&applied.protocol)));
            let dir = peers.options().dir.clone();
            let replica = Replica::new(HOME_GROUP, dir, Arc::clone(&peers), env, applied);
            let home = LocalGroup::new(replica, None);
            let node = Arc::new(Self { home, peers, founding: tokio::sync::Mutex::default() });
            node.home.operations.is_forming.store(is_forming, Release);
            match identity {
                Some(identity) if identity.id == 1 && !identity.member => {
                    return Err(StartError::Refused(format!(
                        "creating a cluster on this node was interrupted: delete {} and run \
                     RAFT.CLUSTER INIT again; the node's earlier data is unaffected",
                        node.peers.options().dir.display()
                    )));
                }
                Some(identity) => {
                    if !identity.member && node.home.env().settings.autopilot().is_none() {
                        tracing::warn!(
                            "this node has not finished joining its cluster: RAFT.CLUSTER JOIN again"
                        );
                    }
                    copies::refuse_copy(&node.peers.options().dir, identity.id)?;
                    if identity.member {
                        node.peers.reach().seat.question();
                    }
                    node.run(&identity).await?;
                }
                None if log_dir.is_dir() || node.peers.options().dir.join("snapshot").is_dir() => {
                    return Err(StartError::Damaged(format!(
                        "there is a Raft log in {} but no identity beside it: restore the file \
                     'identity', or move the directory away to begin as a new node",
                        node.peers.options().dir.display()
                    )));
                }
                None => {}
            }
            Ok(node)
        })
    }

    /// Opens log and snapshots and runs Raft as `identity`.
    async fn run(self: &Arc<Self>, identity: &Identity) -> Result<(), StartError> {
        if identity.databases != self.peers.options().databases {
            return Err(StartError::Refused(format!(
                "this node's cluster has {} databases, but 'databases' says {}: every member must \
                 have the same",
                identity.databases,
                self.peers.options().databases
            )));
        }
        let log = LogStore::open(&self.peers.options().dir.join("log"))?;
        if log.is_empty() && identity.member {
            return Err(StartError::Damaged(format!(
                "this node's identity says that it is node {} of a cluster, but its Raft log is \
                 empty: a node that has forgotten its votes must not come back under its old \
                 number. Remove it on another member (RAFT.NODE REMOVE {}), delete {} and let it \
                 join anew",
                identity.id,
                identity.id,
                self.peers.options().dir.display()
            )));
        }
        let snapshots = Store::open(&self.peers.options().dir.join("snapshot"))?;
        self.peers.doubt().open(log.activity().next_frame())?;
        workers::of_group(HOME_GROUP, self.home.start(identity, log, snapshots, None)).await?;

        if identity.member && self.member_now(identity) != identity.member_then() {
            tasks::spawn(Arc::clone(self).announce(identity.clone()));
        }
        Ok(())
    }

    /// RAFT.CLUSTER INIT: founds a cluster of this node alone. `local` is the address by which
    /// the operator reached it.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn init<'a>(
        self: &'a Arc<Self>,
        local: &'a str,
    ) -> BoxFuture<'a, Result<u64, OperationError>> {
        Box::pin(async move {
            let _founding = self.founding.lock().await;
            if self.home.running().is_some() {
                return Err(OperationError::AlreadyMember);
            }
            let member = self.peers.member_at(local);
            let mut identity = Identity {
                cluster: new_cluster_id().map_err(refused)?,
                id: 1,
                seed: self.peers.options().seed,
                databases: self.peers.options().databases,
                member: false,
                raft_addr: member.raft_addr.clone(),
                client_addr: member.client_addr.clone(),
            };
            let dir = &self.peers.options().dir;
            let keyspace = self.home.engine().keyspace();
            let holds_data = !keyspace.is_pristine(self.home.env().wall_time());
            if holds_data {
                let now_us = self.home.env().monotonic_us();
                self.home
                    .applied()
                    .move_on(now_us, |place| place.sequence = SEQUENCE_START_WITH_DATA);
            } else {
                self.forget_date_offset()?;
            }
            identity.save(dir).map_err(|error| refused(format!("{}: {error}", dir.display())))?;
            self.run(&identity).await.map_err(refused)?;
            let Some(running) = self.home.running() else {
                return Err(refused("Raft did not start"));
            };
            let members = BTreeMap::from([(identity.id, member)]);
            self.home.pulses().note_ballot();
            running.raft.initialize(members).await.map_err(refused)?;
            self.home.known().wait_for_leader(FOUNDING_TIMEOUT).await;
            if holds_data {
                // No entry contains the earlier data, so other members must get it by a snapshot.
                running.snapshot_now().await?;
            }
            identity.member = true;
            identity.save(dir).map_err(|error| refused(format!("{}: {error}", dir.display())))?;
            tracing::info!("founded the cluster {:016x} as node 1", identity.cluster);
            Ok(identity.cluster)
        })
    }

    /// Drops the offset of dates that an empty journal has left, because a log begins without one. Keys that have
    /// expired go with it, or they could come back.
    fn forget_date_offset(&self) -> Result<(), OperationError> {
        let keyspace = self.home.engine().keyspace();
        if keyspace.date_offset() != DateOffset::NONE || keyspace.set_back().0 > 0 {
            let empty = keyspace.stage();
            empty.set_date_offset(DateOffset::NONE);
            empty.set_highest_date_offset(DateOffset::NONE);
            keyspace.take_over(&empty, Context::at(self.home.clock(), 0)).map_err(refused)?;
        }
        Ok(())
    }

    /// The addresses at which this node is now.
    pub(crate) fn member_now(&self, identity: &Identity) -> Member {
        // Without raft-announce this is the address by which the others have reached it so far.
        self.peers.member_at(&identity.raft_addr)
    }

    /// Tells the leader this node's new addresses, again and again until it has recorded them. From
    /// then on all members and clients find the node there.
    pub(crate) async fn announce(self: Arc<Self>, mut identity: Identity) {
        let member = self.member_now(&identity);
        tracing::warn!(
            "the other members look for this node at {}, and its address is {} now: it tells them",
            identity.raft_addr,
            member.raft_addr
        );
        loop {
            let Err(why) = self.announce_once(&identity, &member).await else { break };
            let why = why.reason();
            warn(format!(
                "the members do not know this node's new address {} yet: {why}. If none of them can be \
                 reached, run RAFT.NODE UPDATE {} {} {} on the leader",
                member.raft_addr, identity.id, member.client_addr, member.raft_addr
            ));
            tokio::time::sleep(ANNOUNCE_RETRY).await;
        }
        identity.raft_addr = member.raft_addr;
        identity.client_addr = member.client_addr;
        match identity.save(&self.peers.options().dir) {
            Ok(()) => tracing::info!("all members know this node's new address"),
            // The next start announces the same address once more, which changes nothing.
            Err(error) => tracing::warn!("this node's new address could not be saved: {error}"),
        }
    }

    async fn announce_once(
        &self,
        identity: &Identity,
        member: &Member,
    ) -> Result<(), OperationError> {
        if self.home.leads() {
            return self.home.changes.update(identity.id, member.clone()).await;
        }
        let confirmed = tokio::time::timeout(ANSWER_TIMEOUT, self.peers.reach().seat.confirmed());
        confirmed.await.map_err(|_| refused("no other member answers"))?;
        let mut why = refused("this node knows no other member");
        for other in
            self.home.monitor.status().members.iter().filter(|other| other.id != identity.id)
        {
            match self.announce_to(&other.member.raft_addr, identity, member).await {
                Ok(()) => return Ok(()),
                Err(error) => why = refused(format!("{}: {error}", other.member.raft_addr)),
            }
        }
        Err(why)
    }

    async fn announce_to(&self, addr: &str, from: &Identity, member: &Member) -> io::Result<()> {
        let (cluster, id) = (from.cluster, from.id);
        let versions = self.peers.versions();
        let hello = Hello { purpose: Purpose::Join, cluster, group: 0, from: id, to: 0, versions };
        let encryption = &self.peers.options().encryption;
        let (socket, version) = open_socket(addr, &hello, self.peers.secret(), encryption).await?;
        let mut connection = Connection::new(socket, version);
        let asked = connection.ask(msg::MOVED, |out| {
            wire::put_u64(out, id);
            wire::put_bytes(out, member.raft_addr.as_bytes());
            wire::put_bytes(out, member.client_addr.as_bytes());
            wire::put_u64(out, self.home.env().wall_ms() as u64);
        });
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, asked).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        expect(answer, msg::PROMOTED).map(drop)
    }

    /// RAFT.CLUSTER JOIN: becomes a member of the cluster whose leader listens at `leader_raft`. That must
    /// be the cluster `wanted`, unless that is 0: one that was made from a copy may still have the original's address.
    /// `own_addr` is where `raft-peers` has this node.
    ///
    /// # Errors
    /// A text for the operator.
    pub fn join<'a>(
        self: &'a Arc<Self>,
        wanted: u64,
        leader_raft: &'a str,
        own_addr: Option<&'a str>,
    ) -> BoxFuture<'a, Result<NodeId, OperationError>> {
        Box::pin(async move {
            let _founding = self.founding.lock().await;
            let dir = &self.peers.options().dir;
            let known = Identity::load(dir).map_err(refused)?;
            if known.as_ref().is_some_and(|known| known.member) {
                return Err(OperationError::AlreadyMember);
            }
            let failed = |error: io::Error| OperationError::of_join(leader_raft, &error);
            if let Some(known) = known.clone()
                && self.home.applied().position().membership.voter_ids().any(|id| id == known.id)
            {
                // Only the leader's last answer was lost.
                return Identity { member: true, ..known }
                    .save(dir)
                    .map(|()| known.id)
                    .map_err(failed);
            }
            let known_id = known.as_ref().map_or(0, |known| known.id);
            let cluster = known.as_ref().map_or(wanted, |known| known.cluster);
            let (purpose, versions) = (Purpose::Join, self.peers.versions());
            let hello = Hello { purpose, cluster, group: 0, from: known_id, to: 0, versions };
            let encryption = &self.peers.options().encryption;
            let opened = open_socket(leader_raft, &hello, self.peers.secret(), encryption).await;
            let (socket, version) = opened.map_err(failed)?;
            let local = socket.local_addr().map(|addr| addr.to_string()).unwrap_or_default();
            let member = self.peers.member_at(own_addr.unwrap_or(&local));
            let mut connection = Connection::new(socket, version);
            let asked = connection.ask(msg::JOIN, |out| {
                wire::put_u64(out, known_id);
                wire::put_bytes(out, member.raft_addr.as_bytes());
                wire::put_bytes(out, member.client_addr.as_bytes());
                wire::put_u64(out, self.home.env().wall_ms() as u64);
            });
            let welcome = expect(asked.await, msg::WELCOME).map_err(failed)?;
            let mut from = Reader::new(&welcome);
            let read = |from: &mut Reader<'_>| -> Result<_, Malformed> {
                let numbers = (from.u64("cluster")?, from.u64("id")?, from.u64("seed")?);
                Ok((numbers, from.u32("databases")?))
            };
            let ((cluster, id, seed), databases) =
                read(&mut from).map_err(|error| failed(error.into()))?;
            if databases != self.peers.options().databases {
                return Err(refused(format!(
                    "the cluster has {databases} databases and this node {}: set 'databases'",
                    self.peers.options().databases
                )));
            }
            if seed != self.peers.options().seed {
                let identity = self.peers.options().dir.join("seed");
                files::create_dir(dir).map_err(failed)?;
                files::create(&identity)
                    .and_then(|mut file| writeln!(file, "{seed}"))
                    .map_err(failed)?;
                return Err(OperationError::NewSeed);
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
            if self.home.running().is_none() {
                self.forget_date_offset()?;
                self.run(&identity).await.map_err(refused)?;
            }
            connection.writer.send(msg::READY, |_| {}).await.map_err(failed)?;
            let began = Instant::now();
            let answer = loop {
                if let Ok(answer) =
                    tokio::time::timeout(JOINING_LOOK, connection.reader.next()).await
                {
                    break answer;
                }
                if self.home.contacts().leader_silent_for(began) > LEADER_SILENCE_MAX {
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
