//! Asks each other node, again and again, whether it is there, and looks for a relay if it is silent.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::peers::versions::PROBES_SINCE;
use holdfast_raft::peers::vitals::{Mark, Vitals};
use holdfast_raft::runtime::notices;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::frame::{Connection, open_socket};
use holdfast_raft::transport::handshake::{HANDSHAKE_TIMEOUT, Hello, Purpose};
use holdfast_raft::transport::message as msg;
use holdfast_raft::transport::relay;
use holdfast_raft::types::{NodeId, Vote};
use openraft::raft::VoteRequest;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::entry::codec::Wire;
use crate::entry::config::TypeConfig;
use crate::replica::node::RaftNode;

/// The time between two probes of a node: at least this, and so much for each node of the cluster,
/// so that no node sends more than 100 in a second.
const PERIOD_MIN: Duration = Duration::from_millis(100);
const PERIOD_PER_NODE: Duration = Duration::from_millis(10);
/// After a link was silent for this long, TCP takes too long to send again what was lost.
const RENEW_AFTER: Duration = Duration::from_secs(1);
/// For this many timeouts of a probe after that, each connection must answer in time.
const RENEW_ROUNDS: usize = 3;
/// A node that lacks the time takes it from no older answer.
const READING_AGE_MAX: Duration = Duration::from_secs(1);
/// Connections leave a relay once the direct link has had no gap for this long.
const STEADY_AFTER: Duration = Duration::from_secs(2);
/// A connection that carries nothing is replaced after this time, because nothing shows when it is lost.
const SILENT_AGE_MAX: Duration = Duration::from_secs(60);

impl RaftNode {
    fn probe_period(&self) -> Duration {
        PERIOD_MIN.max(PERIOD_PER_NODE * self.addresses.count() as u32)
    }

    /// A node that has answered no probe for this long counts as out of reach.
    pub(crate) fn probe_timeout(&self, id: NodeId) -> Duration {
        self.probe_period() + 2 * (self.election_timeout() + self.round_trip_to(id))
    }

    /// Whether a node answers probes at present.
    #[must_use]
    pub fn answers_probes(&self, id: NodeId) -> bool {
        self.reach.answers(id, self.probe_timeout(id))
    }

    /// Whether a node has answered probes, but none for a long time.
    pub(crate) fn is_out_of_reach(&self, id: NodeId) -> bool {
        let silent = self.reach.answered(id).map(|at| at.elapsed());
        // The first test is the cheap one.
        silent.is_some_and(|silent| silent > RENEW_AFTER && silent > self.probe_timeout(id))
    }

    /// How many clients wait in the lock queues of the other nodes that answer, as of their last probes.
    #[must_use]
    pub fn queued_for_locks_elsewhere(&self) -> usize {
        let answering = self.addresses.ids().into_iter().filter(|id| self.answers_probes(*id));
        let told = answering.filter_map(|id| self.reach.vitals(id, |vitals| vitals.lock_waiters));
        told.fold(0, u64::saturating_add) as usize
    }

    /// The `availability-zone` of a node; empty if it has none, or has not told it.
    pub fn zone_of(&self, id: NodeId) -> String {
        match self.running().is_some_and(|running| running.id == id) {
            true => self.surroundings.zone(),
            false => self.reach.vitals(id, |vitals| vitals.zone.clone()).unwrap_or_default(),
        }
    }

    fn vitals_for(&self, id: NodeId) -> Vitals {
        let Some(running) = self.running() else { return Vitals::default() };
        let others = self.addresses.ids().into_iter().filter(|other| *other != running.id);
        let knows_better =
            !self.doubt.is_raised() && self.reach.vitals(id, |of| of.is_in_doubt) == Some(true);
        Vitals {
            mark: self.doubt.mark(running.log.activity().next_frame()),
            remembered: self.reach.remembered(id),
            is_in_doubt: self.doubt.is_raised(),
            wall_ms: self.surroundings.wall_ms(),
            clock: self.reading(),
            sync_us: running.log.activity().sync_time().as_micros() as u64,
            unreached: self.reach.unreached(others.collect(), self.probe_timeout(id)),
            next_index: if self.applied.is_loading() { 0 } else { self.applied.next_index() },
            receives: running.receiving.progress(),
            lock_waiters: self.surroundings.queued_for_locks() as u64,
            zone: self.surroundings.zone(),
            is_balancing: self.operations.is_balancing(),
            backed_up_ms: self.operations.backed_up_ms.load(Relaxed),
            addr: knows_better.then(|| self.addresses.of(running.id)).flatten(),
        }
    }

    fn note_vitals(&self, id: NodeId, bytes: &[u8]) -> io::Result<()> {
        let vitals = Vitals::decoded(bytes)?;
        if let Some(Mark { run, frame }) = vitals.remembered {
            self.doubt.compare(id, run, frame);
        }
        // The log would tell it, but a replica takes no entry before it has asked the leader.
        if let Some(addr) = vitals.addr.as_ref().filter(|_| self.assurance().is_none()) {
            self.addresses.introduce(id, addr);
        }
        // Not the greatest time, because the leader takes it back when the store loses data.
        if vitals.backed_up_ms != 0
            && self.leadership().leader.is_some_and(|(leader, _)| leader == id)
        {
            self.operations.backed_up_ms.store(vitals.backed_up_ms, Relaxed);
        } else {
            _ = self.operations.backed_up_ms.compare_exchange(
                0,
                vitals.backed_up_ms,
                Relaxed,
                Relaxed,
            );
        }
        self.reach.note_vitals(id, vitals);
        Ok(())
    }

    /// Answers the probe of another node.
    pub(crate) async fn answer_probe(
        &self,
        (from, bytes): (NodeId, &[u8]),
        connection: &mut Connection,
    ) -> io::Result<()> {
        self.note_vitals(from, bytes)?;
        let vitals = self.vitals_for(from);
        connection.writer.send(msg::PROBED, |out| vitals.put(out)).await
    }
}

/// The probes of one other node.
struct Prober {
    home: Arc<RaftNode>,
    id: NodeId,
    /// Told of each answer on the direct link.
    answered: Notify,
}

impl Prober {
    fn hello(&self) -> io::Result<Hello> {
        let (running, versions) = (self.home.running(), self.home.versions());
        let running = running.ok_or(io::ErrorKind::NotConnected)?;
        let (cluster, from) = (running.cluster, running.id);
        Ok(Hello { purpose: Purpose::Control, cluster, group: 0, from, to: self.id, versions })
    }

    fn addr_of(&self, id: NodeId) -> io::Result<String> {
        self.home.addresses.of(id).ok_or(io::ErrorKind::NotFound.into())
    }

    fn timeout(&self) -> Duration {
        self.home.probe_timeout(self.id)
    }

    /// Waits for the next turn. All probes of a node leave together, so that it wakes up seldom.
    async fn next_turn(&self) {
        let period = self.home.probe_period();
        let passed_us = self.home.started.elapsed().as_micros() % period.as_micros();
        sleep(period - Duration::from_micros(passed_us as u64)).await;
    }

    async fn probe(&self, connection: &mut Connection) -> io::Result<()> {
        let (home, began) = (&self.home, Instant::now());
        let vitals = home.vitals_for(self.id);
        if connection.version >= PROBES_SINCE {
            let answer = connection.ask(msg::PROBE, |out| vitals.put(out)).await;
            home.note_vitals(self.id, &msg::expect(answer, msg::PROBED)?)?;
            // Only here the age of a reading is known. One may wait for seconds at a node that is loading.
            if !home.knows_time() && began.elapsed() < READING_AGE_MAX {
                home.note_hearsay(home.reach.vitals(self.id, |of| of.clock).flatten());
            }
        } else {
            // Protocol 1 answers this at once, and it changes nothing.
            let request = VoteRequest::<TypeConfig>::new(Vote::new(0, 0), None);
            connection.ask(msg::PRE_VOTE, |out| msg::put_vote_request(out, &request)).await?;
        }
        home.spoken.note(self.id, connection.version);
        home.reach.note_answer(self.id, began.elapsed(), vitals.remembered);
        Ok(())
    }

    /// Opens a connection, directly or through the node at `relay_addr`, and probes once.
    async fn open(&self, relay_addr: Option<&str>) -> io::Result<Connection> {
        let (options, hello) = (self.home.options(), self.hello()?);
        let (secret, encryption) = (&options.secret, &options.encryption);
        let mut connection = match relay_addr {
            Some(addr) => relay::open(addr, &hello, (secret, encryption)).await?,
            None => Connection::open(&self.addr_of(self.id)?, &hello, secret, encryption).await?,
        };
        timeout(HANDSHAKE_TIMEOUT, self.probe(&mut connection)).await??;
        Ok(connection)
    }

    /// Tries until there is a direct connection. Attempts overlap, because one whose first packet was
    /// lost takes a second.
    async fn open_direct(&self) -> Connection {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(self.open(None));
            match timeout(3 * self.home.probe_period(), attempts.next()).await {
                Ok(Some(Ok(connection))) => return connection,
                Ok(_) => self.next_turn().await,
                Err(_) => {}
            }
        }
    }

    async fn probe_directly(&self) {
        let mut connection = self.open_direct().await;
        loop {
            self.home.reach.note_direct(self.id, self.timeout());
            self.answered.notify_one();
            self.warn_if_far();
            self.keep_trunk();
            self.next_turn().await;
            let began = Instant::now();
            let replaced = async {
                sleep(self.timeout()).await;
                self.open_direct().await
            };
            // A node that was only paused answers on the old connection first.
            let new = tokio::select! {
                biased;
                probed = self.probe(&mut connection) => match probed {
                    Ok(()) if began.elapsed() > RENEW_AFTER => {
                        self.renew_silent_connections();
                        continue;
                    }
                    Ok(()) => continue,
                    Err(_) => None,
                },
                new = replaced => Some(new),
            };
            if new.is_some() && began.elapsed() > RENEW_AFTER {
                self.home.reach.renew_connections(self.id);
            }
            connection = match new {
                Some(new) => new,
                None => self.open_direct().await,
            };
        }
    }

    /// Ends the connections that stay silent after a gap. A node that was paused answers on all at once.
    /// After a link was down, each waits for its own next retransmission, which may be seconds away.
    fn renew_silent_connections(&self) {
        let (breakers, patience) = (self.home.reach.direct_breakers(self.id), self.timeout());
        tasks::spawn(async move {
            // More than once, because an answer from before the gap says nothing of the other direction.
            for _ in 0..RENEW_ROUNDS {
                breakers.iter().for_each(|breaker| breaker.suspect());
                sleep(patience).await;
                breakers.iter().for_each(|breaker| breaker.trip_if_suspect());
            }
        });
    }

    /// Has the connection for votes open before an election needs it.
    fn keep_trunk(&self) {
        if let (Ok(addr), Ok(hello)) = (self.addr_of(self.id), self.hello()) {
            self.home.trunks.keep_urgent(addr, hello);
        }
    }

    fn warn_if_far(&self) {
        let (setting, id) = (self.home.election_timeout(), self.id);
        if let Some(distance) = self.home.reach.distance(id).filter(|of| *of > setting * 4 / 3) {
            // Rounded, so that the text repeats and is logged once a minute.
            let round_trip_ms = distance.as_millis().next_multiple_of(50);
            notices::warn(format!(
                "a round trip to node {id} takes up to {round_trip_ms} ms, which is more than \
                 raft-election-timeout ({} ms) provides for. Leaders may be replaced without need: \
                 run CONFIG SET raft-election-timeout {round_trip_ms} on each node",
                setting.as_millis()
            ));
        }
    }

    fn direct_for(&self) -> Option<Duration> {
        self.home.reach.direct_for(self.id, self.timeout())
    }

    async fn listen_for_aborts(&self) {
        loop {
            self.answered.notified().await;
            if self.home.spoken.with(self.id) >= Some(PROBES_SINCE)
                && let Ok(Ok(_)) = timeout(SILENT_AGE_MAX, self.hear_abort()).await
            {
                self.home.reach.aborts.note(self.id);
                tracing::warn!("node {} has aborted: its log tells why", self.id);
            }
        }
    }

    async fn hear_abort(&self) -> io::Result<u8> {
        let (options, hello) =
            (self.home.options(), Hello { purpose: Purpose::Abort, ..self.hello()? });
        let (socket, _) =
            open_socket(&self.addr_of(self.id)?, &hello, &options.secret, &options.encryption)
                .await?;
        socket.into_tcp()?.read_u8().await
    }

    /// Uses a relay for as long as the direct link fails and some relay works.
    async fn probe_around(&self) {
        loop {
            self.next_turn().await;
            if self.direct_for().is_some() {
                continue;
            }
            let relays = self.home.reach.relays_for(self.id, self.timeout());
            let chosen = relays.get(tasks::random() as usize % relays.len().max(1));
            if let Some(&relay) = chosen {
                // A failure only means that another one is tried.
                let _ = self.probe_through(relay).await;
            }
        }
    }

    async fn probe_through(&self, relay: NodeId) -> io::Result<()> {
        let (home, id, addr) = (&self.home, self.id, self.addr_of(relay)?);
        // Two connections and a probe take eight round trips.
        let setup = self.timeout() + 10 * home.longest_round_trip();
        // Links often fail together, and the relay tells of its own only with a later probe.
        let is_useless = async {
            while home.reach.relays_for(id, self.timeout()).contains(&relay) {
                self.next_turn().await;
            }
        };
        let mut connection = tokio::select! {
            biased;
            opened = timeout(setup, self.open(Some(&addr))) => opened??,
            () = is_useless => return Ok(()),
        };
        // The node may have just started, and the relay has merely noticed it first.
        sleep(home.probe_period() * 3 / 2).await;
        if self.direct_for().is_some() {
            return Ok(());
        }
        tracing::warn!(
            "node {id} does not answer on the direct link, but through node {relay}: its connections \
             go that way"
        );
        home.reach.set_relay(id, Some((relay, addr)));
        while matches!(timeout(self.timeout(), self.probe(&mut connection)).await, Ok(Ok(()))) {
            if self.direct_for() > Some(STEADY_AFTER) {
                tracing::info!("node {id} is reached directly again");
                break;
            }
            self.keep_trunk();
            self.next_turn().await;
        }
        home.reach.set_relay(id, None);
        Ok(())
    }
}

/// Probes every other member of group 0, until the process ends.
pub(crate) async fn run(home: Arc<RaftNode>) {
    let Some(running) = home.running() else { return };
    let mut changes = home.addresses.changes();
    let mut probed: BTreeMap<(NodeId, String), oneshot::Sender<()>> = BTreeMap::new();
    loop {
        let nodes = changes.borrow_and_update().clone();
        probed.retain(|(id, addr), _| {
            if !nodes.contains_key(id) {
                home.reach.forget(*id);
            } else if nodes[id] != *addr {
                home.reach.set_relay(*id, None);
            }
            nodes.get(id) == Some(addr)
        });
        for (id, addr) in nodes.into_iter().filter(|(id, _)| *id != running.id) {
            probed.entry((id, addr)).or_insert_with(|| {
                let (prober, (end, ended)) = (
                    Prober { home: home.clone(), id, answered: Notify::new() },
                    oneshot::channel(),
                );
                tasks::spawn_urgent(async move {
                    tokio::select! {
                        biased;
                        _ = ended => {}
                        () = prober.probe_directly() => {}
                        () = prober.probe_around() => {}
                        () = prober.listen_for_aborts(), if !tasks::is_simulated() => {}
                    }
                });
                end
            });
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
