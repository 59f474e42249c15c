//! Reads and sets the keep-alive state of a TCP socket. The functions take a plain descriptor, because their caller
//! watches sockets that other threads own, and keeps them from being closed meanwhile.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{FromRawFd, RawFd};
use std::time::Duration;

use crate::tcp::{Delivery, Keepalive, Silence};

/// Returns `None` if the descriptor is no TCP socket, or the kernel has no figures.
fn tcp_info(socket: RawFd) -> Option<libc::tcp_info> {
    // SAFETY: the struct has only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut len = size_of_val(&info) as libc::socklen_t;
    let place = (&raw mut info).cast();
    // SAFETY: the kernel writes at most `len` bytes, which is the size of `info`.
    let status =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, place, &raw mut len) };
    // A sandbox such as gVisor answers with zeros, whereas Linux always has a segment size.
    (status == 0 && info.tcpi_snd_mss > 0).then_some(info)
}

/// The time since the last byte arrived, whether it was read or not. `None` if the kernel does not tell.
#[must_use]
pub fn tcp_input_age(socket: RawFd) -> Option<Duration> {
    tcp_info(socket).map(|info| Duration::from_millis(info.tcpi_last_data_recv.into()))
}

/// Returns `None` if the kernel does not tell.
#[must_use]
pub fn tcp_silence(socket: RawFd) -> Option<Silence> {
    let info = tcp_info(socket)?;
    let silent_ms = info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv);
    let data_tries = match info.tcpi_retransmits {
        0 => 0,
        repeats => repeats.saturating_add(1),
    };
    Some(Silence {
        duration: Duration::from_millis(silent_ms.into()),
        unanswered: info.tcpi_probes.saturating_add(data_tries),
    })
}

/// How many of the bytes that were written to a TCP socket its other end has not acknowledged.
#[must_use]
pub fn tcp_unacknowledged_len(socket: RawFd) -> Option<u64> {
    let mut len: libc::c_int = 0;
    // SAFETY: the kernel writes one `int`.
    let status = unsafe { libc::ioctl(socket, libc::TIOCOUTQ, &raw mut len) };
    u64::try_from(len).ok().filter(|_| status == 0)
}

/// Returns `None` if the kernel does not tell.
#[must_use]
pub fn tcp_delivery(socket: RawFd) -> Option<Delivery> {
    let info = tcp_info(socket)?;
    // A packet that this machine drops is not in flight. Kernels before 5.4 leave the window at zero.
    let is_held_here = info.tcpi_snd_wnd > 0 && tcp_unacknowledged_len(socket)? > 0;
    let is_waiting = info.tcpi_unacked > 0 || is_held_here;
    Some(Delivery { acknowledged_len: info.tcpi_bytes_acked, is_waiting })
}

/// Opens the kernel's service that describes sockets. It answers within the write of a request, so no read waits.
pub(super) fn open_sock_diag() -> Option<File> {
    let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes no pointer.
    let socket = unsafe { libc::socket(libc::AF_NETLINK, kind, libc::NETLINK_SOCK_DIAG) };
    // SAFETY: the descriptor is new, so nothing else owns it.
    (socket >= 0).then(|| unsafe { File::from_raw_fd(socket) })
}

/// Changes the schedule of a socket that has keep-alives. One that is silent for long enough already is probed at once.
///
/// # Errors
/// If the descriptor is no TCP socket, or a number is too large.
pub fn set_keepalive(socket: RawFd, keepalive: Keepalive) -> io::Result<()> {
    // The idle time comes last, because it starts the timer.
    let options = [
        (libc::TCP_KEEPCNT, keepalive.count),
        (libc::TCP_KEEPINTVL, keepalive.interval_s),
        (libc::TCP_KEEPIDLE, keepalive.idle_s),
    ];
    for (name, value) in options {
        let len = size_of_val(&value) as libc::socklen_t;
        let place = (&raw const value).cast();
        // SAFETY: the kernel reads `len` bytes, which is the size of `value`.
        if unsafe { libc::setsockopt(socket, libc::IPPROTO_TCP, name, place, len) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
