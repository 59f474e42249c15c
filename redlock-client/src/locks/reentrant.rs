//! Re-entrant locks. Entries are counted in the client, so a retried request cannot miscount them.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use tokio::sync::Mutex;

use crate::base::Error;
use crate::locks::guard::Lease;
use crate::locks::lock::Lock;
use crate::locks::run::Kept;

impl Lock {
    /// Makes the lock re-entrant for all users of the returned handle.
    pub fn reentrant(self) -> Reentrant {
        Reentrant::new(self)
    }
}

/// A lock that users of the same handle can enter while one of them already holds it.
///
/// The servers see one acquisition: the first user to enter acquires the lock, the last to leave
/// releases it, and a task renews it in between. Clones share the acquisition and do not exclude
/// one another. Another handle for the same resource, in this process or elsewhere, is another
/// owner and waits.
#[derive(Clone, Debug)]
pub struct Reentrant {
    lock: Lock,
    inside: Arc<Mutex<Weak<Kept>>>,
}

impl Reentrant {
    pub(crate) fn new(lock: Lock) -> Self {
        Self { lock, inside: Arc::default() }
    }

    /// Enters the lock. Acquires it first if no user of this handle is inside.
    ///
    /// # Errors
    /// Those of [`Lock::acquire`]. [`Error::Lost`] if the lock was lost and others are still
    /// inside: they must leave before it can be acquired again.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the acquisition, if one is in progress.
    pub async fn enter(&self) -> Result<Entered, Error> {
        // Locked during the acquisition, so that concurrent callers share its result.
        let mut inside = self.inside.lock().await;
        if let Some(kept) = inside.upgrade() {
            return if kept.is_held() { Ok(Entered(kept)) } else { Err(Error::Lost) };
        }
        let kept = Arc::new(self.lock.hold().await?);
        *inside = Arc::downgrade(&kept);
        Ok(Entered(kept))
    }

    /// Number of current entries.
    pub async fn depth(&self) -> usize {
        self.inside.lock().await.strong_count()
    }
}

/// One entry into a [`Reentrant`] lock. Dropping the last one releases the lock in the background.
#[derive(Debug)]
#[must_use = "an entry that is dropped is left at once"]
pub struct Entered(Arc<Kept>);

impl Entered {
    /// Returns a view that can be handed to other tasks.
    pub fn lease(&self) -> Lease {
        self.0.lease()
    }

    /// Leaves the lock. The last one to leave releases it, and reports whether the nodes confirm
    /// that.
    ///
    /// # Errors
    /// As [`Guard::release`](crate::Guard::release), for the last one to leave.
    ///
    /// # Cancel safety
    /// Whenever the future is dropped, a release goes on in the background.
    pub async fn leave(self) -> Result<(), Error> {
        match Arc::into_inner(self.0) {
            Some(kept) => kept.release().await,
            None => Ok(()),
        }
    }
}

impl Deref for Entered {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.0
    }
}
