//! Mutexes whose data is consistent after each statement.
//!
//! These are the standard library's, because Python programs fork. All mutexes of `parking_lot` share
//! one table, which a child could inherit locked.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, even after a panic elsewhere.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
