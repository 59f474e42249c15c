//! What most programs need of locks, as traits, so that their tests can replace the locks.

use std::time::Duration;

use crate::base::Error;
use crate::client::RedLock;
use crate::locks::run::Kept;

/// Something that gives locks: a [`RedLock`], or a double in a test.
///
/// [`Builder::in_memory`](crate::Builder::in_memory) makes a `RedLock` that needs no servers. A type of
/// your own can also refuse or lose locks on demand:
///
/// ```
/// use redlock_client::{Error, HeldLock, Locks};
/// use std::time::Duration;
///
/// async fn close_month(locks: &impl Locks) -> Result<&'static str, Error> {
///     match locks.hold("month", Duration::from_secs(10)).await {
///         Ok(lock) => lock.release().await.map(|()| "closed"),
///         Err(Error::Contended { .. }) => Ok("somebody else does it"),
///         Err(error) => Err(error),
///     }
/// }
///
/// /// Another owner always holds the lock.
/// struct Taken;
/// impl Locks for Taken {
///     type Held = redlock_client::Kept;
///     async fn hold(&self, _: &str, _: Duration) -> Result<Self::Held, Error> {
///         let occupant = redlock_client::Occupant::default();
///         Err(Error::Contended { occupant, granted: 0, held: 1, quorum: 1, failures: Vec::new() })
///     }
/// }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// assert_eq!(close_month(&Taken).await.unwrap(), "somebody else does it");
/// let memory = redlock_client::RedLock::builder().in_memory().build().unwrap();
/// assert_eq!(close_month(&memory).await.unwrap(), "closed");
/// # }
/// ```
pub trait Locks: Sync {
    /// An acquired lock.
    type Held: HeldLock;

    /// Acquires the lock on `key` and keeps it until it is released, dropped or lost.
    ///
    /// # Errors
    /// Those of [`Lock::hold`](crate::Lock::hold).
    fn hold(
        &self,
        key: &str,
        ttl: Duration,
    ) -> impl Future<Output = Result<Self::Held, Error>> + Send;
}

/// A lock that is renewed until it is released, dropped or lost.
pub trait HeldLock: Send {
    /// Whether the lock is still held.
    fn is_held(&self) -> bool;

    /// The fencing token; see [`Lease::token`](crate::Lease::token).
    fn token(&self) -> Option<u64>;

    /// Completes when the lock is no longer held.
    fn lost(&self) -> impl Future<Output = ()> + Send + 'static;

    /// Releases the lock.
    ///
    /// # Errors
    /// Those of [`Guard::release`](crate::Guard::release).
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send;
}

impl Locks for RedLock {
    type Held = Kept;

    async fn hold(&self, key: &str, ttl: Duration) -> Result<Kept, Error> {
        self.lock(key, ttl).hold().await
    }
}

impl HeldLock for Kept {
    fn is_held(&self) -> bool {
        (**self).is_held()
    }

    fn token(&self) -> Option<u64> {
        (**self).token()
    }

    fn lost(&self) -> impl Future<Output = ()> + Send + 'static {
        (**self).lost()
    }

    fn release(self) -> impl Future<Output = Result<(), Error>> + Send {
        Self::release(self)
    }
}
