//! The connections that all groups of a node share: three to each other node, however many groups
//! there are. What would be a connection in a cluster of one group is a [`channel`](super::channel)
//! in one of them. Votes and pulses are always channels, so that an election finds its connections open.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::channel::{Channel, Trunk};
use super::frame::{Connection, FrameWriter};
use super::gauge::Gauge;
use super::handshake::{HANDSHAKE_TIMEOUT, Hello, NO_GROUP, Purpose, Secret};
use super::message as msg;
use super::relay;
use super::socket::Encryption;
use crate::peers::reach::Reach;
use crate::runtime::tasks;
use crate::types::{GroupId, NodeId};

/// A node with several groups sends at most this many snapshots at a time.
const SNAPSHOTS_MAX: usize = 2;

/// Selects one of the trunks to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Heartbeats and votes, which must not wait behind data.
    Urgent,
    /// Entries of the logs.
    Entries,
    /// Requests on behalf of clients.
    Requests,
}

impl Traffic {
    /// A trunk is replaced if a new channel gets no answer for this long.
    fn patience(self) -> Duration {
        match self {
            Self::Urgent | Self::Entries => Duration::from_secs(1),
            // Longer, because the outcomes of writes would be lost with the trunk.
            Self::Requests => HANDSHAKE_TIMEOUT,
        }
    }
}

/// A process that has just started is usually confirmed as its member within this time. A failure instead would
/// cost the caller its delay between two attempts.
const SEAT_TIMEOUT: Duration = Duration::from_millis(50);

/// A trunk; locked while it is being opened.
type Place = Arc<tokio::sync::Mutex<Option<Arc<Trunk>>>>;

/// Opens a node's connections to other members.
#[derive(Debug)]
pub struct Trunks {
    secret: Secret,
    encryption: Encryption,
    reach: Arc<Reach>,
    are_used: AtomicBool,
    places: Mutex<BTreeMap<(NodeId, Traffic), Place>>,
    /// One permit for each snapshot that is being sent.
    pub snapshots: Semaphore,
}

impl Trunks {
    /// Trunks that are opened when they are first needed.
    pub fn new(secret: Secret, encryption: Encryption, reach: Arc<Reach>) -> Self {
        let (are_used, places) = Default::default();
        let snapshots = Semaphore::new(SNAPSHOTS_MAX);
        Self { secret, encryption, reach, are_used, places, snapshots }
    }

    /// Makes further connections channels, because the cluster has several groups.
    pub fn begin_use(&self) {
        self.are_used.store(true, Relaxed);
    }

    pub(super) fn are_used(&self) -> bool {
        self.are_used.load(Relaxed)
    }

    /// Opens a channel, or a connection if there is only one group. A snapshot always gets a
    /// connection, because its sender must wait for the receiver's disk.
    pub async fn open(
        self: &Arc<Self>,
        addr: &str,
        hello: &Hello,
        traffic: Traffic,
    ) -> io::Result<Connection> {
        let is_channel = match hello.purpose {
            Purpose::Control | Purpose::Pulse => true,
            Purpose::Snapshot => false,
            _ => self.are_used(),
        };
        if !is_channel {
            return self.connect(addr, hello).await;
        }
        // With a limit, because all groups take turns to try a node that does not answer.
        let trunk = self.trunk(addr, hello, traffic);
        let trunk = tokio::time::timeout(2 * HANDSHAKE_TIMEOUT, trunk).await??;
        let mut opened = pin!(trunk.open(hello.purpose, hello.group));
        let channel = loop {
            let before = trunk.checkpoint();
            match tokio::time::timeout(traffic.patience(), &mut opened).await {
                // The request waits behind the entries of other groups.
                Err(_) if traffic == Traffic::Entries && trunk.has_moved(before) => {}
                opened => break opened?,
            }
        };
        Ok(Connection::over(channel.ok_or_else(|| io::Error::other(NO_GROUP))?, trunk.version))
    }

    /// The gauge of the trunk for entries to a node, if that is open.
    pub(super) fn gauge_of_entries(&self, node: NodeId) -> Option<Gauge> {
        let place = self.place(node, Traffic::Entries);
        let trunk = place.try_lock().ok()?;
        trunk.as_ref().map(|trunk| trunk.gauge())
    }

    /// Opens a connection of its own, on the way that reaches the node at present.
    pub async fn connect(&self, addr: &str, hello: &Hello) -> io::Result<Connection> {
        if self.reach.seat.is_in_question() {
            tokio::time::timeout(SEAT_TIMEOUT, self.reach.seat.confirmed()).await?;
        }
        if !self.reach.try_attempt(hello.to) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the link is silent"));
        }
        let (relay_addr, breaker) = self.reach.way_to(hello.to);
        let (secret, encryption) = (&self.secret, &self.encryption);
        let opening = async {
            match relay_addr {
                Some(relay_addr) => relay::open(&relay_addr, hello, (secret, encryption)).await,
                None => Connection::open(addr, hello, secret, encryption).await,
            }
        };
        let opened = breaker.read(opening).await;
        // A host that refuses is there, and its server may be about to start.
        if opened
            .as_ref()
            .err()
            .is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        {
            self.reach.end_backoff(hello.to);
        }
        let mut connection =
            opened.inspect_err(|error| self.reach.removal.note_failure(hello.from, error))?;
        connection.end_with(breaker);
        Ok(connection)
    }

    /// Opens the trunk for votes in the background, unless it is open or being opened.
    pub fn keep_urgent(self: &Arc<Self>, addr: String, hello: Hello) {
        let place = self.place(hello.to, Traffic::Urgent);
        let is_alive = |trunk: &Arc<Trunk>| trunk.is_alive(Traffic::Urgent.patience());
        if place.try_lock().is_ok_and(|place| !place.as_ref().is_some_and(is_alive)) {
            let trunks = Arc::clone(self);
            tasks::spawn(async move { drop(trunks.trunk(&addr, &hello, Traffic::Urgent).await) });
        }
    }

    fn place(&self, node: NodeId, traffic: Traffic) -> Place {
        let mut places = self.places.lock();
        Arc::clone(places.entry((node, traffic)).or_default())
    }

    async fn trunk(
        self: &Arc<Self>,
        addr: &str,
        hello: &Hello,
        traffic: Traffic,
    ) -> io::Result<Arc<Trunk>> {
        let place = self.place(hello.to, traffic);
        let mut place = place.lock().await;
        match &*place {
            Some(trunk) if trunk.is_alive(traffic.patience()) => return Ok(Arc::clone(trunk)),
            Some(trunk) => trunk.end(),
            None => {}
        }
        let hello = Hello { purpose: Purpose::Trunk, group: 0, ..*hello };
        let connection = match traffic {
            Traffic::Urgent => {
                let (trunks, addr) = (Arc::clone(self), addr.to_owned());
                tasks::urgently(async move { trunks.connect(&addr, &hello).await }).await?
            }
            _ => self.connect(addr, &hello).await?,
        };
        let trunk = Trunk::new(connection.version, connection.gauge.clone());
        let carried = Arc::clone(&trunk);
        let task = async move {
            if let Err(error) = carry(&carried, connection, |_, _, _| {}).await {
                tracing::debug!("a connection to node {} ended: {error}", hello.to);
            }
        };
        match traffic {
            Traffic::Urgent => tasks::spawn_urgent(task),
            _ => tasks::spawn(task),
        }
        Ok(Arc::clone(place.insert(trunk)))
    }
}

/// Carries the channels of a trunk until it ends. Calls `opened` with each that the other side opens.
pub async fn carry(
    trunk: &Arc<Trunk>,
    Connection { mut reader, writer, .. }: Connection,
    opened: impl Fn(Purpose, GroupId, Channel),
) -> io::Result<()> {
    let read = async {
        while let Some((msg::PIECES, body)) = reader.next().await? {
            trunk.receive(&body.freeze(), &opened)?;
        }
        Ok(())
    };
    let end = tokio::select! {
        biased;
        () = trunk.ended() => Ok(()),
        end = write(trunk, writer) => end,
        end = read => end,
    };
    trunk.end();
    end
}

async fn write(trunk: &Trunk, mut writer: FrameWriter) -> io::Result<()> {
    loop {
        trunk.wait_for_unsent().await;
        writer.send(msg::PIECES, |body| trunk.take_unsent(body)).await?;
    }
}
