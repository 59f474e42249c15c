//! Asks each other node, again and again, whether it is there, and looks for a relay if it is silent.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use holdfast_raft::peers::breaker::{Breaker, Suspect};
use holdfast_raft::peers::vitals::{Mark, Vitals};
use holdfast_raft::runtime::{notices, tasks};
use holdfast_raft::transport::frame::{Connection, open_socket};
use holdfast_raft::transport::handshake::{HANDSHAKE_TIMEOUT, Purpose};
use holdfast_raft::transport::{message as msg, relay};
use holdfast_raft::types::NodeId;
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::entry::codec::Wire;
use crate::groups::table::Groups;
use crate::peers::failures::Process;
use crate::peers::timers::RENEW_AFTER;
use crate::peers::{Peers, REPLY_TIMEOUT};
use crate::replica::majority::Majority;

/// For this many timeouts of a probe after that, each connection must answer in time.
const RENEW_ROUNDS: usize = 3;
/// A node that lacks the time takes it from no older answer.
const READING_AGE_MAX: Duration = Duration::from_secs(1);
/// Connections leave a relay once the direct link has had no gap for this long.
const STEADY_AFTER: Duration = Duration::from_secs(2);
/// A connection that carries nothing is replaced after this time, because nothing shows when it is lost.
const SILENT_AGE_MAX: Duration = Duration::from_secs(60);

/// What this node tells the node `id` about itself.
pub(crate) fn vitals_for(groups: &Groups, id: NodeId) -> Vitals {
    let (home, peers) = (groups.home(), groups.peers());
    let Some(running) = home.running() else { return Vitals::default() };
    let others = peers.addresses().ids().into_iter().filter(|other| *other != running.id);
    let knows_better =
        !peers.doubt().is_raised() && peers.reach().vitals(id, |of| of.is_in_doubt) == Some(true);
    let mut unreached = peers.reach().unreached(others.collect(), peers.probe_timeout(id));
    if peers.reach().stalls.is_stuck(id) || home.succession.is_stuck() {
        unreached.insert(Vitals::STUCK_ENTRIES);
    }
    if !running.is_ending() {
        unreached.insert(Vitals::STAYS);
    }
    if peers.workers().any() {
        unreached.insert(Vitals::HAS_WORKERS);
    }
    Vitals {
        mark: peers.doubt().mark(running.log.activity().next_frame()),
        remembered: peers.reach().remembered(id),
        is_in_doubt: peers.doubt().is_raised(),
        wall_ms: home.env().wall_ms(),
        clock: home.reading(),
        sync_us: running.log.activity().sync_time().as_micros() as u64,
        unreached,
        next_index: if home.applied().is_loading() { 0 } else { home.applied().next_index() },
        receives: running.receiving.progress(),
        lock_waiters: groups
            .replicas()
            .iter()
            .map(|replica| replica.env().waiters.locks().len() as u64)
            .sum(),
        zone: home.env().settings.zone(),
        is_balancing: home.operations.is_balancing(),
        backed_up_ms: home.operations.backed_up_ms.load(Relaxed),
        addr: knows_better.then(|| peers.addresses().of(running.id)).flatten(),
    }
}

fn note_vitals(groups: &Groups, id: NodeId, bytes: &[u8]) -> io::Result<()> {
    let (home, peers) = (groups.home(), groups.peers());
    let vitals = Vitals::decoded(bytes)?;
    if let Some(Mark { run, frame }) = vitals.remembered {
        peers.doubt().compare(id, run, frame);
    }
    // The log would tell it, but a replica takes no entry before it has asked the leader.
    if let Some(addr) = vitals.addr.as_ref().filter(|_| home.election.assurance().is_none()) {
        peers.addresses().introduce(id, addr);
    }
    // Not the greatest time, because the leader takes it back when the store loses data.
    if vitals.backed_up_ms != 0
        && home.known().leadership().leader.is_some_and(|(leader, _)| leader == id)
    {
        home.operations.backed_up_ms.store(vitals.backed_up_ms, Relaxed);
    } else {
        _ = home.operations.backed_up_ms.compare_exchange(0, vitals.backed_up_ms, Relaxed, Relaxed);
    }
    let process = Process::of(&vitals);
    peers.reach().note_vitals(id, vitals);
    peers.failures().note_heard(id, process, Instant::now());
    Ok(())
}

/// Answers the probe of another node.
pub(crate) async fn answer_probe(
    groups: &Groups,
    (from, bytes): (NodeId, &[u8]),
    connection: &mut Connection,
) -> io::Result<()> {
    groups.peers().reach().seat.note_call();
    note_vitals(groups, from, bytes)?;
    let vitals = vitals_for(groups, from);
    connection.writer.send(msg::PROBED, |out| vitals.put(out)).await
}

/// The probes of one other node.
struct Prober {
    groups: Arc<Groups>,
    peers: Arc<Peers>,
    id: NodeId,
    /// Told of each answer on the direct link.
    answered: Notify,
}

impl Prober {
    fn timeout(&self) -> Duration {
        self.peers.probe_timeout(self.id)
    }

    /// Waits for the next turn. All probes of a node leave together, so that it wakes up seldom.
    async fn next_turn(&self) {
        sleep(self.peers.until_tick(self.peers.probe_period())).await;
    }

    async fn probe(&self, connection: &mut Connection) -> io::Result<()> {
        let (home, began) = (self.groups.home(), Instant::now());
        let vitals = vitals_for(&self.groups, self.id);
        let answer = connection.ask(msg::PROBE, |out| vitals.put(out)).await;
        note_vitals(&self.groups, self.id, &msg::expect(answer, msg::PROBED)?)?;
        // Only here the age of a reading is known. One may wait for seconds at a node that is loading.
        if !home.knows_time() && began.elapsed() < READING_AGE_MAX {
            home.note_hearsay(home.peers().reach().vitals(self.id, |of| of.clock).flatten());
        }
        home.peers().failures().note_told(self.id, Process::of(&vitals));
        home.peers().spoken().note(self.id, connection.version);
        home.peers().reach().note_answer(self.id, began.elapsed(), vitals.remembered);
        Ok(())
    }

    /// Opens a connection, directly or through the node at `relay_addr`, and probes once.
    async fn open(&self, relay_addr: Option<&str>) -> io::Result<Connection> {
        let (options, hello) = (self.peers.options(), self.peers.hello(Purpose::Control, self.id));
        let (secret, encryption) = (&options.secret, &options.encryption);
        let opened = match relay_addr {
            Some(addr) => relay::open(addr, &hello, (secret, encryption)).await,
            None => {
                Connection::open(&self.peers.address_of(self.id)?, &hello, secret, encryption).await
            }
        };
        let mut connection =
            opened.inspect_err(|error| self.peers.removal().note_failure(hello.from, error))?;
        timeout(HANDSHAKE_TIMEOUT, self.probe(&mut connection)).await??;
        Ok(connection)
    }

    /// Tries until there is a direct connection. Attempts overlap, because one whose first packet was
    /// lost takes a second.
    async fn open_direct(&self) -> Connection {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(self.open(None));
            match timeout(3 * self.peers.probe_period(), attempts.next()).await {
                Ok(Some(Ok(connection))) => return connection,
                Ok(_) => self.next_turn().await,
                Err(_) => {}
            }
        }
    }

    async fn probe_directly(&self) {
        let mut connection = self.open_direct().await;
        loop {
            self.peers.reach().note_direct(self.id, self.timeout());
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
            connection = match new {
                Some(new) if began.elapsed() > RENEW_AFTER => {
                    self.peers.reach().renew_connections(self.id);
                    new
                }
                Some(new) => {
                    self.renew_unless_answered(connection);
                    new
                }
                None => self.open_direct().await,
            };
        }
    }

    /// Waits for the probe on a connection that a new one has overtaken. If no answer comes, a firewall has probably
    /// forgotten all older connections, so those end that have received nothing meanwhile. An idle one ends too, because
    /// it would hold up its next request until that times out.
    fn renew_unless_answered(&self, mut overtaken: Connection) {
        let breakers = self.peers.reach().direct_breakers(self.id);
        let suspects: Vec<_> = breakers.iter().map(Breaker::suspect).collect();
        tasks::spawn_urgent(async move {
            // After a short cut, TCP sends again within this time. Ending connections sooner would cost subscribers theirs.
            if timeout(REPLY_TIMEOUT, overtaken.reader.next()).await.is_err() {
                suspects.into_iter().for_each(Suspect::trip_if_silent);
            }
        });
    }

    /// Ends the connections that stay silent after a gap. A node that was paused answers on all at once.
    /// After a link was down, each waits for its own next retransmission, which may be seconds away.
    fn renew_silent_connections(&self) {
        let (breakers, time_limit) = (self.peers.reach().direct_breakers(self.id), self.timeout());
        tasks::spawn(async move {
            // More than once, because an answer from before the gap says nothing of the other direction.
            for _ in 0..RENEW_ROUNDS {
                let unanswered = breakers.iter().filter(|breaker| breaker.is_unanswered());
                let suspects: Vec<_> = unanswered.map(Breaker::suspect).collect();
                sleep(time_limit).await;
                suspects.into_iter().for_each(Suspect::trip_if_silent);
            }
        });
    }

    /// Has the connection for votes open before an election needs it.
    fn keep_trunk(&self) {
        if let Ok(addr) = self.peers.address_of(self.id) {
            self.peers.trunks().keep_urgent(addr, self.peers.hello(Purpose::Control, self.id));
        }
    }

    fn warn_if_far(&self) {
        let (setting, id) = (self.peers.election_timeout(), self.id);
        if let Some(distance) = self.peers.reach().distance(id).filter(|of| *of > setting * 4 / 3) {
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
        self.peers.reach().direct_for(self.id, self.timeout())
    }

    async fn listen_for_aborts(&self) {
        loop {
            self.answered.notified().await;
            if let Ok(Ok(_)) = timeout(SILENT_AGE_MAX, self.hear_abort()).await {
                self.peers.reach().aborts.note(self.id);
                tracing::warn!("node {} has aborted: its log tells why", self.id);
            }
        }
    }

    async fn hear_abort(&self) -> io::Result<u8> {
        let (options, hello) = (self.peers.options(), self.peers.hello(Purpose::Abort, self.id));
        let (socket, _) = open_socket(
            &self.peers.address_of(self.id)?,
            &hello,
            &options.secret,
            &options.encryption,
        )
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
            let relays = self.peers.reach().relays_for(self.id, self.timeout());
            let chosen = relays.get(tasks::random() as usize % relays.len().max(1));
            if let Some(&relay) = chosen {
                // A failure only means that another one is tried.
                let _ = self.probe_through(relay).await;
            }
        }
    }

    async fn probe_through(&self, relay: NodeId) -> io::Result<()> {
        let (peers, id, addr) = (&self.peers, self.id, self.peers.address_of(relay)?);
        // Two connections and a probe take eight round trips.
        let setup = self.timeout() + 10 * peers.longest_round_trip();
        // Links often fail together, and the relay tells of its own only with a later probe.
        let is_useless = async {
            while peers.reach().relays_for(id, self.timeout()).contains(&relay) {
                self.next_turn().await;
            }
        };
        let mut connection = tokio::select! {
            biased;
            opened = timeout(setup, self.open(Some(&addr))) => opened??,
            () = is_useless => return Ok(()),
        };
        // The node may have just started, and the relay has merely noticed it first.
        sleep(peers.probe_period() * 3 / 2).await;
        if self.direct_for().is_some() {
            return Ok(());
        }
        tracing::warn!(
            "node {id} does not answer on the direct link, but through node {relay}: its connections \
             go that way"
        );
        peers.reach().set_relay(id, Some((relay, addr)));
        while matches!(timeout(self.timeout(), self.probe(&mut connection)).await, Ok(Ok(()))) {
            if self.direct_for() > Some(STEADY_AFTER) {
                tracing::info!("node {id} is reached directly again");
                break;
            }
            self.keep_trunk();
            self.next_turn().await;
        }
        peers.reach().set_relay(id, None);
        Ok(())
    }
}

/// Notes the outages of this node and the failures of others that the probes show, until the process ends.
pub(crate) async fn watch_for_outages(groups: Arc<Groups>) {
    let home = groups.home();
    let peers = groups.peers();
    loop {
        sleep(peers.until_tick(peers.probe_period())).await;
        let outages = peers.outages();
        outages.note_tick();
        let ids = peers.addresses().ids();
        peers.failures().retain(&ids);
        for id in ids.into_iter().filter(|id| peers.is_down(*id)) {
            peers.failures().note_down(id);
        }
        Majority::of(home).postpone_limits_in_stall();
        let reached = home.majority_reached();
        let isolates = reached.filter(|_| home.group_rules().home_decides_outages);
        outages.note_connected_until(isolates.map(|at| at + peers.lost_after()));
        let Some(reached) = reached else {
            outages.note_service(None);
            continue;
        };
        let leader_answered = match home.known().other_in(home.term()) {
            Some(leader) => peers.reach().answered(leader),
            None if home.leads() && home.has_quorum() => Some(reached),
            None => None,
        };
        if let Some(answered) = leader_answered {
            outages.note_service(Some(answered.min(reached)));
        }
    }
}

/// Probes every other member of group 0, until the process ends.
pub(crate) async fn run(groups: Arc<Groups>) {
    let peers = groups.peers();
    peers.reach().seat.confirmed().await;
    let mut changes = peers.addresses().changes();
    let mut probed: BTreeMap<(NodeId, String), oneshot::Sender<()>> = BTreeMap::new();
    loop {
        let nodes = changes.borrow_and_update().clone();
        probed.retain(|(id, addr), _| {
            if !nodes.contains_key(id) {
                peers.reach().forget(*id);
            } else if nodes[id] != *addr {
                peers.reach().set_relay(*id, None);
            }
            nodes.get(id) == Some(addr)
        });
        for (id, addr) in nodes.into_iter().filter(|(id, _)| *id != peers.id()) {
            probed.entry((id, addr)).or_insert_with(|| {
                let (prober, (end, ended)) = (
                    Prober {
                        groups: Arc::clone(&groups),
                        peers: Arc::clone(peers),
                        id,
                        answered: Notify::new(),
                    },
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
