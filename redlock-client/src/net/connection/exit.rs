//! Delays the exit of the process while a release is under way.
//!
//! When `main` returns, its runtime drops the guards and the connections in any order. If each of them
//! waited, a silent node would keep the releases for the others from starting. So there is one wait,
//! after all of them. It takes no lock, because a forked child runs it too.

use std::ffi::c_int;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// This is enough to connect and release within a region, and too short to look like a hang.
const DELAY_MAX: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

static UNDER_WAY: AtomicUsize = AtomicUsize::new(0);

// SAFETY: This is the signature in the C standard, and the function accepts any callback.
#[allow(unsafe_code, reason = "the standard library has no hook for the exit")]
unsafe extern "C" {
    safe fn atexit(callback: extern "C" fn()) -> c_int;
}

/// The exit waits until this is dropped, for [`DELAY_MAX`] at most.
pub(super) struct ExitDelay(());

impl ExitDelay {
    pub(super) fn begin() -> Self {
        static HOOK: Once = Once::new();
        // If the hook is refused, a lock may expire by its TTL, as after a crash.
        HOOK.call_once(|| _ = atexit(wait_for_releases));
        UNDER_WAY.fetch_add(1, SeqCst);
        Self(())
    }
}

impl Drop for ExitDelay {
    fn drop(&mut self) {
        UNDER_WAY.fetch_sub(1, SeqCst);
    }
}

extern "C" fn wait_for_releases() {
    let began = Instant::now();
    while UNDER_WAY.load(SeqCst) > 0 && began.elapsed() + POLL_INTERVAL < DELAY_MAX {
        std::thread::sleep(POLL_INTERVAL);
    }
}
