//! What Python needs of `redlock-client`: acquire, look, release. The package `redlock_client` makes
//! locks as Python's users know them of it.
//!
//! Each operation returns a `Call`. A Python thread waits for it, and runs it (`driver`), without the
//! interpreter lock. Tasks and greenlets poll it.

mod call;
mod client;
mod driver;
mod wakeup;

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use redlock_client::{Error, Guard, Kept, Lease};
use tokio::sync::Mutex as AsyncMutex;

use crate::call::{Call, Failure, Inbox, StillWaiting};
use crate::client::{Client, Simulator};
use crate::driver::Driver;

/// A value that belongs to one process.
///
/// After a fork the child has a copy, but not the threads behind it. So the child neither uses the
/// copy nor drops it, which could wait for one of those threads for ever.
struct Local<T> {
    process: u32,
    value: Option<T>,
}

impl<T> Local<T> {
    fn new(value: T) -> Self {
        Self { process: std::process::id(), value: Some(value) }
    }

    /// `None` in a forked child.
    fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.process == std::process::id())
    }

    fn get_mut(&mut self) -> Option<&mut T> {
        self.value.as_mut().filter(|_| self.process == std::process::id())
    }

    fn take(&mut self) -> Option<T> {
        if self.process == std::process::id() { self.value.take() } else { None }
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.process != std::process::id() {
            mem::forget(self.value.take());
        }
    }
}

/// Locks a value that is only used under the interpreter lock, or never by a forked child. A fork
/// needs that lock too, so no child finds the mutex locked.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The driver of this process.
fn driver() -> PyResult<&'static Driver> {
    static DRIVER: Mutex<Option<Local<&'static Driver>>> = Mutex::new(None);
    let mut current = lock(&DRIVER);
    if let Some(driver) = current.as_ref().and_then(Local::get).copied() {
        return Ok(driver);
    }
    let driver = Driver::start()?;
    *current = Some(Local::new(driver));
    Ok(driver)
}

fn seconds(value: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(value)
        .map_err(|_| PyValueError::new_err(format!("{value} is no length of time in seconds")))
}

/// A limit on time. One that is too great for the clock, such as infinity, is never reached.
fn limit(value: f64) -> PyResult<Duration> {
    seconds(value).or_else(|error| if value > 0.0 { Ok(Duration::MAX) } else { Err(error) })
}

/// How a lock is held. Dropping this releases it.
enum Hold {
    /// Renewed in the background.
    Renewed(Kept),
    /// Ends after its TTL, unless it is extended. `None` once it is released.
    Once(Lease, Arc<AsyncMutex<Option<Guard>>>),
}

impl Hold {
    fn lease(&self) -> &Lease {
        match self {
            Self::Renewed(kept) => kept,
            Self::Once(lease, _) => lease,
        }
    }
}

/// The moment at which Python receives the lock. Until then, a cancelled call releases it.
impl<'py> IntoPyObject<'py> for Hold {
    type Target = Held;
    type Output = Bound<'py, Held>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let (token, owner) = (self.lease().token(), self.lease().owner().to_string());
        Bound::new(py, Held { token, owner, hold: Mutex::new(Local::new(self)) })
    }
}

/// An acquired lock.
#[pyclass(frozen)]
struct Held {
    #[pyo3(get)]
    token: Option<u64>,
    #[pyo3(get)]
    owner: String,
    hold: Mutex<Local<Hold>>,
}

#[pymethods]
impl Held {
    /// Seconds for which the lock is still held if it is not renewed; 0 if it is not held, or held by
    /// the process that this one was forked from.
    fn remaining(&self) -> f64 {
        let hold = lock(&self.hold);
        hold.get().map_or(0.0, |hold| hold.lease().remaining().as_secs_f64())
    }

    /// Waits until at most `margin` seconds of the lock are left. The result is false if `wait`
    /// seconds pass first.
    fn ending(&self, margin: f64, wait: Option<f64>) -> PyResult<Call> {
        let (margin, wait) = (limit(margin)?, wait.map_or(Ok(Duration::MAX), limit)?);
        let ending = lock(&self.hold).get().map(|hold| hold.lease().ending(margin));
        Call::start(async move {
            let Some(ending) = ending else { return Ok(true) };
            Ok(tokio::time::timeout(wait, ending).await.is_ok())
        })
    }

    /// Makes a lock that is not renewed last for at least `duration` seconds from now.
    fn extend(&self, duration: f64) -> PyResult<Call> {
        let duration = seconds(duration)?;
        let guard = match lock(&self.hold).get() {
            Some(Hold::Once(_, guard)) => Some(Arc::clone(guard)),
            _ => None,
        };
        Call::start(async move {
            let Some(guard) = guard else { return Err(Error::Lost) };
            match guard.lock().await.as_mut() {
                Some(guard) => guard.extend(duration).await,
                None => Err(Error::Lost),
            }
        })
    }

    fn release(&self) -> PyResult<Call> {
        let hold = lock(&self.hold).take();
        Call::start(async move {
            let guard = match hold {
                Some(Hold::Renewed(kept)) => return kept.release().await,
                Some(Hold::Once(_, guard)) => guard.lock().await.take(),
                None => None,
            };
            match guard {
                Some(guard) => guard.release().await,
                None => Err(Error::Lost),
            }
        })
    }
}

impl Drop for Held {
    /// Invariant: a lock ends by release or by its time. The program may still be at work under it,
    /// and cannot know when an object is collected.
    fn drop(&mut self) {
        let Some(hold) = lock(&self.hold).take() else { return };
        // It has started, because it has acquired the lock.
        if let Ok(driver) = driver() {
            driver.spawn(async move { hold.lease().lost().await });
        }
    }
}

/// The sockets that a forked child must close.
#[cfg(unix)]
#[pyfunction]
fn take_inherited_sockets() -> Vec<wakeup::Descriptor> {
    redlock_client::take_inherited_sockets()
}

// Free-threaded Python would need another rule for forks; see `lock`.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("Failure", module.py().get_type::<Failure>())?;
    module.add("StillWaiting", module.py().get_type::<StillWaiting>())?;
    #[cfg(unix)]
    module.add_function(wrap_pyfunction!(take_inherited_sockets, module)?)?;
    module.add_class::<Call>()?;
    module.add_class::<Client>()?;
    module.add_class::<Held>()?;
    module.add_class::<Simulator>()?;
    module.add_class::<Inbox>()
}
