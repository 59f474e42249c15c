//! Linux: `/proc`, control groups, the boot clock and abstract sockets.

mod arguments;
mod lease;
mod owner;
mod probe;
mod tcp;

use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::time::{ClockId, clock_gettime};

use crate::cpu::{Cpu, CpuTimes};
pub use arguments::replace_arguments;
pub use lease::{is_open_for_writing, is_open_only_here};
pub use owner::is_tcp_peer_same_user;
use probe::probe_as_owner;
pub use tcp::{set_keepalive, tcp_delivery, tcp_input_age, tcp_silence, tcp_unacknowledged_len};

/// Makes a part of a file read as zeros, without writing or freeing its blocks.
///
/// # Errors
/// If the file system cannot do that.
pub fn clear_file(file: &fs::File, part: Range<u64>) -> io::Result<()> {
    Ok(rustix::fs::fallocate(
        file,
        rustix::fs::FallocateFlags::ZERO_RANGE,
        part.start,
        part.end - part.start,
    )?)
}

/// Has later writes to an empty file overwrite its blocks. Btrfs would take new room for each, even within the length
/// that was allocated.
pub fn overwrite_in_place(file: &fs::File) {
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
    // Other file systems refuse the flag, and most of them overwrite in place anyway.
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

/// Drops the clean pages of a file from the page cache.
pub fn drop_cached_pages(file: &fs::File) {
    // It fails only for files that have no cache, such as pipes.
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

/// The present path of an open file. That of a deleted one leads nowhere.
#[must_use]
pub fn path_of(file: &fs::File) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

/// The executables of the other programs with one of these names that work in a directory, as far as this process may
/// look at them.
#[must_use]
pub fn programs_in(dir: &Path, names: &[&str]) -> Vec<PathBuf> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
    let is_named = |process: &PathBuf| {
        fs::read_to_string(process.join("comm")).is_ok_and(|name| names.contains(&name.trim_end()))
    };
    let own = fs::read_link("/proc/self/exe").ok();
    let program = |process: PathBuf| {
        let link = |name| probe_as_owner(&process, || fs::read_link(process.join(name))).ok();
        link("cwd").filter(|cwd| cwd == dir)?;
        link("exe").filter(|program| Some(program) != own.as_ref())
    };
    processes.filter(is_named).filter_map(program).collect()
}

/// Nanoseconds since the boot, including the time for which the machine was suspended.
#[must_use]
pub fn boot_time_ns() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

/// An id of the boot from which [`boot_time_ns`] counts: the kernel's, and the shift of a time namespace, if any.
#[must_use]
pub fn boot_id() -> Option<String> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let offsets = fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let shift = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    let words = id.split_whitespace().chain(shift.split_whitespace().filter(|word| *word != "0"));
    Some(words.collect::<Vec<_>>().join(" ")).filter(|id| !id.is_empty())
}

/// The machine's memory in bytes.
#[must_use]
pub fn total_memory() -> Option<u64> {
    let info = rustix::system::sysinfo();
    Some(u64::from(info.mem_unit) * info.totalram)
}

/// Resident memory of the process in bytes. Too slow for each command, because it reads a file.
#[must_use]
pub fn resident_memory() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// How many bytes of memory this process's control group and all above it allow. `None` without a limit.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mut files = Vec::new();
    // Version 2, whose line names no controller, and version 1.
    for (controller, file) in [("", "memory.max"), ("memory", "memory.limit_in_bytes")] {
        let own = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == controller).then_some(path)
        });
        let root = Path::new("/sys/fs/cgroup").join(controller);
        // The last one is the root, where a container usually has its own group.
        let groups = Path::new(own.unwrap_or_default()).ancestors();
        files.extend(groups.map(|group| root.join(group).join(file)));
    }
    // Without a limit, version 2 says `max`, and version 1 a number beyond any machine's memory.
    let limits = files.iter().filter_map(|file| fs::read_to_string(file).ok());
    limits.filter_map(|text| text.trim().parse().ok()).min()
}

/// The processor time that this process has used.
#[must_use]
pub fn cpu_times() -> Option<CpuTimes> {
    let [own, children] = read_stat("/proc/self/stat")?;
    let [main_thread, _] = read_stat(&format!("/proc/self/task/{}/stat", std::process::id()))?;
    Some(CpuTimes { own, children, main_thread })
}

/// Reads a `stat` file of `/proc`: the time of the process or thread itself, and of its children.
fn read_stat(path: &str) -> Option<[Cpu; 2]> {
    /// The unit of the file.
    const TICKS_PER_S: f64 = 100.0;
    let stat = fs::read_to_string(path).ok()?;
    // The name in parentheses may hold anything; the fields follow its last parenthesis.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace().skip(11).map(str::parse::<f64>);
    let mut next = || fields.next().and_then(Result::ok).unwrap_or(0.0) / TICKS_PER_S;
    Some([(); 2].map(|()| Cpu { user_s: next(), kernel_s: next() }))
}

/// How many processors the process may run on. A container's limit on processor time does not count,
/// because it leaves the processors free.
#[must_use]
pub fn processors() -> usize {
    match rustix::thread::sched_getaffinity(None) {
        Ok(allowed) => allowed.count() as usize,
        Err(_) => std::thread::available_parallelism().map_or(1, usize::from),
    }
}

/// Disables transparent huge pages for the process, or allows them again.
///
/// # Errors
/// If the kernel refuses.
pub fn disable_huge_pages(disable: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(disable)?)
}

/// The address of a Unix socket. A leading `@` is systemd's spelling of an abstract one.
///
/// # Errors
/// If the name is too long.
pub fn socket_address(name: &str) -> io::Result<SocketAddr> {
    match name.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(name),
    }
}
