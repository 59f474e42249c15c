//! What the operating system knows about the other end of a TCP connection, and how it asks that end.

use std::time::Duration;

/// For how long a connection has heard nothing from its other end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Silence {
    /// The time since the last packet, whether that had data or only an acknowledgement.
    pub duration: Duration,
    /// How many packets in a row have had no answer: probes, and each try to send overdue data.
    pub unanswered: u8,
}

/// What has become of the bytes that were written to a connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delivery {
    /// How many its other end has acknowledged.
    pub acknowledged_len: u64,
    /// Whether some wait for the network. Those that wait because the other end does not read do not count.
    pub is_waiting: bool,
}

/// The schedule of keep-alive probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// The first probe follows a silence of this length.
    pub idle_s: u32,
    /// The time between two probes.
    pub interval_s: u32,
    /// The connection ends once so many have had no answer. Linux allows 127.
    pub count: u32,
}
