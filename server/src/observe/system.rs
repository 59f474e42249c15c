//! Processor time and memory for INFO, which shows 0 for what the operating system does not report.

use std::time::{Duration, Instant};

pub(crate) use holdfast_os::{Cpu, CpuTimes};
use parking_lot::Mutex;

/// Reading `/proc` costs as much as the rest of INFO, so a crowd shares readings. Processor time is counted in steps of
/// 10 ms anyway, and Redis reads its resident memory every 100 ms.
const AGE_MAX: Duration = Duration::from_millis(2);

fn recent<T: Copy>(last: &Mutex<Option<(Instant, T)>>, read: impl FnOnce() -> T) -> T {
    let mut last = last.lock();
    last.take_if(|(at, _)| at.elapsed() > AGE_MAX);
    last.get_or_insert_with(|| (Instant::now(), read())).1
}

#[must_use]
pub(crate) fn cpu_times() -> CpuTimes {
    static LAST: Mutex<Option<(Instant, CpuTimes)>> = Mutex::new(None);
    recent(&LAST, || holdfast_os::cpu_times().unwrap_or_default())
}

/// The resident memory of the process in bytes.
#[must_use]
pub(crate) fn resident_memory() -> u64 {
    static LAST: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
    recent(&LAST, holdfast_alloc::rss)
}

/// The machine's memory in bytes.
#[must_use]
pub(crate) fn total_memory() -> u64 {
    static LAST: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
    recent(&LAST, || holdfast_os::total_memory().unwrap_or(0))
}
