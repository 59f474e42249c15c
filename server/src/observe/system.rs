//! Processor time and memory, as the operating system reports them.

/// Processor time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cpu {
    pub(crate) user_s: f64,
    pub(crate) kernel_s: f64,
}

/// Processor time of the process, of the children it has waited for, and of its first thread.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CpuTimes {
    pub(crate) own: Cpu,
    pub(crate) children: Cpu,
    pub(crate) main_thread: Cpu,
}

#[must_use]
pub(crate) fn cpu_times() -> CpuTimes {
    let [own, children] = read_stat("/proc/self/stat");
    let main = format!("/proc/self/task/{}/stat", std::process::id());
    CpuTimes { own, children, main_thread: read_stat(&main)[0] }
}

/// Reads a `stat` file of `/proc`: the time of the process or thread itself, and of its children.
fn read_stat(path: &str) -> [Cpu; 2] {
    /// The unit of the file.
    const TICKS_PER_S: f64 = 100.0;
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    // The name in parentheses may hold anything; the fields follow its last parenthesis.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let mut fields = fields.split_ascii_whitespace().skip(11).map(str::parse::<f64>);
    let mut next = || fields.next().and_then(Result::ok).unwrap_or(0.0) / TICKS_PER_S;
    [(); 2].map(|()| Cpu { user_s: next(), kernel_s: next() })
}

/// The machine's memory in bytes.
#[must_use]
pub(crate) fn total_memory() -> u64 {
    let info = rustix::system::sysinfo();
    u64::from(info.mem_unit) * info.totalram
}
