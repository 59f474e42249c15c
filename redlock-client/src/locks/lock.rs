//! A named lock, and the ways to acquire it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::Instrument;

use crate::base::{Error, Event, Guarantee, Occupant, Reporter, TTL_MAX, Ttl, report_wait};
use crate::client::RedLock;
use crate::locks::guard::{Guard, Lease};
use crate::locks::run::{self, Kept, Renewal};
use crate::net::protocol::{Attempts, Mode, check_description};
use crate::redlock::Terms;
use crate::waiting::acquire::acquire;
use crate::waiting::contender::{Call, Wanted};
use crate::waiting::retry::Retry;

/// Most permits that a semaphore can have. The servers have the same limit.
const PERMITS_MAX: u32 = 1 << 30;
/// A hundred years. The clock cannot express every longer time.
const PATIENCE_MAX: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

impl RedLock {
    /// Describes a lock on one resource. A lock that is not renewed expires after `ttl`. Sends
    /// nothing yet.
    pub fn lock(&self, key: impl Into<Vec<u8>>, ttl: Duration) -> Lock {
        self.lock_many([key], ttl)
    }

    /// Describes a lock on several resources, which are acquired together or not at all.
    ///
    /// Callers that name the same resources in different order cannot deadlock. A resource named
    /// twice counts once. While it waits in the queues of Holdfast servers, a caller reserves some
    /// of the resources for a limited time, so that it gets its turn.
    ///
    /// In a cluster, up to 1000 resources may belong to different Raft groups. A shared lock or a
    /// semaphore that fails there may hold some of them until its release arrives.
    pub fn lock_many<K: Into<Vec<u8>>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        ttl: Duration,
    ) -> Lock {
        let mut keys: Vec<Bytes> = keys.into_iter().map(|key| self.nodes.key(key)).collect();
        keys.sort_unstable();
        keys.dedup();
        Lock::new(self.clone(), keys, ttl)
    }
}

/// A lock on one or several resources, with its TTL. Made by [`RedLock::lock`].
///
/// Locks nothing until it is acquired, which can be done any number of times.
#[derive(Clone)]
#[must_use = "a lock does nothing until it is acquired"]
pub struct Lock {
    client: RedLock,
    wanted: Wanted,
    ttl: Duration,
    /// `None` unless the program has chosen a policy.
    retry: Option<Retry>,
    /// Whether the caller asked for two modes at once.
    ambiguous: bool,
    require: Guarantee,
    max_hold: Option<Duration>,
    /// Whether to ask who holds the lock, for the error of a call that is refused.
    names_occupant: bool,
}

impl Lock {
    pub(crate) fn new(client: RedLock, keys: Vec<Bytes>, ttl: Duration) -> Self {
        let retry = client.waiters.retry;
        let require = client.require;
        let wanted = Wanted { keys, data: Some(client.description.clone()), ..Wanted::default() };
        Self {
            client,
            wanted,
            ttl,
            retry,
            ambiguous: false,
            require,
            max_hold: None,
            names_occupant: true,
        }
    }

    /// Makes this a shared lock. Any number of readers can hold it at the same time. A writer,
    /// which is a lock without this setting, excludes all others.
    ///
    /// In a queue, readers wait for writers that arrived before them. Needs Holdfast servers.
    /// Cannot be combined with [`permits`](Self::permits).
    pub fn shared(mut self) -> Self {
        self.ambiguous |= matches!(self.wanted.mode, Mode::Permits { .. });
        self.wanted.mode = Mode::Shared;
        self
    }

    /// Makes this a semaphore: takes `count` of `limit` permits. Every user must name the same
    /// limit.
    ///
    /// On N independent servers more than a majority must agree, because otherwise more than
    /// `limit` permits could be given out: ⌊N·limit / (limit + 1)⌋ + 1 servers, which is all N if
    /// the limit is N or more. One server or a Raft cluster counts as one node. Needs Holdfast
    /// servers. Cannot be combined with [`shared`](Self::shared).
    pub fn permits(mut self, count: u32, limit: u32) -> Self {
        self.ambiguous |= self.wanted.mode == Mode::Shared;
        self.wanted.mode = Mode::Permits { count, limit };
        self
    }

    /// Describes the holder in at most 4096 bytes. Default: `host:pid`. LOCK.INFO, LOCK.LIST,
    /// [`Error::Contended`] and observers of an election show the text. Redis and Valkey do not store it.
    ///
    /// An empty text stores nothing, which saves more than half of the lock's memory on Holdfast.
    pub fn describe(mut self, text: impl Into<Vec<u8>>) -> Self {
        let text = text.into();
        self.wanted.data = (!text.is_empty()).then(|| text.into());
        self
    }

    /// Keeps others out for another `delay` after this owner has lost the lock without releasing
    /// it.
    ///
    /// It gives work that does not know of the loss time to end. A release ends the lock at once,
    /// as always. Needs Holdfast servers.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.wanted.delay = Some(delay);
        self
    }

    /// Makes acquiring fail if the lock would have a weaker guarantee than this. Default:
    /// [`Guarantee::Lease`], unless the client accepts [`best_effort`](crate::Builder::best_effort).
    ///
    /// Without this setting, the guarantee can vary if some of the nodes are Redis or Valkey:
    /// [`Guarantee::FencedQuorum`] if a majority of Holdfast nodes answers, and
    /// [`Guarantee::Lease`] otherwise.
    pub fn require(mut self, guarantee: Guarantee) -> Self {
        self.require = guarantee;
        self
    }

    /// Sets a shortest hold. A lock that is released or dropped early stays taken until `time` after
    /// its grant, and then expires. The caller does not wait for that, and may exit.
    ///
    /// So a short job that several machines start at about the same time runs only once. The time
    /// may exceed the TTL: the release sets it on the nodes. A holder that crashes, or whose release
    /// reaches no majority, loses the lock after its TTL. A failed attempt is released at once.
    ///
    /// Unless a [`retry`](Self::retry) policy or a deadline is given, the others give up after a
    /// quarter of `time`, and after 1 s at most. If the votes are split then, so that nobody has the
    /// lock, they go on for up to half of `time`, and 10 s at most.
    ///
    /// A [`delay`](Self::delay) follows this expiry too. A session cannot keep such a lock.
    pub fn at_least(mut self, time: Duration) -> Self {
        self.wanted.at_least = time;
        self
    }

    /// Limits how long a lock that is renewed in the background can be held, by
    /// [`hold`](Self::hold), [`run`](Self::run) and their variants.
    ///
    /// A renewal that would make the lock last longer than `limit` from its acquisition is not
    /// made. The lock then ends with its lease, as if it had been lost. So work that hangs does not
    /// keep others out for ever.
    pub fn max_hold(mut self, limit: Duration) -> Self {
        self.max_hold = Some(limit);
        self
    }

    /// Replaces the client's retry policy for this lock.
    pub fn retry(mut self, retry: Retry) -> Self {
        self.retry = Some(retry);
        self
    }

    /// Also passes the warnings about unreachable nodes and long holds to `warn`. For the bindings
    /// and `holdfast-lock`, which do not see `tracing`.
    #[doc(hidden)]
    pub fn on_warning(mut self, warn: impl Fn(String) + Send + Sync + 'static) -> Self {
        self.wanted.warn = Some(Arc::new(warn));
        self
    }

    /// Records what the nodes answer to each attempt. For the binding of Node.js.
    #[doc(hidden)]
    pub fn record_attempts(mut self, attempts: Attempts) -> Self {
        self.wanted.attempts = Some(attempts);
        self
    }

    /// Leaves the [`Occupant`] of [`Error::Contended`] empty. That saves a refused call one round
    /// trip, which matters to a program that polls.
    pub fn skip_occupant(mut self) -> Self {
        self.names_occupant = false;
        self
    }

    /// Asks who holds the lock, and for how much longer. Returns what the nodes tell within 250 ms.
    ///
    /// # Cancel safety
    /// Safe to drop: nothing is changed anywhere.
    pub async fn occupant(&self) -> Occupant {
        self.client.occupant(&self.wanted.keys).await
    }

    /// Makes one attempt. In a burst, it first waits for the earlier attempts of this client, for
    /// as long as the nodes answer them.
    ///
    /// # Errors
    /// [`Error::Contended`], [`Error::Unreachable`], [`Error::TooSlow`] or [`Error::Quarantined`],
    /// depending on the nodes' answers. [`Error::Unsupported`] or [`Error::GuaranteeUnavailable`]
    /// if these nodes cannot give such a lock. [`Error::InvalidTtl`] or [`Error::Config`] if the
    /// call or the settings are wrong.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the attempt. Whatever nodes have granted, or grant later, is
    /// released in the background.
    pub async fn try_acquire(&self) -> Result<Guard, Error> {
        self.acquire_until(Retry::none(), None).await
    }

    /// Tries until the retry policy is exhausted. The error is that of the last attempt.
    ///
    /// If another owner holds the lock and a majority of the nodes has queues (Holdfast), the
    /// client waits in these queues instead of retrying, for as long as all retries would take.
    /// Tasks of one client are served in order of arrival.
    ///
    /// # Errors
    /// As [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn acquire(&self) -> Result<Guard, Error> {
        self.acquire_until(self.policy(), None).await
    }

    /// Tries until `deadline`, with the delay of the retry policy but not its limit on retries.
    ///
    /// Takes a tokio or a standard `Instant`. Makes at least one attempt.
    ///
    /// # Errors
    /// As [`try_acquire`](Self::try_acquire). The error is that of the last attempt that the
    /// deadline did not cut short.
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn acquire_before(&self, deadline: impl Into<Instant>) -> Result<Guard, Error> {
        self.acquire_until(self.policy(), Some(deadline.into())).await
    }

    /// Like [`acquire_before`](Self::acquire_before), with a deadline `patience` from now.
    ///
    /// # Errors
    /// As [`acquire_before`](Self::acquire_before).
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn acquire_for(&self, patience: Duration) -> Result<Guard, Error> {
        self.acquire_before(Instant::now() + patience.min(PATIENCE_MAX)).await
    }

    /// Acquires the lock, runs `body`, and releases the lock.
    ///
    /// By default it gives up after 0.6 s if another owner holds the lock. To wait longer, set a
    /// [`retry`](Self::retry) policy.
    ///
    /// While the body runs, a task renews the lock every third of the TTL. After a failed renewal
    /// it tries again sooner, until the lease ends. If the lock is lost, the body is cancelled:
    /// dropped at its current await. A body that blocks its thread cannot be cancelled and should
    /// check [`Lease::is_held`] before each effect. One that needs time to stop awaits
    /// [`Lease::ending`].
    ///
    /// # Errors
    /// Those of [`acquire`](Self::acquire). [`Error::Lost`] if the lock was lost before the body
    /// was done, even if the body then completed. A failed release is only logged, because the work
    /// was done under the lock, which then expires by its TTL.
    ///
    /// # Cancel safety
    /// Dropping the future drops the body, ends the renewal and releases the lock in the
    /// background.
    pub async fn run<T>(&self, body: impl AsyncFnOnce(Lease) -> T) -> Result<T, Error> {
        let kept = self.hold().await?;
        let work = body(kept.lease());
        run::run(kept, work).await
    }

    /// Like [`run`](Self::run), for a closure that returns a future.
    ///
    /// The future is a type of its own here, so generic code can demand that it is `Send`, as
    /// `tokio::spawn` does.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn run_with<F, Work>(&self, body: F) -> Result<Work::Output, Error>
    where
        F: FnOnce(Lease) -> Work,
        Work: Future,
    {
        let kept = self.hold().await?;
        let work = body(kept.lease());
        run::run(kept, work).await
    }

    /// Like [`run_with`](Self::run_with), but makes only one attempt to acquire the lock.
    ///
    /// # Errors
    /// As [`run`](Self::run). [`Error::Contended`] if another owner holds the lock.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn try_run<F, Work>(&self, body: F) -> Result<Work::Output, Error>
    where
        F: FnOnce(Lease) -> Work,
        Work: Future,
    {
        let kept = self.try_hold().await?;
        let work = body(kept.lease());
        run::run(kept, work).await
    }

    /// Acquires the lock and keeps it: a task renews it until it is released, dropped or lost.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn hold(&self) -> Result<Kept, Error> {
        Ok(Kept::new(self.acquire().await?, self.renewal()))
    }

    /// Like [`hold`](Self::hold), but makes only one attempt.
    ///
    /// # Errors
    /// As [`try_acquire`](Self::try_acquire).
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn try_hold(&self) -> Result<Kept, Error> {
        Ok(Kept::new(self.try_acquire().await?, self.renewal()))
    }

    /// Like [`hold`](Self::hold), but gives up at `deadline`; see
    /// [`acquire_before`](Self::acquire_before).
    ///
    /// # Errors
    /// As [`acquire_before`](Self::acquire_before).
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn hold_before(&self, deadline: impl Into<Instant>) -> Result<Kept, Error> {
        Ok(Kept::new(self.acquire_before(deadline).await?, self.renewal()))
    }

    /// Like [`hold`](Self::hold), but waits for at most `patience`.
    ///
    /// # Errors
    /// As [`acquire_before`](Self::acquire_before).
    ///
    /// # Cancel safety
    /// As [`try_acquire`](Self::try_acquire).
    pub async fn hold_for(&self, patience: Duration) -> Result<Kept, Error> {
        Ok(Kept::new(self.acquire_for(patience).await?, self.renewal()))
    }

    fn policy(&self) -> Retry {
        match self.retry {
            Some(chosen) => chosen,
            None if self.wanted.at_least.is_zero() => Retry::default(),
            None => Retry::within(self.wanted.at_least),
        }
    }

    fn renewal(&self) -> Renewal {
        Renewal { ttl: self.ttl, max_hold: self.max_hold }
    }

    async fn acquire_until(&self, retry: Retry, deadline: Option<Instant>) -> Result<Guard, Error> {
        let reporter = self.client.listener.clone().map(|to| Reporter::new(to, self.name()));
        let simulator = self.client.simulator.as_ref();
        let is_in_vain = (deadline.is_some() || retry.patience().is_some())
            && simulator.is_some_and(|simulator| simulator.withholds(&self.wanted.keys));
        let (retry, deadline) = if is_in_vain { (Retry::none(), None) } else { (retry, deadline) };
        let mut guard = match self.contend(retry, deadline).await {
            Ok(guard) => guard,
            Err(mut error) => {
                if let Error::Contended { occupant, .. } = &mut error
                    && self.names_occupant
                {
                    // Boxed, so that the futures of all other acquisitions stay small.
                    *occupant = Box::pin(self.occupant()).await;
                }
                if let Some(reporter) = reporter {
                    reporter.failed(&error);
                }
                return Err(error);
            }
        };
        if let Some(reporter) = reporter {
            guard.report_to(reporter);
        }
        if let Some(simulator) = simulator {
            guard.hand_to_simulator(simulator);
        }
        Ok(guard)
    }

    /// The resources as the program has named them.
    fn name(&self) -> String {
        let prefix_len = self.client.nodes.key("").len();
        let names = self.wanted.keys.iter().map(|key| String::from_utf8_lossy(&key[prefix_len..]));
        names.collect::<Vec<_>>().join(",")
    }

    async fn contend(&self, retry: Retry, deadline: Option<Instant>) -> Result<Guard, Error> {
        let ttl = Ttl::new(self.ttl)?;
        self.check()?;
        let key = String::from_utf8_lossy(&self.wanted.keys[0]);
        let span = tracing::debug_span!("redlock.acquire", %key, keys = self.wanted.keys.len(), ttl = ?self.ttl);
        let call = Call {
            nodes: &self.client.nodes,
            waiters: &self.client.waiters,
            wanted: &self.wanted,
            terms: Terms { ttl, ttl_asked: self.ttl, require: self.require },
            began: Instant::now(),
            deadline,
        };
        let mut undecided = CountCancelled(Some(&self.client));
        let acquired = acquire(&call, retry).instrument(span).await;
        undecided.0 = None;
        let guard = acquired.map(|(grant, holding)| Guard::new(grant, holding, &self.wanted))?;
        report_wait(call.began.elapsed());
        Ok(guard)
    }

    /// Refuses settings that no node would accept.
    fn check(&self) -> Result<(), Error> {
        if self.wanted.keys.is_empty() {
            return Err(Error::Config("no resource to lock: name at least one".to_owned()));
        }
        if let Mode::Permits { count, limit } = self.wanted.mode
            && (count == 0 || count > limit || limit > PERMITS_MAX)
        {
            return Err(Error::Config(format!(
                "{count} of {limit} permits: count must be 1 to limit, limit at most {PERMITS_MAX}"
            )));
        }
        if self.ambiguous {
            return Err(Error::Config(
                "a lock cannot be shared and a semaphore at once: use either shared() or permits()"
                    .to_owned(),
            ));
        }
        if self.wanted.at_least > TTL_MAX {
            return Err(Error::Config(format!(
                "a shortest hold of {:?}: use at most {TTL_MAX:?}",
                self.wanted.at_least
            )));
        }
        if self.require == Guarantee::Linearizable && !self.client.nodes.may_be_cluster() {
            // Independent servers never can, whatever they are.
            return Err(Error::GuaranteeUnavailable {
                wanted: Guarantee::Linearizable,
                best: Guarantee::FencedQuorum,
                nodes: self.client.nodes.labels().into_iter().map(str::to_owned).collect(),
            });
        }
        check_description(self.wanted.data.as_deref().unwrap_or_default())
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("keys", &self.wanted.keys)
            .field("ttl", &self.ttl)
            .field("retry", &self.retry)
            .finish_non_exhaustive()
    }
}

/// Counts an acquisition as cancelled if its future is dropped before it is decided.
struct CountCancelled<'a>(Option<&'a RedLock>);

impl Drop for CountCancelled<'_> {
    fn drop(&mut self) {
        if let Some(client) = self.0 {
            client.nodes.counters.count(Event::cancelled);
        }
    }
}
