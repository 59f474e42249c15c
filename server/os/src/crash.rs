//! Reports which work has crashed the process, before the process ends.
//!
//! A signal handler may neither allocate nor lock, and has little stack. So it only wakes a thread, and waits.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, Thread};
use std::time::Duration;
use std::{io, mem, ptr};

use libc::{c_int, c_void, siginfo_t};

const SIGNALS: [c_int; 5] =
    [libc::SIGABRT, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV];
/// The report may need a lock that the crashed thread holds.
const WAIT_MS_MAX: u32 = 1000;

/// The thread that reports, and what each signal did before.
static INSTALLED: OnceLock<(Thread, [libc::sigaction; SIGNALS.len()])> = OnceLock::new();
static CRASHED: AtomicU64 = AtomicU64::new(0);
static IS_REPORTED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RUNNING: Cell<u64> = const { Cell::new(0) };
}

/// Runs `work`. If it crashes the process, `name` is reported, unless that is 0.
pub fn named<T>(name: u64, work: impl FnOnce() -> T) -> T {
    struct Outer(u64);
    impl Drop for Outer {
        fn drop(&mut self) {
            RUNNING.set(self.0);
        }
    }
    let _outer = Outer(RUNNING.replace(name));
    work()
}

/// Has a thread call `report` if [`named`] work crashes the process. The process then ends as it would have, at
/// most a second later. Only the first call counts.
///
/// # Errors
/// If the thread cannot be started.
pub fn report_to(report: impl FnOnce(u64) + Send + 'static) -> io::Result<()> {
    let reporter = thread::Builder::new().name("crash-report".into()).spawn(|| {
        while CRASHED.load(SeqCst) == 0 {
            thread::park();
        }
        report(CRASHED.load(SeqCst));
        IS_REPORTED.store(true, SeqCst);
    })?;
    INSTALLED.get_or_init(|| (reporter.thread().clone(), SIGNALS.map(install)));
    Ok(())
}

fn install(signal: c_int) -> libc::sigaction {
    // SAFETY: zeros are a valid `sigaction`, and `handle` has the signature that `SA_SIGINFO` asks for.
    unsafe {
        let [mut action, mut before]: [libc::sigaction; 2] = mem::zeroed();
        action.sa_sigaction = handle as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(signal, &raw const action, &raw mut before);
        before
    }
}

extern "C" fn handle(signal: c_int, info: *mut siginfo_t, _: *mut c_void) {
    let Some((reporter, before)) = INSTALLED.get() else { return };
    if let name @ 1.. = RUNNING.take() {
        CRASHED.store(name, SeqCst);
        reporter.unpark();
        for _ in (0..WAIT_MS_MAX).take_while(|_| !IS_REPORTED.load(SeqCst)) {
            thread::sleep(Duration::from_millis(1));
        }
    }
    let Some(nth) = SIGNALS.iter().position(|of| *of == signal) else { return };
    // SAFETY: both calls are allowed in a handler, and the kernel has provided `info` and the earlier action.
    unsafe {
        libc::sigaction(signal, &raw const before[nth], ptr::null_mut());
        // A fault happens again by itself, and the standard library needs its address to name a stack overflow.
        if signal == libc::SIGABRT || (*info).si_code <= 0 {
            libc::raise(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;

    fn overflow(depth: u64) -> u64 {
        if black_box(true) { black_box(overflow(depth + 1)) + 1 } else { depth }
    }

    #[test]
    fn only_named_work_is_reported_and_the_process_ends_as_it_would_have() {
        const KIND: &str = "HOLDFAST_TEST_CRASH";
        if let Ok(kind) = std::env::var(KIND) {
            let hangs = kind == "hang";
            let report = move |name| {
                eprintln!("reported {name}");
                thread::sleep(Duration::from_secs(if hangs { 3600 } else { 0 }));
            };
            report_to(report).unwrap();
            named(7, || match &kind[..] {
                "overflow" => overflow(0),
                "afterwards" => 0,
                _ => std::process::abort(),
            });
            std::process::abort();
        }
        for kind in ["abort", "overflow", "hang", "afterwards"] {
            let mut child = Command::new("sh");
            child.args(["-c", r#"ulimit -c 0; exec "$0" only_named_work --nocapture"#]);
            let output =
                child.arg(std::env::current_exe().unwrap()).env(KIND, kind).output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.signal(), Some(libc::SIGABRT), "{kind}: {said}");
            assert_eq!(said.contains("reported 7"), kind != "afterwards", "{kind}: {said}");
            assert_eq!(said.contains("overflowed its stack"), kind == "overflow", "{kind}: {said}");
        }
    }
}
