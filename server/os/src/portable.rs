//! Other Unix systems: what POSIX and the standard library offer.

use std::fs::File;
use std::io;
use std::net::SocketAddrV4;
use std::ops::Range;
use std::os::fd::RawFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use rustix::time::{ClockId, clock_gettime};

use crate::cpu::CpuTimes;
use crate::tcp::{Delivery, Keepalive, Silence};

/// The silence of a connection is unknown.
#[must_use]
pub fn tcp_silence(_: RawFd) -> Option<Silence> {
    None
}

/// The age of a connection's input is unknown.
#[must_use]
pub fn tcp_input_age(_: RawFd) -> Option<std::time::Duration> {
    None
}

/// What the other end has acknowledged is unknown.
#[must_use]
pub fn tcp_unacknowledged_len(_: RawFd) -> Option<u64> {
    None
}

/// What has become of the written bytes is unknown.
#[must_use]
pub fn tcp_delivery(_: RawFd) -> Option<Delivery> {
    None
}

/// The user at the other end of a connection is unknown.
#[must_use]
pub fn is_tcp_peer_same_user(_: SocketAddrV4, _: SocketAddrV4) -> Option<bool> {
    None
}

/// The process list stays as it is.
///
/// # Errors
/// Always.
pub fn replace_arguments(_old: &[u8], _new: Vec<u8>) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// Keep-alives stay as they are.
///
/// # Errors
/// Always.
pub fn set_keepalive(_: RawFd, _: Keepalive) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The present path of an open file is unknown.
#[must_use]
pub fn path_of(_: &File) -> Option<PathBuf> {
    None
}

/// The other readers of a file are unknown.
#[must_use]
pub fn is_open_only_here(_: &File) -> bool {
    false
}

/// The writers of a file are unknown.
#[must_use]
pub fn is_open_for_writing(_: &Path) -> bool {
    false
}

/// Other processes are unknown.
#[must_use]
pub fn programs_in(_: &Path, _: &[&str]) -> Vec<PathBuf> {
    Vec::new()
}

/// The file system alone decides where a write goes.
pub fn overwrite_in_place(_: &File) {}

/// The page cache cannot be told to drop a file.
pub fn drop_cached_pages(_: &File) {}

/// A file cannot be cleared without writing it.
///
/// # Errors
/// Always.
pub fn clear_file(_: &File, _: Range<u64>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Nanoseconds of the monotonic clock. On a system where it stops during a suspend, keys and locks
/// last longer, never shorter.
#[must_use]
pub fn boot_time_ns() -> i64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

/// The id of this boot is unknown, so every start of the server counts as a new boot.
#[must_use]
pub fn boot_id() -> Option<String> {
    None
}

/// The machine's memory is unknown.
#[must_use]
pub fn total_memory() -> Option<u64> {
    None
}

/// The resident memory of the process is unknown.
#[must_use]
pub fn resident_memory() -> Option<u64> {
    None
}

/// There are no control groups.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    None
}

/// The processor time of the process is unknown.
#[must_use]
pub fn cpu_times() -> Option<CpuTimes> {
    None
}

/// How many processors the process may run on.
#[must_use]
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// There are no transparent huge pages to disable.
///
/// # Errors
/// None.
pub fn disable_huge_pages(_disable: bool) -> io::Result<()> {
    Ok(())
}

/// The address of a Unix socket.
///
/// # Errors
/// If the name is too long, or begins with `@` as that of an abstract socket does.
pub fn socket_address(name: &str) -> io::Result<SocketAddr> {
    if name.starts_with('@') {
        return Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"));
    }
    SocketAddr::from_pathname(name)
}
