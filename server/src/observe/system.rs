//! Processor time and memory for INFO, which shows 0 for what the operating system does not report.

pub(crate) use holdfast_os::{Cpu, CpuTimes};

#[must_use]
pub(crate) fn cpu_times() -> CpuTimes {
    holdfast_os::cpu_times().unwrap_or_default()
}

/// The machine's memory in bytes.
#[must_use]
pub(crate) fn total_memory() -> u64 {
    holdfast_os::total_memory().unwrap_or(0)
}
