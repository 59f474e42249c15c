//! Tells Linux that a thread works in short bursts, and that clients wait for each.
//!
//! A thread that syncs a file is woken three times per sync, and then works for some microseconds. If
//! all processors are busy, it waits each time until another thread has used up its time slice. Since
//! Linux 6.12, a thread with a shorter slice runs first. It gets no greater share of the processors by
//! that, so no privilege is needed. Older kernels ignore the request.
//!
//! This needs `unsafe`, because neither the standard library nor rustix has these two system calls.

#![allow(unsafe_code)]

/// Asks for the shortest time slices for the calling thread. Its priority stays as it is, and so
/// does a thread with a policy other than the default. A refusal only costs speed.
pub fn ask_for_short_slices() {
    #[cfg(target_os = "linux")]
    if let Err(error) = linux::shorten_slices() {
        tracing::debug!("this thread keeps the usual time slices: {error}");
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::io;

    use libc::{SYS_sched_getattr, SYS_sched_setattr, c_long, sched_attr, syscall};

    /// The shortest slice that Linux grants.
    const SLICE_NS: u64 = 100_000;
    const THIS_THREAD: c_long = 0;
    const NO_FLAGS: c_long = 0;

    pub(super) fn shorten_slices() -> io::Result<()> {
        let now = attributes()?;
        if now.sched_policy != libc::SCHED_OTHER as u32 {
            return Ok(());
        }
        let wanted = sched_attr { sched_runtime: SLICE_NS, ..now };
        // SAFETY: the kernel only reads `wanted`, and only `wanted.size` bytes. It has set that field
        // itself, to at most the size of the type.
        check(unsafe { syscall(SYS_sched_setattr, THIS_THREAD, &raw const wanted, NO_FLAGS) })
    }

    fn attributes() -> io::Result<sched_attr> {
        let mut found = sched_attr {
            size: 0,
            sched_policy: 0,
            sched_flags: 0,
            sched_nice: 0,
            sched_priority: 0,
            sched_runtime: 0,
            sched_deadline: 0,
            sched_period: 0,
        };
        let size = size_of::<sched_attr>() as c_long;
        // SAFETY: the kernel writes at most `size` bytes to `found`, which consists of integers.
        check(unsafe { syscall(SYS_sched_getattr, THIS_THREAD, &raw mut found, size, NO_FLAGS) })?;
        Ok(found)
    }

    fn check(result: c_long) -> io::Result<()> {
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn only_the_slices_of_this_thread_change() {
            let slice_ns = || attributes().expect("they can be read").sched_runtime;
            let usual_ns = slice_ns();
            let shortened = std::thread::spawn(|| {
                let nice = rustix::process::nice(1).expect("a lower priority needs no privilege");
                shorten_slices().expect("nor do short slices");
                (nice, attributes().expect("they can be read"))
            });
            let (nice, after) = shortened.join().expect("the thread ends");
            assert_eq!(after.sched_nice, nice);
            // A kernel before 6.12 reports 0 for every thread.
            assert_eq!(after.sched_runtime, if usual_ns == 0 { 0 } else { SLICE_NS });
            assert_eq!(slice_ns(), usual_ns);
        }
    }
}
