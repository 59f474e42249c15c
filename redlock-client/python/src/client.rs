//! A client, the settings of its locks, and what a test can do to them.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use pyo3::prelude::*;
use redlock_client::{Builder, Credentials, Error, Guarantee, Mailbox, RedLock, Retry, Tls};
use tokio::sync::Mutex as AsyncMutex;

use crate::call::{Call, failure};
use crate::{Hold, Local, limit, lock, seconds};

/// Shortest mean delay between two attempts, so that no program burdens the servers by mistake.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);

/// The fields of `redlock_client.LockEvent`.
type EventFields = (&'static str, String, f64, f64, Option<String>);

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
        // `acquire` only returns false, so the holder is looked up when `with` raises an error.
        let mut lock = redlock.lock_many(self.names, seconds(self.timeout)?).skip_occupant();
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

/// The settings of a client: the attributes of a Python object.
#[derive(FromPyObject)]
struct ClientSettings {
    nodes: Vec<String>,
    with_provider: Vec<usize>,
    cluster: bool,
    node_timeout: Option<f64>,
    key_prefix: Vec<u8>,
    tls: Option<TlsSettings>,
    classic: bool,
    best_effort: bool,
    reports_events: bool,
    in_memory: bool,
}

impl ClientSettings {
    /// Applies the settings that are the same in every process.
    fn builder(&mut self) -> PyResult<Builder> {
        let mut builder = RedLock::builder().key_prefix(self.key_prefix.clone());
        if self.cluster {
            builder = builder.cluster();
        }
        if self.classic {
            builder = builder.classic();
        }
        if self.best_effort {
            builder = builder.best_effort();
        }
        if self.in_memory {
            builder = builder.in_memory();
        }
        if let Some(timeout) = self.node_timeout {
            builder = builder.node_timeout(seconds(timeout)?);
        }
        if let Some(tls) = self.tls.take() {
            builder = builder.tls(tls.build().map_err(|error| failure(&error))?);
        }
        Ok(builder)
    }

    fn build(&self, builder: Builder) -> PyResult<Instance> {
        let mailbox = Mailbox::default();
        let mut builder = mailbox.add_nodes(builder, &self.nodes, &self.with_provider);
        if self.reports_events {
            builder = mailbox.collect_events(builder);
        }
        Ok(Instance { redlock: builder.build().map_err(|error| failure(&error))?, mailbox })
    }
}

/// What a client has in one process.
#[derive(Clone)]
struct Instance {
    redlock: RedLock,
    mailbox: Mailbox,
}

/// The nodes. A forked child makes its own connections.
#[pyclass(frozen)]
pub(crate) struct Client {
    settings: ClientSettings,
    builder: Builder,
    instance: Mutex<Local<Instance>>,
}

impl Client {
    fn instance(&self) -> PyResult<Instance> {
        let mut current = lock(&self.instance);
        if let Some(instance) = current.get() {
            return Ok(instance.clone());
        }
        let instance = self.settings.build(self.builder.clone())?;
        *current = Local::new(instance.clone());
        Ok(instance)
    }

    fn redlock(&self) -> PyResult<RedLock> {
        Ok(self.instance()?.redlock)
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(mut settings: ClientSettings) -> PyResult<Self> {
        let builder = settings.builder()?;
        let instance = Mutex::new(Local::new(settings.build(builder.clone())?));
        Ok(Self { settings, builder, instance })
    }

    fn stats(&self) -> PyResult<Vec<(&'static str, u64)>> {
        Ok(self.redlock()?.stats().by_name().collect())
    }

    fn simulator(&self) -> PyResult<Simulator> {
        self.redlock()?.simulator().map(Simulator).map_err(|error| failure(&error))
    }

    fn take_events(&self) -> PyResult<Vec<EventFields>> {
        let events = self.instance()?.mailbox.take_events().into_iter();
        let fields = events.map(|event| {
            let error = event.error.map(|error| error.to_string());
            let (wait, hold) = (event.wait.as_secs_f64(), event.hold.as_secs_f64());
            (event.kind.as_str(), event.name, wait, hold, error)
        });
        Ok(fields.collect())
    }

    fn nodes_without_credentials(&self) -> PyResult<Vec<usize>> {
        Ok(self.instance()?.mailbox.nodes_without_credentials())
    }

    fn give_credentials(
        &self,
        node: usize,
        user: Option<String>,
        password: String,
    ) -> PyResult<()> {
        self.instance()?.mailbox.answer(node, &Ok(Credentials { user, password }));
        Ok(())
    }

    fn deny_credentials(&self, node: usize, why: String) -> PyResult<()> {
        self.instance()?.mailbox.answer(node, &Err(why));
        Ok(())
    }

    /// The result is what a contention error says of the holder.
    fn occupant(&self, settings: Settings) -> PyResult<Call> {
        let lock = settings.lock(&self.redlock()?, None)?;
        Call::start(async move { Ok(lock.occupant().await.to_string()) })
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
                let remaining = holder.remaining.map(|remaining| remaining.as_secs_f64());
                (holder.owner, holder.token, holder.description, since, holder.waiters, remaining)
            }))
        })
    }

    /// Takes a lock away from its holders. The result is whether there were any.
    fn break_lock(&self, name: Vec<u8>) -> PyResult<Call> {
        let redlock = self.redlock()?;
        Call::start(async move { redlock.break_lock(name).await })
    }
}

/// What a test can do to locks in memory.
#[pyclass(frozen)]
pub(crate) struct Simulator(redlock_client::Simulator);

#[pymethods]
impl Simulator {
    fn occupy(&self, name: Vec<u8>) {
        self.0.occupy(name);
    }

    fn take_away(&self, name: Vec<u8>) {
        self.0.take_away(name);
    }

    fn advance(&self, duration: f64) -> PyResult<()> {
        self.0.advance(seconds(duration)?);
        Ok(())
    }

    fn disconnect(&self) {
        self.0.disconnect();
    }

    fn reconnect(&self) {
        self.0.reconnect();
    }
}
