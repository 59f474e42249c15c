//! What Python needs of `redlock-client`: acquire, look, release. The package `redlock_client` makes
//! locks as Python's users know them of it.
//!
//! Each operation returns a `Call`. A Python thread waits for it, and runs it (`driver`), without the
//! interpreter lock. Tasks and greenlets poll it.

mod call;
mod driver;
mod wakeup;

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use redlock_client::{Builder, Error, Guarantee, Guard, Kept, Lease, RedLock, Retry, Tls};
use tokio::sync::Mutex as AsyncMutex;

use crate::call::{Call, Failure, Inbox, StillWaiting, failure};
use crate::driver::Driver;

/// Shortest mean delay between two attempts, so that no program burdens the servers by mistake.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);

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

/// What to lock, and how: the attributes of a Python object.
#[derive(FromPyObject)]
struct Settings {
    names: Vec<Vec<u8>>,
    timeout: f64,
    shared: bool,
    permits: Option<(u32, u32)>,
    value: Vec<u8>,
    fenced: bool,
    max_hold: Option<f64>,
    sleep: f64,
    renew: bool,
    at_least: f64,
}

impl Settings {
    /// Describes the lock for a caller who waits for `wait` seconds, or has named no time.
    fn lock(self, redlock: &RedLock, wait: Option<f64>) -> PyResult<redlock_client::Lock> {
        let mut lock = redlock.lock_many(self.names, seconds(self.timeout)?);
        if self.shared {
            lock = lock.shared();
        }
        if let Some((count, limit)) = self.permits {
            lock = lock.permits(count, limit);
        }
        if !self.value.is_empty() {
            lock = lock.describe(self.value);
        }
        if self.fenced {
            lock = lock.require(Guarantee::FencedQuorum);
        }
        if let Some(longest) = self.max_hold {
            lock = lock.max_hold(limit(longest)?);
        }
        lock = lock.at_least(seconds(self.at_least)?);
        if self.at_least > 0.0 && wait.is_none() {
            // A shortest hold brings its own short wait.
            return Ok(lock);
        }
        Ok(lock.retry(Retry::forever(seconds(self.sleep)?.max(RETRY_DELAY_MIN))))
    }
}

/// The settings for `rediss://` nodes: the attributes of a Python object.
#[derive(FromPyObject)]
struct TlsSettings {
    ca_pem: Option<Vec<u8>>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
    verify: bool,
}

impl TlsSettings {
    fn build(self) -> Result<Tls, Error> {
        let tls = match self.ca_pem {
            _ if !self.verify => Tls::insecure_without_verification()?,
            Some(pem) => Tls::with_ca_pem(pem)?,
            None => Tls::system()?,
        };
        match self.identity {
            Some((certificate, key)) => tls.with_client_cert(certificate, key),
            None => Ok(tls),
        }
    }
}

/// The nodes. A forked child makes its own connections.
#[pyclass(frozen)]
struct Client {
    builder: Builder,
    redlock: Mutex<Local<RedLock>>,
}

impl Client {
    fn redlock(&self) -> PyResult<RedLock> {
        let mut current = lock(&self.redlock);
        if let Some(redlock) = current.get() {
            return Ok(redlock.clone());
        }
        let redlock = self.builder.clone().build().map_err(|error| failure(&error))?;
        *current = Local::new(redlock.clone());
        Ok(redlock)
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(
        nodes: Vec<String>,
        cluster: bool,
        node_timeout: Option<f64>,
        key_prefix: Vec<u8>,
        tls: Option<TlsSettings>,
        classic: bool,
        best_effort: bool,
    ) -> PyResult<Self> {
        let mut builder = RedLock::builder().nodes(nodes).key_prefix(key_prefix);
        if cluster {
            builder = builder.cluster();
        }
        if classic {
            builder = builder.classic();
        }
        if best_effort {
            builder = builder.best_effort();
        }
        if let Some(timeout) = node_timeout {
            builder = builder.node_timeout(seconds(timeout)?);
        }
        if let Some(tls) = tls {
            builder = builder.tls(tls.build().map_err(|error| failure(&error))?);
        }
        let redlock = builder.clone().build().map_err(|error| failure(&error))?;
        Ok(Self { builder, redlock: Mutex::new(Local::new(redlock)) })
    }

    /// Acquires a lock and keeps it. Waits for `wait` seconds: 0 tries once, `None` has no limit
    /// unless the lock has a shortest hold.
    fn acquire(&self, settings: Settings, wait: Option<f64>) -> PyResult<Call> {
        let renew = settings.renew;
        let (warn, warnings) = tokio::sync::mpsc::unbounded_channel();
        let lock =
            settings.lock(&self.redlock()?, wait)?.on_warning(move |text| drop(warn.send(text)));
        let wait = wait.map(limit).transpose()?;
        Call::start(async move {
            Ok(if renew {
                Hold::Renewed(match wait {
                    Some(Duration::ZERO) => lock.try_hold().await?,
                    Some(wait) => lock.hold_for(wait).await?,
                    None => lock.hold().await?,
                })
            } else {
                let guard = match wait {
                    Some(Duration::ZERO) => lock.try_acquire().await?,
                    Some(wait) => lock.acquire_for(wait).await?,
                    None => lock.acquire().await?,
                };
                Hold::Once(guard.lease(), Arc::new(AsyncMutex::new(Some(guard))))
            })
        })
        .map(|call| call.with_warnings(warnings))
    }

    /// The result is the fields of `redlock_client.Holder`, or `None`.
    fn holder(&self, name: Vec<u8>) -> PyResult<Call> {
        let redlock = self.redlock()?;
        Call::start(async move {
            let holder = redlock.holder(name).await?;
            Ok(holder.map(|holder| {
                let since =
                    holder.since.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
                let since = since.map(|since| since.as_secs_f64());
                (holder.owner, holder.token, holder.description, since, holder.waiters)
            }))
        })
    }

    /// Takes a lock away from its holders. The result is whether there were any.
    fn break_lock(&self, name: Vec<u8>) -> PyResult<Call> {
        let redlock = self.redlock()?;
        Call::start(async move { redlock.break_lock(name).await })
    }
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
    module.add_class::<Inbox>()
}
