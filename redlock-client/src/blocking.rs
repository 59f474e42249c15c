//! Locks for programs without async code.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use redlock_client::{Error, RedLock, blocking::Blocking};
//! let redlock = RedLock::builder().nodes(["redis://a", "redis://b", "redis://c"]).build()?;
//! let blocking = Blocking::new()?;
//! let guard = blocking.acquire(&redlock.lock("orders:42", Duration::from_secs(10)))?;
//! println!("at work under token {:?}", guard.token());
//! guard.release()?;
//! # Ok::<_, Error>(())
//! ```
//!
//! [`Blocking::wait`] does the same for everything else that the asynchronous API offers:
//! elections, sessions, latches, and questions to the nodes.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::base::Error;
use crate::locks::guard::Lease;
use crate::locks::lock::Lock;
use crate::locks::run::Kept;

/// Acquires locks and waits for them on the calling thread. One thread of its own renews and
/// releases them, also while the program's threads work. Cheap to clone.
///
/// Use one value for all locks of a client. Its methods panic inside a tokio runtime, where the
/// async methods of [`Lock`] should be used.
#[derive(Clone, Debug)]
pub struct Blocking {
    runtime: Arc<Runtime>,
}

impl Blocking {
    /// Starts the thread.
    ///
    /// # Errors
    /// [`Error::Config`] if the system gives no thread.
    pub fn new() -> Result<Self, Error> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("redlock")
            .enable_all()
            .build()
            .map_err(|error| Error::Config(format!("no thread for the locks: {error}")))?;
        Ok(Self { runtime: Arc::new(runtime) })
    }

    /// Makes one attempt.
    ///
    /// # Errors
    /// As [`Lock::try_acquire`].
    pub fn try_acquire(&self, lock: &Lock) -> Result<Guard, Error> {
        self.guard(lock.try_hold())
    }

    /// Tries until the retry policy of the lock is exhausted.
    ///
    /// # Errors
    /// As [`Lock::acquire`].
    pub fn acquire(&self, lock: &Lock) -> Result<Guard, Error> {
        self.guard(lock.hold())
    }

    /// Tries for at most `patience`.
    ///
    /// # Errors
    /// As [`Lock::acquire_before`].
    pub fn acquire_for(&self, lock: &Lock, patience: Duration) -> Result<Guard, Error> {
        self.guard(lock.hold_for(patience))
    }

    /// Waits for `work` on the calling thread, and returns its result. For all other functions of
    /// this crate. A lock or session that they return is renewed until it is released or dropped,
    /// if it is of a kind that is renewed.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use redlock_client::{Error, RedLock, blocking::Blocking};
    /// # fn office(redlock: &RedLock, blocking: &Blocking) -> Result<(), Error> {
    /// let election = redlock.election("office", Duration::from_secs(10));
    /// let leadership = blocking.wait(election.campaign("host:port"))?;
    /// println!("{:?}", blocking.wait(redlock.holder("office"))?);
    /// blocking.wait(leadership.resign())
    /// # }
    /// ```
    pub fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(work)
    }

    fn guard(&self, acquiring: impl Future<Output = Result<Kept, Error>>) -> Result<Guard, Error> {
        let kept = self.wait(acquiring)?;
        Ok(Guard { kept, runtime: Arc::clone(&self.runtime) })
    }
}

/// An acquired lock. It is renewed until it is released, dropped or lost.
///
/// A thread that works cannot be interrupted if the lock is lost. So check
/// [`Lease::is_held`] before each effect, and send [`Lease::token`] with it.
#[must_use = "a lock that is dropped is released at once"]
pub struct Guard {
    kept: Kept,
    runtime: Arc<Runtime>,
}

impl Guard {
    /// Returns a view that can be handed to other threads.
    pub fn lease(&self) -> Lease {
        self.kept.lease()
    }

    /// Releases the lock, and reports whether the nodes confirm that.
    ///
    /// # Errors
    /// As [`crate::Guard::release`].
    pub fn release(self) -> Result<(), Error> {
        let Self { kept, runtime } = self;
        runtime.block_on(kept.release())
    }
}

impl Deref for Guard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.kept
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("lease", &*self.kept).finish_non_exhaustive()
    }
}
