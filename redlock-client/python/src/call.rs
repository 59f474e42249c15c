//! Work that runs on the driver, and the ways for Python to wait for it.
//!
//! Invariant: the driver never touches Python. A thread that does so while the interpreter ends
//! aborts the process. So Python asks for each result, and an [`Inbox`] tells it when.
//!
//! Invariant: no Python code runs below a function of this crate, for the same reason. So errors are
//! a plain [`Failure`], which the package turns into its own classes.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use pyo3::exceptions::{PyException, PyRuntimeError};
use pyo3::prelude::*;
use pyo3::{IntoPyObjectExt, create_exception};
use redlock_client::Error;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{JoinError, JoinHandle};

use crate::wakeup::{Descriptor, Wakeup};
use crate::{Local, driver, lock};

/// How often a waiting thread looks for signals such as Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

create_exception!(_native, Failure, PyException, "The name of an error class, and the message.");
create_exception!(_native, StillWaiting, PyException, "A warning to log. The call goes on.");

pub(crate) fn failure(error: &Error) -> PyErr {
    let class = match error {
        Error::Contended { .. } => "LockContendedError",
        Error::Lost => "LockNotOwnedError",
        Error::Unsupported { .. } | Error::GuaranteeUnavailable { .. } => "LockUnsupportedError",
        Error::InvalidTtl { .. } | Error::Config(_) => "LockConfigError",
        _ => "LockUnavailableError",
    };
    Failure::new_err((class, error.to_string()))
}

/// Hands a result to Python. If it is dropped instead, a lock in it is released.
type Delivery = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// Work that has begun. Dropping this ends it.
#[pyclass]
pub(crate) struct Call {
    task: Local<JoinHandle<Result<Delivery, Error>>>,
    warnings: Option<Local<UnboundedReceiver<String>>>,
}

impl Call {
    pub(crate) fn start<T>(
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> PyResult<Self>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let task = driver()?.spawn(async move {
            let value = work.await?;
            let delivery: Delivery = Box::new(move |py| value.into_py_any(py));
            Ok(delivery)
        });
        Ok(Self { task: Local::new(task), warnings: None })
    }

    /// Makes waiting raise each of these as [`StillWaiting`].
    pub(crate) fn with_warnings(mut self, warnings: UnboundedReceiver<String>) -> Self {
        self.warnings = Some(Local::new(warnings));
        self
    }

    fn raise_warning(&mut self, waker: &Waker) -> PyResult<()> {
        let warnings = self.warnings.as_mut().and_then(Local::get_mut);
        match warnings.map(|warnings| warnings.poll_recv(&mut Context::from_waker(waker))) {
            Some(Poll::Ready(Some(text))) => Err(StillWaiting::new_err(text)),
            _ => Ok(()),
        }
    }

    fn task(&mut self) -> PyResult<&mut JoinHandle<Result<Delivery, Error>>> {
        let over = || PyRuntimeError::new_err("the call is over, or belongs to the parent process");
        self.task.get_mut().ok_or_else(over)
    }

    fn deliver(
        &mut self,
        py: Python<'_>,
        result: Result<Result<Delivery, Error>, JoinError>,
    ) -> PyResult<Py<PyAny>> {
        self.task.take();
        match result {
            Ok(Ok(delivery)) => delivery(py),
            Ok(Err(error)) => Err(failure(&error)),
            Err(_) => Err(PyRuntimeError::new_err("a task of redlock-client has panicked")),
        }
    }
}

#[pymethods]
impl Call {
    /// Blocks this thread, without the interpreter lock, and returns the result.
    fn wait(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let driver = driver()?;
        loop {
            let task = self.task()?;
            match py.detach(|| driver.wait(SIGNAL_INTERVAL, task)) {
                Some(result) => return self.deliver(py, result),
                // Only the main thread runs handlers, and it is the one that ends the interpreter.
                None => py.check_signals()?,
            }
            self.raise_warning(Waker::noop())?;
        }
    }

    /// Returns `(result,)`. If there is none yet, returns `None` and posts `ticket` to `inbox` later.
    fn poll(
        &mut self,
        py: Python<'_>,
        inbox: &Inbox,
        ticket: u64,
    ) -> PyResult<Option<(Py<PyAny>,)>> {
        let waker = Waker::from(Arc::new(Notice { mail: Arc::clone(&inbox.0), ticket }));
        match Pin::new(self.task()?).poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => Ok(Some((self.deliver(py, result)?,))),
            Poll::Pending => self.raise_warning(&waker).map(|()| None),
        }
    }

    /// Returns a warning that has come too late to be raised.
    fn take_warning(&mut self) -> Option<String> {
        self.warnings.as_mut()?.get_mut()?.try_recv().ok()
    }

    /// Ends the work. A lock that it has acquired and not delivered is released.
    fn cancel(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// Tells an event loop which calls are done, by a socket that becomes readable.
#[pyclass(frozen)]
pub(crate) struct Inbox(Arc<Mail>);

struct Mail {
    tickets: Mutex<Vec<u64>>,
    wakeup: Wakeup,
    process: u32,
}

#[pymethods]
impl Inbox {
    #[new]
    fn new() -> PyResult<Self> {
        let wakeup = Wakeup::new()?;
        let process = std::process::id();
        Ok(Self(Arc::new(Mail { tickets: Mutex::default(), wakeup, process })))
    }

    fn fileno(&self) -> Descriptor {
        self.0.wakeup.descriptor()
    }

    /// Returns the tickets that were posted. A forked child leaves them to its parent.
    fn take(&self) -> Vec<u64> {
        if self.0.process != std::process::id() {
            return Vec::new();
        }
        let mut tickets = lock(&self.0.tickets);
        // Invariant: one byte was sent if there are tickets, and the socket is empty otherwise.
        self.0.wakeup.clear();
        mem::take(&mut tickets)
    }
}

/// Posts a ticket when its call is done.
struct Notice {
    mail: Arc<Mail>,
    ticket: u64,
}

impl Wake for Notice {
    fn wake(self: Arc<Self>) {
        let mut tickets = lock(&self.mail.tickets);
        if tickets.is_empty() {
            self.mail.wakeup.set();
        }
        tickets.push(self.ticket);
    }
}
