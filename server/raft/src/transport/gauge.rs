//! Tells how much of what was written to a connection has reached the machine at its other end.
//!
//! It asks TCP, so it works below TLS, within a frame, and with members of any release.

use std::os::fd::RawFd;

use holdfast_os::Delivery;

/// Belongs to one TCP connection, and must not be read after that is closed.
#[derive(Debug, Clone, Default)]
pub enum Gauge {
    /// It tells nothing.
    #[default]
    Missing,
    /// It asks the kernel about this socket.
    Tcp(RawFd),
    /// In the simulation.
    #[cfg(any(test, feature = "simulation"))]
    Simulated(crate::sim::network::Meter),
}

impl Gauge {
    /// `None` if the system does not tell.
    pub(super) fn read(&self) -> Option<Delivery> {
        match self {
            Self::Missing => None,
            Self::Tcp(socket) => holdfast_os::tcp_delivery(*socket),
            #[cfg(any(test, feature = "simulation"))]
            Self::Simulated(meter) => Some(meter.read()),
        }
    }

    /// The number of bytes that were acknowledged so far; 0 if that is unknown.
    pub(super) fn acknowledged_len(&self) -> u64 {
        self.read().map_or(0, |delivery| delivery.acknowledged_len)
    }
}
