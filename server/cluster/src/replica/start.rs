//! Starts a replica's Raft, and follows its changes of leader.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::log::LogStore;
use holdfast_raft::peers::addresses::RoundTrips;
use holdfast_raft::peers::identity::Identity;
use holdfast_raft::peers::promises::Promises;
use holdfast_raft::runtime::tasks;
use holdfast_raft::runtime::threads::park_while;
use holdfast_raft::transport::appends::ACK_DEADLINE;
use holdfast_raft::transport::peer::Network;
use holdfast_raft::types::LeaderId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::storage::RaftLogStorage;
use openraft::{Config, RaftMetrics, ServerState, SnapshotPolicy};
use tokio::sync::{mpsc, oneshot};

use super::Replica;
use super::known_leader::Leadership;
use super::proposer::{Proposals, Proposer};
use super::read_index::Confirmation;
use super::rounds::SharedRounds;
use super::running::Running;
use crate::entry::config::TypeConfig;
use crate::error::StartError;
use crate::machine::StateMachine;
use crate::machine::held::Guard;
use crate::state::multi::directory::{Directory, has_groups};
use crate::state::snapshot::{Loaded, Store};

/// A member whose data loads within this time starts with it. Otherwise it takes part in Raft while it loads.
const SHORT_LOAD: Duration = Duration::from_millis(300);

/// What a replica starts from.
pub(crate) struct Storage {
    pub(crate) log: LogStore,
    pub(crate) snapshots: Arc<Store>,
    /// The data with which a new group begins.
    pub(crate) half: Option<Loaded>,
    /// Where a split puts the next one.
    pub(crate) directory: Arc<Directory>,
}

impl Replica {
    /// Runs Raft as `identity`.
    pub(crate) async fn start_raft(
        self: &Arc<Self>,
        identity: &Identity,
        Storage { log, snapshots, half, directory }: Storage,
    ) -> Result<(), StartError> {
        drop_replaced_tail(&log, &snapshots).await?;
        let guard = Guard::open(&self.dir, log.clone())?;
        let hold = Arc::clone(guard.hold());
        let mut machine = StateMachine::new(
            Arc::clone(self.env()),
            Arc::clone(&self.applied),
            Arc::clone(&snapshots),
        )
        .guarded(guard)
        .telling(Arc::clone(&self.tickets));
        machine.log = Some(log.clone());
        machine.directory = Some((Arc::clone(&directory), identity.id));
        half.map(|half| machine.begin_with(half)).transpose()?;
        let failed = |error: &dyn std::fmt::Display| self.unreadable(identity, &error.to_string());
        if self.is_home()
            && let Some(survey) = machine.survey(&log)
        {
            let must_load_first = survey.has_groups || has_groups(&self.dir);
            machine.begin_restart(survey);
            if must_load_first {
                machine.finish_restart(&log).await.map_err(|error| failed(&error))?;
            }
        }
        let network = Network {
            group: self.group,
            trunks: Arc::clone(self.peers.trunks()),
            cluster: identity.cluster,
            id: identity.id,
            addresses: self.peers.addresses().clone(),
            spoken: self.peers.spoken().clone(),
            reach: Arc::clone(self.peers.reach()),
            round_trips: RoundTrips::default(),
            has_backlog: Arc::default(),
            is_commit_urgent: Arc::default(),
            own_syncs: Arc::clone(log.own_syncs()),
            has_bad_snapshot: Arc::default(),
            // Only the leader of group 0 asks for promises.
            promises: Arc::new(match self.group {
                0 => Promises::after_start(),
                _ => Promises::default(),
            }),
            announced: Arc::default(),
            protocol: Arc::clone(&self.applied.protocol),
        };
        let config = Arc::new(config());
        let raft =
            openraft::Raft::new(identity.id, config, network.clone(), log.clone(), machine).await;
        let raft = raft.map_err(|fatal| failed(&fatal))?;
        if self.applied.is_restarting() {
            self.load_beside(&raft, log.clone()).await.map_err(|error| failed(&error))?;
        }
        let (proposals, submissions) = mpsc::unbounded_channel();
        let (proposals, commits) = (Proposals(proposals), Arc::default());
        let confirmation = Arc::new(Confirmation {
            raft: raft.clone(),
            node: Arc::clone(self.env()),
            applied: Arc::clone(&self.applied),
            proposals: proposals.clone(),
            peers: Arc::clone(&self.peers),
            network: network.clone(),
            questions: Default::default(),
            metrics: raft.metrics(),
        });
        let proposer = Proposer {
            raft: raft.clone(),
            node: Arc::clone(self.env()),
            applied: Arc::clone(&self.applied),
            tickets: Arc::clone(&self.tickets),
            log: log.clone(),
            peers: Arc::clone(&self.peers),
            hold: Arc::clone(&hold),
            has_backlog: Arc::clone(&network.has_backlog),
            is_commit_urgent: Arc::clone(&network.is_commit_urgent),
            commits: Arc::clone(&commits),
        };
        let node = Arc::clone(self);
        self.spawn(proposer.run(submissions, move || node.pulses.note_use()));
        let (confirmations, rounds) = SharedRounds::new({
            let confirmation = Arc::clone(&confirmation);
            move || Arc::clone(&confirmation).round()
        });
        self.spawn(rounds);
        self.peers.identify(identity);
        let running = Running {
            id: identity.id,
            cluster: identity.cluster,
            is_ending: false.into(),
            raft: raft.clone(),
            metrics: raft.metrics(),
            log: log.clone(),
            round_trips: network.round_trips.clone(),
            network,
            acknowledged: Default::default(),
            snapshots,
            hold,
            receiving: Default::default(),
            proposals,
            confirmation,
            confirmations,
            commits,
        };
        assert!(self.running.set(running).is_ok(), "Invariant: the Raft of a replica starts once");
        tasks::spawn(Arc::clone(self).follow(directory));

        let node = Arc::clone(self);
        self.spawn(async move {
            // Needs a leader. Until there is one, no client may read this node's data.
            if raft.wait_for_recovery(None).await.is_ok() {
                park_while(|| node.applied.is_restarting()).await;
                let _ = node.recovered.set(());
                tracing::info!("this node has caught up with what it had before it started");
            }
        });
        Ok(())
    }

    /// The error for files that cannot be loaded.
    fn unreadable(&self, identity: &Identity, reason: &str) -> StartError {
        StartError::unreadable(
            reason,
            &format!(
                "If {} cannot be mended: remove this node on another member (RAFT.NODE \
             REMOVE {}), delete the directory and let it join anew",
                self.dir.display(),
                identity.id
            ),
        )
    }

    /// Has the state machine load its data while Raft runs, and waits a moment for that.
    ///
    /// Invariant: this is the state machine's first work, because no message and no timer reaches Raft yet.
    async fn load_beside(
        self: &Arc<Self>,
        raft: &openraft::Raft<TypeConfig, StateMachine>,
        log: LogStore,
    ) -> io::Result<()> {
        let replica = Arc::clone(self);
        let (tell, told) = oneshot::channel();
        let asked = raft.external_state_machine_request(move |machine| {
            Box::pin(async move {
                let loaded = machine.finish_restart(&log).await;
                let failure = loaded.as_ref().err().map(ToString::to_string);
                let _ = tell.send(loaded);
                if let Some(failure) = failure {
                    let _ = replica.load_failure.set(failure);
                    // The process ends. Until then, no entry may be applied to a part of the data.
                    std::future::pending::<()>().await;
                }
            })
        });
        asked.await.map_err(io::Error::other)?;
        let Ok(loaded) = tokio::time::timeout(SHORT_LOAD, told).await else {
            tracing::info!("this node votes and stores the log while it loads its data");
            return Ok(());
        };
        loaded.map_err(io::Error::other)?
    }

    /// Follows changes of leadership.
    async fn follow(self: Arc<Self>, directory: Arc<Directory>) {
        let Some(running) = self.running() else { return };
        let mut metrics = running.raft.metrics();
        let mut roles = running.raft.server_metrics();
        let mut known = None;
        let facts = |seen: &RaftMetrics<TypeConfig>| {
            (seen.state, seen.current_leader, seen.current_term, *seen.membership_config.log_id())
        };
        let facts_of_role = |seen: &RaftServerMetrics<TypeConfig>| {
            let term = seen.vote.leader_id.term;
            (seen.state, seen.current_leader, term, *seen.membership_config.log_id())
        };
        loop {
            let (now, before) = {
                let seen = metrics.borrow_watched();
                // The addresses in group 0 count for all groups.
                if self.is_home() && known != Some(*seen.membership_config.log_id()) {
                    known = Some(*seen.membership_config.log_id());
                    self.peers.addresses().learn(seen.membership_config.membership());
                }
                running.log.own_syncs().wait_for_answers_to(leader_among_others(&seen));
                // Raft waits for the disk before it tells of a new leader. Clients need not.
                let heard = self.pulses.last().map(|(leader, _)| leader);
                let heard = heard.filter(|leader| leader.term > seen.current_term);
                let id = heard.map(|leader| leader.node_id).or(seen.current_leader);
                let here = seen.state == ServerState::Leader && id == Some(seen.id);
                let leader = id.and_then(|id| {
                    let member = seen.membership_config.membership().get_node(&id)?.clone();
                    Some((id, member))
                });
                let term = heard.map_or(seen.current_term, |leader| leader.term);
                (Leadership { leader, here, term }, facts(&seen))
            };
            self.note_leadership(&now, &directory);
            while facts(&metrics.borrow_watched()) == before {
                // The full metrics change with each turn of openraft's core, and the server metrics only with each append that
                // a follower gets. openraft updates the server metrics first.
                let is_same_role = facts_of_role(&roles.borrow_watched()) == before;
                let changed = tokio::select! {
                    biased;
                    changed = roles.changed(), if is_same_role => changed,
                    changed = metrics.changed(), if !is_same_role => changed,
                    () = self.pulses.new_leader.notified() => break,
                };
                if changed.is_err() {
                    return self.note_leadership(&Leadership::default(), &directory);
                }
            }
        }
    }

    fn note_leadership(&self, now: &Leadership, directory: &Directory) {
        let has_led = self.leads();
        let change_role = |before: &Leadership| {
            match now.here {
                true if !before.here || before.term != now.term => {
                    self.applied.role.elect(LeaderId { term: now.term, node_id: self.peers.id() })
                }
                false if before.here => self.applied.role.depose(),
                _ => return,
            }
            self.pulses.note_use();
            let word = if now.here { "leads" } else { "follows" };
            match self.group {
                0 => tracing::info!("this node {word} now"),
                group => tracing::info!("this node {word} in group {group} now"),
            }
        };
        if self.known.update(now, change_role) {
            directory.announce();
        }
        if has_led && !now.here {
            self.env.waiters.dismiss_writes();
        }
    }
}

/// This replica, if it leads and cannot commit an entry without another voter.
fn leader_among_others(seen: &RaftMetrics<TypeConfig>) -> Option<LeaderId> {
    let has_other_voters = seen.membership_config.membership().voter_ids().any(|id| id != seen.id);
    let leader = LeaderId { term: seen.current_term, node_id: seen.id };
    (seen.state == ServerState::Leader && has_other_voters).then_some(leader)
}

/// Purges a log that ends before the snapshot, as after a crash during its installation. openraft would keep one
/// whose last term is later than the snapshot's, and append to it with a gap.
async fn drop_replaced_tail(log: &LogStore, snapshots: &Store) -> io::Result<()> {
    // The load reports a snapshot that cannot be read.
    let current = snapshots.current().ok().flatten();
    if let Some(saved) = current.and_then(|current| current.meta.last_log_id)
        && log.later_tail(saved).is_some()
    {
        RaftLogStorage::<TypeConfig>::purge(&mut log.clone(), saved).await?;
    }
    Ok(())
}

fn config() -> Config {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    Config {
        cluster_name: "holdfast".to_owned(),
        // The timers are ours, see `election`. So these three only limit how long openraft waits for
        // a heartbeat's answer, for a vote, and for a majority before it refuses entries.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: ACK_DEADLINE.as_millis() as u64,
        election_timeout_min: 10_000,
        election_timeout_max: DAY_MS,
        // A member may have an older copy of its directory, see `rollback`. And a learner may discard a
        // replica that an earlier membership has left on its node.
        allow_log_reversion: Some(true),
        // While the queue is full, Raft answers nothing. A long script or a snapshot must not fill it.
        state_machine_channel_size: Some(1 << 24),
        enable_leader_restore: Some(false),
        // `upkeep::schedule` triggers snapshots, and purges the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: 256,
        // For a whole snapshot. Each of its steps has its own limit.
        install_snapshot_timeout: 3_600_000,
        backoff: Some("50ms 100ms ...200ms".to_owned()),
        ..Config::default()
    }
    .validate()
    .expect("Invariant: these constants are valid")
}
