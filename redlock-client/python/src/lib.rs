//! What Python needs of `redlock-client`: acquire, look, release. The package `redlock_client` makes
//! locks as Python's users know them of it.
//!
//! A Python thread waits for the work, and runs it (`driver`), without the interpreter lock, or
//! gives a function `done(result, error)` to be called later, for asyncio.

mod driver;

use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use redlock_client::{Builder, Error, Guarantee, Guard, Kept, Lease, RedLock, Retry, Tls};
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::AbortHandle;

use crate::driver::Driver;

/// How often a waiting thread looks for signals such as Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);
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

/// Locks a value that is only used under the interpreter lock. A fork needs that lock too, so no
/// child inherits the mutex locked.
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

/// The exception for `error`, of a class in `redlock_client.errors`.
fn exception(py: Python<'_>, error: &Error) -> PyErr {
    let class = match error {
        Error::Contended { .. } => "LockContendedError",
        Error::Lost => "LockNotOwnedError",
        Error::Unsupported { .. } | Error::GuaranteeUnavailable { .. } => "LockUnsupportedError",
        Error::InvalidTtl { .. } | Error::Config(_) => "LockConfigError",
        _ => "LockUnavailableError",
    };
    let made = py
        .import("redlock_client.errors")
        .and_then(|errors| errors.getattr(class)?.call1((error.to_string(),)));
    made.map_or_else(|failed| failed, PyErr::from_value)
}

/// Does `work`. Without `done`, waits and returns the result. With it, returns a [`Task`] at once.
fn submit<T>(
    py: Python<'_>,
    done: Option<Py<PyAny>>,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> PyResult<Py<PyAny>>
where
    T: for<'py> IntoPyObject<'py> + Send + 'static,
{
    let driver = driver()?;
    if let Some(done) = done {
        let task = driver.spawn(async move {
            let result = work.await;
            // On another thread, because the interpreter may be busy, and locks must be renewed.
            tokio::task::spawn_blocking(move || {
                // `done` moves in, so it is dropped under the interpreter lock. Otherwise it stays,
                // and the lock with it, until the program calls this module again.
                Python::try_attach(move |py| {
                    let result = result.map_err(|error| exception(py, &error));
                    let called = match result.and_then(|value| value.into_py_any(py)) {
                        Ok(value) => done.call1(py, (value, py.None())),
                        Err(error) => done.call1(py, (py.None(), error)),
                    };
                    // It fails if the event loop has ended. Then nobody waits for the result.
                    drop(called);
                })
            });
        });
        return Task(task.abort_handle()).into_py_any(py);
    }
    // After a signal nobody takes the result. Dropping it releases its lock.
    let mut task = driver.spawn(work);
    loop {
        match py.detach(|| driver.wait(SIGNAL_INTERVAL, &mut task)) {
            Some(Ok(Ok(value))) => return value.into_py_any(py),
            Some(Ok(Err(error))) => return Err(exception(py, &error)),
            None => py.check_signals().inspect_err(|_| task.abort())?,
            Some(Err(_)) => {
                return Err(PyRuntimeError::new_err("a task of redlock-client has panicked"));
            }
        }
    }
}

/// Work that was given a function to call when it is done.
#[pyclass(frozen)]
struct Task(AbortHandle);

#[pymethods]
impl Task {
    /// Ends the work. A lock that it has acquired is released.
    fn cancel(&self) {
        self.0.abort();
    }
}

fn seconds(value: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(value)
        .map_err(|_| PyValueError::new_err(format!("{value} is no length of time in seconds")))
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
}

impl Settings {
    fn lock(self, redlock: &RedLock) -> PyResult<redlock_client::Lock> {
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
        if let Some(limit) = self.max_hold {
            lock = lock.max_hold(seconds(limit)?);
        }
        Ok(lock.retry(Retry::forever(seconds(self.sleep)?.max(RETRY_DELAY_MIN))))
    }
}

/// The nodes. A forked child makes its own connections.
#[pyclass(frozen)]
struct Client {
    builder: Builder,
    redlock: Mutex<Local<RedLock>>,
}

impl Client {
    fn redlock(&self, py: Python<'_>) -> PyResult<RedLock> {
        let mut current = lock(&self.redlock);
        if let Some(redlock) = current.get() {
            return Ok(redlock.clone());
        }
        let redlock = self.builder.clone().build().map_err(|error| exception(py, &error))?;
        *current = Local::new(redlock.clone());
        Ok(redlock)
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(
        py: Python<'_>,
        nodes: Vec<String>,
        cluster: bool,
        node_timeout: Option<f64>,
        key_prefix: Vec<u8>,
        ca_pem: Option<Vec<u8>>,
    ) -> PyResult<Self> {
        let mut builder = RedLock::builder().nodes(nodes).key_prefix(key_prefix);
        if cluster {
            builder = builder.cluster();
        }
        if let Some(timeout) = node_timeout {
            builder = builder.node_timeout(seconds(timeout)?);
        }
        if let Some(pem) = ca_pem {
            builder = builder.tls(Tls::with_ca_pem(pem).map_err(|error| exception(py, &error))?);
        }
        let redlock = builder.clone().build().map_err(|error| exception(py, &error))?;
        Ok(Self { builder, redlock: Mutex::new(Local::new(redlock)) })
    }

    /// Acquires a lock and keeps it. Waits for `wait` seconds: 0 tries once, `None` has no limit.
    #[pyo3(signature = (settings, wait, done=None))]
    fn acquire(
        &self,
        py: Python<'_>,
        settings: Settings,
        wait: Option<f64>,
        done: Option<Py<PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let renew = settings.renew;
        let lock = settings.lock(&self.redlock(py)?)?;
        let wait = wait.map(seconds).transpose()?;
        submit(py, done, async move {
            let hold = if renew {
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
            };
            let (token, owner) = (hold.lease().token(), hold.lease().owner().to_string());
            Ok(Held { token, owner, hold: Mutex::new(Local::new(hold)) })
        })
    }

    /// Returns the fields of `redlock_client.Holder`, or `None`.
    #[pyo3(signature = (name, done=None))]
    fn holder(
        &self,
        py: Python<'_>,
        name: Vec<u8>,
        done: Option<Py<PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let redlock = self.redlock(py)?;
        submit(py, done, async move {
            let holder = redlock.holder(name).await?;
            Ok(holder.map(|holder| {
                let since =
                    holder.since.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
                let since = since.map(|since| since.as_secs_f64());
                (holder.owner, holder.token, holder.description, since, holder.waiters)
            }))
        })
    }

    /// Takes a lock away from its holders. Returns whether there were any.
    #[pyo3(signature = (name, done=None))]
    fn break_lock(
        &self,
        py: Python<'_>,
        name: Vec<u8>,
        done: Option<Py<PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let redlock = self.redlock(py)?;
        submit(py, done, async move { redlock.break_lock(name).await })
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

    /// Makes a lock that is not renewed last for at least `duration` seconds from now.
    #[pyo3(signature = (duration, done=None))]
    fn extend(
        &self,
        py: Python<'_>,
        duration: f64,
        done: Option<Py<PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let duration = seconds(duration)?;
        let guard = match lock(&self.hold).get() {
            Some(Hold::Once(_, guard)) => Some(Arc::clone(guard)),
            _ => None,
        };
        submit(py, done, async move {
            let Some(guard) = guard else { return Err(Error::Lost) };
            match guard.lock().await.as_mut() {
                Some(guard) => guard.extend(duration).await,
                None => Err(Error::Lost),
            }
        })
    }

    #[pyo3(signature = (done=None))]
    fn release(&self, py: Python<'_>, done: Option<Py<PyAny>>) -> PyResult<Py<PyAny>> {
        let hold = lock(&self.hold).take();
        submit(py, done, async move {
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

// Free-threaded Python would need another rule for forks; see `lock`.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Client>()?;
    module.add_class::<Held>()?;
    module.add_class::<Task>()
}
