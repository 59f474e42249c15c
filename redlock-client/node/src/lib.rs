//! What Node.js needs of `redlock-client`: acquire, extend, release. `index.js` makes the classes of
//! it that users see.
//!
//! The `code` of an error is its kind. napi cannot reject a promise with such a code, so an async
//! function resolves to its error.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use napi::Either;
use napi_derive::napi;
use parking_lot::Mutex as SyncMutex;
use redlock_client::{
    Attempts, Credentials, Error as LockError, Guarantee, Guard, Kept, Lease, Mailbox, NodeCause,
    RedLock, Retry, Tls,
};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, Notify};

type Error = napi::Error<&'static str>;
type Result<T> = std::result::Result<T, Error>;

async fn settle<T>(work: impl Future<Output = Result<T>>) -> Either<T, Error> {
    work.await.map_or_else(Either::B, Either::A)
}

fn failure(error: &LockError) -> Error {
    let kind = match error {
        LockError::Contended { .. } => "locked",
        LockError::Lost => "lost",
        LockError::Unsupported { .. } | LockError::GuaranteeUnavailable { .. } => "unsupported",
        LockError::InvalidTtl { .. } | LockError::Config(_) => "config",
        _ => "unavailable",
    };
    Error::new(kind, error)
}

fn milliseconds(value: f64) -> Result<Duration> {
    Duration::try_from_secs_f64(value / 1000.0)
        .map_err(|_| Error::new("config", format!("{value} is no length of time in ms")))
}

fn in_milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// A count from JavaScript. The usual conversion would turn `Infinity` into 0, and cut fractions.
fn whole(name: &str, value: f64) -> Result<u32> {
    if value.fract() != 0.0 || !(0.0..=f64::from(u32::MAX)).contains(&value) {
        return Err(Error::new("config", format!("{name} is {value}: use a whole number")));
    }
    Ok(value as u32)
}

fn retry(count: f64, delay: Duration) -> Result<Retry> {
    if count < 0.0 || count > f64::from(u32::MAX) {
        return Ok(Retry::forever(delay));
    }
    // Programs divide a time to wait by the delay.
    Ok(Retry::jittered(whole("retryCount", count.ceil())?, delay))
}

/// The runtime for tasks that own an acquired lock. That of napi ends with the last thread that
/// uses this module, which would release their locks.
fn keeper() -> Result<&'static Runtime> {
    static KEEPER: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
        Builder::new_multi_thread().worker_threads(1).thread_name("redlock").enable_all().build()
    });
    KEEPER.as_ref().map_err(|error| Error::new("unavailable", format!("no thread: {error}")))
}

/// The settings of a client. `index.d.ts` describes them.
#[napi(object)]
pub struct ClientSettings {
    pub cluster: Option<bool>,
    pub classic: Option<bool>,
    pub best_effort: Option<bool>,
    pub in_memory: Option<bool>,
    pub reports_events: bool,
    /// The places of the nodes whose credentials come from a provider.
    pub with_provider: Vec<u32>,
    pub node_timeout: Option<f64>,
    pub key_prefix: Option<String>,
    pub ca: Option<String>,
    /// Those that Node.js trusts by default. They turn TLS on for all nodes.
    pub authorities: Option<String>,
    /// The client's certificate and key.
    pub cert: Option<String>,
    pub key: Option<String>,
    /// Whether to check the certificates of the nodes.
    pub verify: Option<bool>,
}

impl ClientSettings {
    /// `None` if nothing differs from the default.
    fn tls(&self) -> std::result::Result<Option<Tls>, LockError> {
        let tls = match (&self.ca, &self.authorities) {
            _ if self.verify == Some(false) => Tls::insecure_without_verification()?,
            (Some(pem), _) => Tls::with_ca_pem(pem)?,
            (None, Some(pem)) => Tls::system_with(pem)?,
            (None, None) => return Ok(None),
        };
        match &self.cert {
            Some(cert) => tls.with_client_cert(cert, self.key.as_ref().unwrap_or(cert)).map(Some),
            None => Ok(Some(tls)),
        }
    }
}

/// The settings of a lock.
#[napi(object)]
pub struct LockSettings {
    /// Negative or infinite: no limit. `None` leaves the wait to the shortest hold.
    pub retry_count: Option<f64>,
    pub retry_delay: f64,
    pub shared: Option<bool>,
    pub permits: Option<f64>,
    pub limit: Option<f64>,
    pub value: Option<String>,
    pub fenced: Option<bool>,
    pub at_least: Option<f64>,
}

/// Who holds a lock.
#[napi(object)]
pub struct Holder {
    pub owner: String,
    pub token: Option<i64>,
    pub value: String,
    pub since: Option<f64>,
    pub remaining: Option<f64>,
    pub waiters: u32,
}

#[napi(object)]
pub struct LockEvent {
    pub kind: String,
    pub name: String,
    pub wait: f64,
    pub hold: f64,
    pub error: Option<String>,
}

/// The answers to one attempt.
#[napi(object, object_from_js = false)]
pub struct Attempt {
    pub quorum: u32,
    /// By node: true for a grant, an error for a refusal, `None` for no answer.
    pub votes: Vec<Option<Either<bool, Error>>>,
}

/// The nodes.
#[napi]
pub struct Client {
    /// `None` once it is closed.
    redlock: SyncMutex<Option<RedLock>>,
    mailbox: Mailbox,
}

impl Client {
    fn redlock(&self) -> Result<RedLock> {
        let redlock = self.redlock.lock();
        redlock.clone().ok_or_else(|| Error::new("unavailable", "quit() has closed this client"))
    }
}

#[napi]
impl Client {
    #[napi(constructor)]
    pub fn new(nodes: Vec<String>, settings: ClientSettings) -> Result<Self> {
        let mailbox = Mailbox::default();
        let places: Vec<usize> = settings.with_provider.iter().map(|&node| node as usize).collect();
        let mut builder = mailbox.add_nodes(RedLock::builder(), &nodes, &places);
        if settings.reports_events {
            builder = mailbox.collect_events(builder);
        }
        if settings.in_memory == Some(true) {
            builder = builder.in_memory();
        }
        if settings.cluster == Some(true) {
            builder = builder.cluster();
        }
        if settings.classic == Some(true) {
            builder = builder.classic();
        }
        if settings.best_effort == Some(true) {
            builder = builder.best_effort();
        }
        if let Some(timeout) = settings.node_timeout {
            builder = builder.node_timeout(milliseconds(timeout)?);
        }
        if let Some(tls) = settings.tls().map_err(|error| failure(&error))? {
            builder = builder.tls(tls);
        }
        if let Some(prefix) = settings.key_prefix {
            builder = builder.key_prefix(prefix);
        }
        let redlock = builder.build().map_err(|error| failure(&error))?;
        Ok(Self { redlock: SyncMutex::new(Some(redlock)), mailbox })
    }

    #[napi]
    pub fn stats(&self) -> Result<Vec<(&'static str, f64)>> {
        Ok(self.redlock()?.stats().by_name().map(|(name, value)| (name, value as f64)).collect())
    }

    #[napi]
    pub fn simulator(&self) -> Result<Simulator> {
        let simulator = self.redlock()?.simulator().map_err(|error| failure(&error))?;
        Ok(Simulator { simulator })
    }

    #[napi]
    pub fn take_events(&self) -> Vec<LockEvent> {
        let events = self.mailbox.take_events().into_iter().map(|event| LockEvent {
            kind: event.kind.as_str().to_owned(),
            name: event.name,
            wait: in_milliseconds(event.wait),
            hold: in_milliseconds(event.hold),
            error: event.error.map(|error| error.to_string()),
        });
        events.collect()
    }

    #[napi]
    pub fn nodes_without_credentials(&self) -> Vec<u32> {
        self.mailbox.nodes_without_credentials().into_iter().map(|node| node as u32).collect()
    }

    #[napi]
    pub fn give_credentials(&self, node: u32, user: Option<String>, password: String) {
        self.mailbox.answer(node as usize, &Ok(Credentials { user, password }));
    }

    #[napi]
    pub fn deny_credentials(&self, node: u32, why: String) {
        self.mailbox.answer(node as usize, &Err(why));
    }

    /// Closes the connections as soon as no lock needs them.
    #[napi]
    pub fn close(&self) {
        self.redlock.lock().take();
    }

    /// Prepares one acquisition.
    #[napi]
    pub fn lock(
        &self,
        resources: Vec<String>,
        duration: f64,
        settings: LockSettings,
    ) -> Result<Acquisition> {
        let mut lock = self.redlock()?.lock_many(resources, milliseconds(duration)?);
        if let Some(count) = settings.retry_count {
            lock = lock.retry(retry(count, milliseconds(settings.retry_delay)?)?);
        }
        if settings.shared == Some(true) {
            lock = lock.shared();
        }
        if let Some(limit) = settings.limit {
            let permits = whole("permits", settings.permits.unwrap_or(1.0))?;
            lock = lock.permits(permits, whole("limit", limit)?);
        }
        if let Some(value) = settings.value {
            lock = lock.describe(value);
        }
        if settings.fenced == Some(true) {
            lock = lock.require(Guarantee::FencedQuorum);
        }
        if let Some(time) = settings.at_least {
            lock = lock.at_least(milliseconds(time)?);
        }
        let warning = Arc::new(SyncMutex::new(None));
        let latest = Arc::clone(&warning);
        lock = lock.on_warning(move |text| *latest.lock() = Some(text));
        let attempts = Attempts::default();
        lock = lock.record_attempts(attempts.clone());
        let lock = SyncMutex::new(Some(lock));
        Ok(Acquisition { lock, attempts, cancelled: Notify::new(), warning })
    }

    #[napi]
    pub async fn holder(&self, resource: String) -> Either<Option<Holder>, Error> {
        settle(self.find_holder(resource)).await
    }

    async fn find_holder(&self, resource: String) -> Result<Option<Holder>> {
        let holder = self.redlock()?.holder(resource).await.map_err(|error| failure(&error))?;
        Ok(holder.map(|holder| Holder {
            owner: holder.owner,
            token: holder.token.map(u64::cast_signed),
            value: String::from_utf8_lossy(&holder.description).into_owned(),
            since: holder.since.and_then(|since| {
                let since = since.duration_since(SystemTime::UNIX_EPOCH).ok()?;
                Some((since.as_secs_f64() * 1000.0).round())
            }),
            remaining: holder.remaining.map(in_milliseconds),
            waiters: u32::try_from(holder.waiters).unwrap_or(u32::MAX),
        }))
    }

    #[napi]
    pub async fn break_lock(&self, resource: String) -> Either<bool, Error> {
        settle(async { self.redlock()?.break_lock(resource).await.map_err(|e| failure(&e)) }).await
    }
}

/// What a test can do to locks in memory.
#[napi]
pub struct Simulator {
    simulator: redlock_client::Simulator,
}

#[napi]
impl Simulator {
    #[napi]
    pub fn occupy(&self, resource: String) {
        self.simulator.occupy(resource);
    }

    #[napi]
    pub fn take_away(&self, resource: String) {
        self.simulator.take_away(resource);
    }

    #[napi]
    pub fn advance(&self, duration: f64) -> Result<()> {
        self.simulator.advance(milliseconds(duration)?);
        Ok(())
    }

    #[napi]
    pub fn disconnect(&self) {
        self.simulator.disconnect();
    }

    #[napi]
    pub fn reconnect(&self) {
        self.simulator.reconnect();
    }
}

/// One acquisition, which can be cancelled.
#[napi]
pub struct Acquisition {
    /// `None` once it has begun. Whoever keeps the attempts must not keep the connections open.
    lock: SyncMutex<Option<redlock_client::Lock>>,
    attempts: Attempts,
    cancelled: Notify,
    warning: Arc<SyncMutex<Option<String>>>,
}

#[napi]
impl Acquisition {
    /// Acquires the lock. With `renewed` it is renewed in the background.
    #[napi]
    pub async fn run(&self, renewed: bool) -> Either<Held, Error> {
        settle(self.acquire(renewed)).await
    }

    async fn acquire(&self, renewed: bool) -> Result<Held> {
        let runtime = keeper()?;
        let lock = self.lock.lock().take();
        let lock = lock.ok_or_else(|| Error::new("config", "an acquisition runs only once"))?;
        let guard = tokio::select! {
            guard = lock.acquire() => guard.map_err(|error| failure(&error))?,
            () = self.cancelled.notified() => return Err(Error::new("cancelled", "the wait was cancelled")),
        };
        let lease = guard.lease();
        let _entered = runtime.enter();
        let state = if renewed { State::Renewed(guard.keep()) } else { State::Once(guard) };
        Ok(Held { lease, state: Mutex::new(Some(state)), runtime })
    }

    #[napi]
    pub fn attempts(&self) -> Vec<Attempt> {
        let convert = |vote: std::result::Result<(), NodeCause>| match vote {
            Ok(()) => Either::A(true),
            Err(cause @ NodeCause::Held) => {
                Either::B(Error::new("locked", format!("the node {cause}")))
            }
            Err(cause) => Either::B(Error::new("unavailable", cause)),
        };
        let attempts = self.attempts.votes().into_iter().map(|attempt| Attempt {
            quorum: attempt.quorum as u32,
            votes: attempt.nodes.into_iter().map(|vote| vote.map(convert)).collect(),
        });
        attempts.collect()
    }

    /// Returns the latest warning about the nodes or a long hold, if there is a new one.
    #[napi]
    pub fn take_warning(&self) -> Option<String> {
        self.warning.lock().take()
    }

    /// Ends the wait. What was granted is released.
    #[napi]
    pub fn cancel(&self) {
        self.cancelled.notify_one();
    }
}

enum State {
    Once(Guard),
    Renewed(Kept),
}

/// An acquired lock.
#[napi]
pub struct Held {
    lease: Lease,
    /// `None` once it is released.
    state: Mutex<Option<State>>,
    runtime: &'static Runtime,
}

#[napi]
impl Held {
    #[napi(getter)]
    pub fn token(&self) -> Option<i64> {
        self.lease.token().map(u64::cast_signed)
    }

    #[napi(getter)]
    pub fn owner(&self) -> String {
        self.lease.owner().to_string()
    }

    /// Time in ms for which the lock is held without another extension.
    #[napi(getter)]
    pub fn remaining(&self) -> f64 {
        in_milliseconds(self.lease.remaining())
    }

    /// Waits until the lock is no longer held.
    #[napi]
    pub async fn lost(&self) {
        self.lease.lost().await;
    }

    /// Waits until at most `margin` ms of the lock are left.
    #[napi]
    pub async fn ending(&self, margin: f64) -> Either<(), Error> {
        let waiting = async {
            self.lease.ending(milliseconds(margin)?).await;
            Ok(())
        };
        settle(waiting).await
    }

    #[napi]
    pub async fn extend(&self, duration: f64) -> Either<(), Error> {
        settle(self.prolong(duration)).await
    }

    async fn prolong(&self, duration: f64) -> Result<()> {
        let duration = milliseconds(duration)?;
        let extended = match &mut *self.state.lock().await {
            Some(State::Once(guard)) => guard.extend(duration).await,
            Some(State::Renewed(kept)) if kept.is_held() => Ok(()),
            _ => Err(LockError::Lost),
        };
        extended.map_err(|error| failure(&error))
    }

    #[napi]
    pub async fn release(&self) -> Either<(), Error> {
        let released = match self.state.lock().await.take() {
            Some(State::Once(guard)) => guard.release().await,
            Some(State::Renewed(kept)) => kept.release().await,
            None => Err(LockError::Lost),
        };
        released.map_or_else(|error| Either::B(failure(&error)), Either::A)
    }
}

impl Drop for Held {
    /// Keeps a lock that was not released until its time is over. JavaScript's users expect that, and
    /// cannot know when an object is collected.
    ///
    /// A renewed lock gets here only if its thread has ended in `using`. It must not stay for ever.
    fn drop(&mut self) {
        if let Some(state) = self.state.get_mut().take() {
            let remaining = self.lease.remaining();
            self.runtime.spawn(async move {
                tokio::time::sleep(remaining).await;
                drop(state);
            });
        }
    }
}
