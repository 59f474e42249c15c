//! Connections in memory that behave like TCP: bytes arrive in order, but late, or wait while their
//! direction is cut. The host of an address is the id of its node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_os::Delivery;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::executor::{self, OUTSIDE, below, sleep_below};
use crate::transport::socket::Socket;
use crate::types::NodeId;

const BUFFER_LEN: usize = 64 << 10;
/// The number of packets that can be on their way in one direction of a connection.
const PACKETS_MAX: usize = 256;
/// A packet is long from this many bytes on, which no probe has.
const LONG_LEN: usize = 1000;

/// The longest packet that a narrow way carries.
const NARROW_LEN_MAX: usize = 1450;

/// The longest silence of a connection while [`Network::is_late`] is set.
pub const LATE_MAX: Duration = Duration::from_secs(10);

/// The network of this thread's simulation.
#[derive(Default)]
pub struct Network {
    /// The nodes that accept connections.
    pub listeners: BTreeMap<NodeId, mpsc::UnboundedSender<Socket>>,
    /// Pairs of sender and receiver.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Ways that drop large packets, as with a wrong MTU. What follows one on its connection waits behind it.
    pub narrow: BTreeSet<(NodeId, NodeId)>,
    /// The bytes that each connection on a slow way carries in a second.
    pub rates: BTreeMap<(NodeId, NodeId), u64>,
    /// Ways whose packets wait, and arrive as soon as they are no longer stalled.
    pub stalled: BTreeSet<(NodeId, NodeId)>,
    /// How much longer a long packet waits after a stall. So one connection is still silent while the
    /// others are back, as when TCP has backed off further on it.
    pub backoff: Duration,
    /// How long a packet takes to or from a node, if that is far away. The longer time counts.
    pub delays: BTreeMap<NodeId, Duration>,
    /// Whether packets come at irregular times, and one in fifty must be sent again.
    pub is_lossy: bool,
    /// Whether a connection breaks now and then.
    pub is_flaky: bool,
    /// Whether a connection falls silent for some seconds now and then, while the others work.
    pub is_late: bool,
    /// Packets with these bytes, and all behind them, arrive no sooner than this.
    pub held_back: Vec<(&'static [u8], Instant)>,
    /// How often each node has lost power. It then forgets its connections, and their other ends stay open.
    pub power_failures: BTreeMap<NodeId, u32>,
    /// The packets that each node has sent, and their bytes.
    pub sent: BTreeMap<NodeId, (u64, u64)>,
}

/// Lends `work` the network of this thread.
pub fn with<T>(work: impl FnOnce(&mut Network) -> T) -> T {
    thread_local! {
        static NETWORK: RefCell<Network> = RefCell::default();
    }
    NETWORK.with_borrow_mut(work)
}

/// What the sender's kernel knows about one direction of a connection.
#[derive(Debug, Clone, Default)]
pub struct Meter(Arc<Mutex<Delivery>>);

impl Meter {
    pub(crate) fn read(&self) -> Delivery {
        *self.0.lock()
    }

    fn note_sent(&self) {
        self.0.lock().is_waiting = true;
    }

    fn note_acknowledged(&self, len: usize) {
        let mut delivery = self.0.lock();
        delivery.acknowledged_len += len as u64;
        delivery.is_waiting = false;
    }
}

/// What the length of a packet adds to its time. While it is too long for its way, it is sent again at growing intervals.
async fn squeeze_through(way: (NodeId, NodeId), len: usize) {
    let mut retry_ms = 200;
    while len > NARROW_LEN_MAX && with(|network| network.narrow.contains(&way)) {
        sleep(Duration::from_millis(retry_ms)).await;
        retry_ms *= 2;
    }
    if let Some(rate) = with(|network| network.rates.get(&way).copied()) {
        sleep(Duration::from_micros(len as u64 * 1_000_000 / rate)).await;
    }
}

/// The time of one packet. While its way is cut, it is sent again at growing intervals.
async fn travel(way: (NodeId, NodeId)) {
    let mut retry_ms = 200;
    while with(|network| network.cut.contains(&way)) {
        sleep_below(retry_ms).await;
        retry_ms *= 2;
    }
    while with(|network| network.stalled.contains(&way)) {
        sleep(Duration::from_millis(1)).await;
    }
    sleep_below(3).await;
}

/// What distance and loss add to the time of a packet.
fn delay((from, to): (NodeId, NodeId)) -> Duration {
    let (delay, is_lossy) = with(|network| {
        (network.delays.get(&from).max(network.delays.get(&to)).copied(), network.is_lossy)
    });
    let delay = delay.unwrap_or_default();
    match is_lossy {
        true if below(50) == 0 => 3 * delay + Duration::from_millis(200),
        true => delay + Duration::from_millis(below(10)),
        false => delay,
    }
}

/// Holds the packets with these bytes back, until so long from now.
pub fn hold_back(part: &'static [u8], time: Duration) {
    with(|network| network.held_back.push((part, Instant::now() + time)));
}

/// How long a packet holds up its connection.
fn lateness(packet: &[u8]) -> Option<Duration> {
    let has = |part: &[u8]| packet.windows(part.len()).any(|window| window == part);
    let held = with(|network| network.held_back.iter().copied().find(|(part, _)| has(part)));
    if let Some((_, until)) = held {
        return Some(until - Instant::now());
    }
    (with(|network| network.is_late) && below(300) == 0)
        .then(|| Duration::from_millis(below(LATE_MAX.as_millis() as u64)))
}

/// Tells whether a node has lost power since this call.
fn power_watch(node: NodeId) -> impl Fn() -> bool + Copy {
    let failures = move || with(|network| network.power_failures.get(&node).copied());
    let before = failures();
    move || failures() != before
}

/// A node that has forgotten a connection resets it at the first packet after its start.
async fn reset_after_start((from, to): (NodeId, NodeId)) -> io::Error {
    let mut retry_ms = 200;
    while with(|network| network.listeners.get(&to).is_none_or(|listener| listener.is_closed())) {
        sleep_below(retry_ms).await;
        retry_ms *= 2;
    }
    travel((to, from)).await;
    io::ErrorKind::ConnectionReset.into()
}

/// Connects the node whose task runs to an address.
pub async fn connect(addr: &str) -> io::Result<Socket> {
    let from = executor::current();
    let to = addr.split(':').next().and_then(|host| host.parse().ok());
    let to = to.ok_or(io::ErrorKind::InvalidInput)?;
    for way in [(from, to), (to, from)] {
        travel(way).await;
        sleep(delay(way)).await;
    }
    let ((near, near_end), (far, far_end)) =
        (tokio::io::duplex(BUFFER_LEN), tokio::io::duplex(BUFFER_LEN));
    let (near_meter, far_meter) = <(Meter, Meter)>::default();
    with(|network| {
        network.listeners.get(&to)?.send(Socket::Simulated(far, far_meter.clone())).ok()
    })
    .ok_or(io::ErrorKind::ConnectionRefused)?;
    let (near_end, far_end) = (tokio::io::split(near_end), tokio::io::split(far_end));
    let forth = carry(near_end.0, far_end.1, (from, to), near_meter.clone());
    let back = carry(far_end.0, near_end.1, (to, from), far_meter);
    drop(executor::on(OUTSIDE, futures_util::future::try_join(forth, back)));
    Ok(Socket::Simulated(near, near_meter))
}

async fn carry(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    way: (NodeId, NodeId),
    meter: Meter,
) -> io::Result<()> {
    let (send, mut under_way) = mpsc::channel(PACKETS_MAX);
    let has_sender_failed = power_watch(way.0);
    let has_receiver_failed = power_watch(way.1);
    let read = async move {
        loop {
            let mut packet = Vec::with_capacity(BUFFER_LEN / 8);
            let len = from.read_buf(&mut packet).await?;
            super::fingerprint::note((way, &packet));
            let backoff = with(|network| {
                let sent = network.sent.entry(way.0).or_default();
                *sent = (sent.0 + 1, sent.1 + len as u64);
                (len >= LONG_LEN && network.stalled.contains(&way)).then_some(network.backoff)
            });
            meter.note_sent();
            squeeze_through(way, len).await;
            travel(way).await;
            if let Some(backoff) = backoff.filter(|backoff| !backoff.is_zero()) {
                sleep(backoff).await;
            }
            if let Some(time) = lateness(&packet) {
                sleep(time).await;
            }
            if has_sender_failed() {
                return std::future::pending().await;
            }
            if len == 0 {
                return Ok(());
            }
            if with(|network| network.is_flaky) && below(300) == 0 {
                return Err(io::Error::from(io::ErrorKind::ConnectionReset));
            }
            meter.note_acknowledged(len);
            let _ = send.send((Instant::now() + delay(way), packet)).await;
        }
    };
    let write = async {
        while let Some((due, packet)) = under_way.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            if has_receiver_failed() {
                return Err(reset_after_start(way).await);
            }
            to.write_all(&packet).await?;
        }
        to.shutdown().await
    };
    futures_util::future::try_join(read, write).await.map(drop)
}
