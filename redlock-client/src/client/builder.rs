//! The settings of a client, and what is wrong with them.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::base::{Counters, Error, Guarantee, Listener, LockEvent, this_process};
use crate::client::simulator::Simulator;
use crate::client::{RedLock, url_tls};
use crate::net::address::{
    Address, Credentials, Endpoint, Membership, Names, NodeKind, Peers, Provider, Routes, Target,
    shown,
};
use crate::net::connection::retention::Retention;
use crate::net::connection::round_trip::RoundTrip;
use crate::net::connection::settings::{LastDialect, NodeConfig, Reach, Reached};
use crate::net::node::Node;
use crate::net::protocol::{Dialect, Memory};
use crate::net::transport::Tls;
use crate::redlock::{NodeTimeout, Nodes};
use crate::waiting::retry::Retry;
use crate::waiting::waiters::Waiters;

/// Connecting takes several round trips.
const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);
/// Upper limit of every timeout. A node that takes longer to answer is of no use for locks.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

impl RedLock {
    /// Creates a builder with the default settings.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

/// Builds a [`RedLock`].
#[derive(Clone, Default)]
#[must_use]
pub struct Builder {
    urls: Vec<String>,
    /// By the place in `urls`.
    node_providers: HashMap<usize, Provider>,
    provider: Option<Provider>,
    listener: Option<Listener>,
    cluster: bool,
    classic: bool,
    best_effort: bool,
    node_timeout: Option<Duration>,
    connect_timeout: Option<Duration>,
    silence_timeout: Option<Duration>,
    retry: Option<Retry>,
    key_prefix: Vec<u8>,
    avoids_queues: bool,
    tls: Option<Tls>,
    in_memory: bool,
}

impl fmt::Debug for Builder {
    /// Shows no passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("urls", &self.urls.iter().map(|url| shown(url)).collect::<Vec<_>>())
            .field("cluster", &self.cluster)
            .field("classic", &self.classic)
            .field("best_effort", &self.best_effort)
            .field("node_timeout", &self.node_timeout)
            .field("connect_timeout", &self.connect_timeout)
            .field("silence_timeout", &self.silence_timeout)
            .field("retry", &self.retry)
            .field("key_prefix", &self.key_prefix)
            .field("avoids_queues", &self.avoids_queues)
            .field("tls", &self.tls)
            .field("in_memory", &self.in_memory)
            .finish_non_exhaustive()
    }
}

impl Builder {
    /// Adds one node.
    ///
    /// The URL is `redis://[[user]:password@]host[:port][/database]`, `rediss://…` for TLS, or
    /// `unix:///path[?db=n&user=u&pass=p]`. Write IPv6 addresses in brackets, and percent-encode
    /// special characters in credentials. `?protocol=resp3` selects RESP3. The schemes may say
    /// `valkey` for `redis`.
    ///
    /// redis-py's parameters `ssl_ca_certs`, `ssl_certfile`, `ssl_keyfile` and `ssl_cert_reqs` are
    /// applied. Those that tune another client's connections, such as `socket_timeout`, are ignored.
    ///
    /// Several servers can be one node: `redis+sentinel://host,host/master` is the master that
    /// these Sentinels name, and `redis+cluster://host,host` a Redis Cluster. A replica that takes
    /// over there may lack the latest locks, so such a node counts only with
    /// [`best_effort`](Self::best_effort), unless it is a Holdfast cluster.
    pub fn node(mut self, url: impl Into<String>) -> Self {
        self.urls.push(url.into());
        self
    }

    /// Adds several nodes; see [`node`](Self::node). Spaces around a URL do not count, nor do empty
    /// items, as splitting `"a, b,"` at its commas gives them.
    pub fn nodes<U: Into<String>>(mut self, urls: impl IntoIterator<Item = U>) -> Self {
        self.urls.extend(urls.into_iter().map(Into::into));
        self
    }

    /// Asks `provider` for the credentials of each new connection, so that they can rotate. They
    /// replace those in the URLs.
    ///
    /// If it fails or takes longer than 100 ms, the client tries its last answer. Unless the server
    /// accepts that, the provider must answer within the [connect timeout](Self::connect_timeout).
    pub fn credentials<F, E>(mut self, provider: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.provider = Some(Provider::new(provider));
        self
    }

    /// Adds a node with a provider of its own; see [`node`](Self::node) and
    /// [`credentials`](Self::credentials).
    pub fn node_with_credentials<F, E>(
        mut self,
        url: impl Into<String>,
        provider: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.node_providers.insert(self.urls.len(), Provider::new(provider));
        self.node(url)
    }

    /// Tells `listener` how each wait and each held lock has ended, with the name, the time waited
    /// and the time held.
    ///
    /// It runs in the caller's task or in that of the renewal, so it must neither block nor panic.
    pub fn on_event(mut self, listener: impl Fn(LockEvent) + Send + Sync + 'static) -> Self {
        self.listener = Some(Arc::new(listener));
        self
    }

    /// Treats all named nodes as members of one Raft cluster of Holdfast servers, not as
    /// independent servers. Its locks are
    /// [`Guarantee::Linearizable`].
    ///
    /// The client prefers the leader, and moves to another named member if its own stops serving.
    /// So name all members, or a load balancer. Members of different clusters are an
    /// [`Error::Config`].
    ///
    /// If there is only one URL, it may also be that of a single server. So the same program runs
    /// in production and on a laptop. It may also name the cluster's members as Sentinels.
    pub fn cluster(mut self) -> Self {
        self.cluster = true;
        self
    }

    /// Takes classic keys on Holdfast, as on Redis: `SET NX PX`, and scripts that compare the owner.
    ///
    /// Choose this while other libraries lock the same names. Holdfast answers their GET on a
    /// native lock with `WRONGTYPE`, so some of them would fail instead of waiting. Classic and
    /// native holders exclude one another.
    ///
    /// Everything that needs Holdfast servers is then unavailable: there are no tokens or queues,
    /// and the guarantee is [`Guarantee::Lease`]. Give servers without a synced journal
    /// `lock-quarantine-scope all`, so that their quarantine covers these keys.
    pub fn classic(mut self) -> Self {
        self.classic = true;
        self
    }

    /// Accepts locks that are only [`Guarantee::BestEffort`], and so can have two holders. Choose it
    /// if a lock only saves duplicate work.
    pub fn best_effort(mut self) -> Self {
        self.best_effort = true;
        self
    }

    /// Sets how long to wait for a node's answer.
    ///
    /// Default: a tenth of the TTL, from 50 to 500 ms, or four measured round trips if that is
    /// longer. For a cluster, 2 s.
    ///
    /// Keep it far below the TTL. Whatever is set here, a round of requests waits for at most half
    /// the TTL.
    pub fn node_timeout(mut self, timeout: Duration) -> Self {
        self.node_timeout = Some(timeout);
        self
    }

    /// Sets the time limit for connecting to a node. Default: 1 s.
    ///
    /// It comes on top of the node timeout. A client waits for connections only if fewer than a
    /// majority of the nodes are connected. Looking up a name comes before it, and may take as long
    /// again. After that, the name's previous addresses are used. If there are none, the look-up
    /// gets at least 12 s.
    ///
    /// Keep it below a third of the TTL, so that a holder can reconnect before its lock ends.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = Some(timeout);
        self
    }

    /// Sets the time after which a connection is closed and replaced if answers are due and nothing
    /// arrives.
    ///
    /// Default: ten times a node timeout that was set, or for a cluster the node timeout itself; at
    /// least 500 ms.
    pub fn silence_timeout(mut self, timeout: Duration) -> Self {
        self.silence_timeout = Some(timeout);
        self
    }

    /// Sets the retry policy. Default: three retries, about 200 ms apart. A lock with a
    /// [shortest hold](crate::Lock::at_least) has another default.
    pub fn retry(mut self, retry: Retry) -> Self {
        self.retry = Some(retry);
        self
    }

    /// Puts `prefix` before the name of every lock and election on the servers. Default: none.
    ///
    /// Use it to keep the locks of several programs apart, or to stay within the key patterns that
    /// an ACL permits.
    pub fn key_prefix(mut self, prefix: impl Into<Vec<u8>>) -> Self {
        self.key_prefix = prefix.into();
        self
    }

    /// Sets whether to wait in queues for a lock that another owner holds. Default: yes.
    ///
    /// Without queues the client asks again and again, as with Redis. Then it needs only one
    /// connection to each node, but the order is random.
    pub fn queueing(mut self, queueing: bool) -> Self {
        self.avoids_queues = !queueing;
        self
    }

    /// Sets which certificates to accept, and turns TLS on for `redis://` nodes too. By default,
    /// `rediss://` nodes need a certificate from an authority that the operating system trusts.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Keeps the locks in the memory of this client instead of on servers, for tests.
    ///
    /// All else is the same: locks exclude one another, expire, and have tokens. Clones of the
    /// client share its locks. [`RedLock::simulator`] makes them busy, takes them away, and lets
    /// their time run out. There are no queues, so choose a [retry policy](Self::retry) with a
    /// short delay.
    pub fn in_memory(mut self) -> Self {
        self.in_memory = true;
        self
    }

    /// Checks the settings and creates the client. Does not connect yet.
    ///
    /// # Errors
    /// [`Error::Config`], which names the wrong setting.
    pub fn build(self) -> Result<RedLock, Error> {
        self.check_timeouts()?;
        let node_timeout = match self.node_timeout {
            timeout if self.cluster => NodeTimeout::Cluster(timeout),
            Some(timeout) => NodeTimeout::Fixed(timeout),
            None => NodeTimeout::Adaptive,
        };
        let mut targets = self.targets()?;
        let chosen_tls = self.chosen_tls(&targets)?;
        if chosen_tls.is_some() {
            // Otherwise a missing letter in the URL would send the password in clear.
            targets.iter_mut().flat_map(|target| &mut target.addresses).for_each(Address::encrypt);
        }
        let mut addresses = targets.iter().flat_map(|target| &target.addresses);
        let wants_tls = addresses.any(|address| matches!(address.endpoint, Endpoint::Tls { .. }));
        if wants_tls && !cfg!(feature = "tls") {
            return Err(Error::Config(
                "rediss:// URLs and tls() need the feature `tls` of redlock-client: add features = [\"tls\"] \
                 to the dependency"
                    .to_owned(),
            ));
        }
        let tls = match chosen_tls {
            Some(tls) => Some(tls),
            None if wants_tls => Some(Tls::system()?),
            None => None,
        };
        let connect_timeout = self.connect_timeout.unwrap_or(CONNECT_TIMEOUT_DEFAULT);
        let silence_timeout = self.silence_timeout.unwrap_or(node_timeout.silence());
        let counters = Arc::new(Counters::default());
        let peers = Arc::new(Peers::new(targets.iter().map(Target::label)));
        let node = |(place, target): (usize, Target)| NodeConfig {
            label: target.label(),
            addresses: target.addresses,
            kind: target.kind,
            service: target.service,
            place,
            peers: Arc::clone(&peers),
            names: Names::new(connect_timeout),
            routes: Routes::default(),
            membership: Membership::default(),
            is_classic: self.classic,
            dialect: LastDialect::default(),
            reach: Reach::default(),
            retention: Retention::default(),
            round_trip: RoundTrip::default(),
            memory: None,
            tls: tls.clone(),
            connect_timeout,
            silence_timeout,
            counters: Arc::clone(&counters),
        };
        let mut configs: Vec<NodeConfig> = targets.into_iter().enumerate().map(node).collect();
        if self.in_memory {
            for config in &mut configs {
                config.label = "memory".to_owned();
                config.memory = Some(Memory::default());
                config.dialect.set(if self.classic { Dialect::Plain } else { Dialect::Native });
                config.reach.set(Reached::Open);
            }
        }
        let list = configs.into_iter().map(Node::new).collect();
        let nodes = Arc::new(Nodes::new(list, peers, node_timeout, self.key_prefix, counters));
        let waiters = Waiters::new(self.retry, !self.avoids_queues && !self.in_memory);
        Ok(RedLock {
            simulator: self.in_memory.then(|| Simulator::new(Arc::clone(&nodes))),
            nodes,
            waiters: Arc::new(waiters),
            require: if self.best_effort { Guarantee::BestEffort } else { Guarantee::Lease },
            description: this_process().into(),
            listener: self.listener,
        })
    }

    /// The settings for TLS that the program or its URLs have chosen.
    fn chosen_tls(&self, targets: &[Target]) -> Result<Option<Tls>, Error> {
        match (self.tls.clone(), url_tls::load(targets)?) {
            (Some(_), Some(_)) => Err(Error::Config(
                "TLS has settings both in the URLs and in the program: remove one of them"
                    .to_owned(),
            )),
            (of_program, of_urls) => Ok(of_program.or(of_urls)),
        }
    }

    fn check_timeouts(&self) -> Result<(), Error> {
        for (name, timeout) in [
            ("node_timeout", self.node_timeout),
            ("connect_timeout", self.connect_timeout),
            ("silence_timeout", self.silence_timeout),
        ] {
            if timeout.is_some_and(|timeout| timeout.is_zero() || timeout > TIMEOUT_MAX) {
                return Err(Error::Config(format!(
                    "{name} is {timeout:?}: use more than zero, and at most {TIMEOUT_MAX:?}"
                )));
            }
        }
        Ok(())
    }

    /// Parses the URLs. Returns one target for each node.
    fn targets(&self) -> Result<Vec<Target>, Error> {
        if self.in_memory && !self.urls.is_empty() {
            return Err(Error::Config(
                "locks are either in memory or on nodes: do not name nodes".to_owned(),
            ));
        }
        if self.in_memory {
            let addresses = Vec::new();
            return Ok(vec![Target { kind: NodeKind::Server, addresses, service: None }]);
        }
        let is_blank = |url: &String| url.trim().is_empty();
        if self.urls.iter().all(is_blank) {
            return Err(Error::Config(
                "no nodes: name at least one, and three or five for a lock that survives failures"
                    .to_owned(),
            ));
        }
        let mut targets: Vec<Target> = Vec::with_capacity(self.urls.len());
        for (number, url) in self.urls.iter().enumerate().filter(|(_, url)| !is_blank(url)) {
            let mut target = Target::parse(url).map_err(|problem| {
                let count = self.urls.len();
                Error::Config(format!("node {} of {count}, {problem}", number + 1))
            })?;
            for address in &mut target.addresses {
                address.provider =
                    self.node_providers.get(&number).or(self.provider.as_ref()).cloned();
            }
            if let Some(known) = targets.iter().find(|known| known.is_same(&target)) {
                return Err(Error::Config(format!(
                    "{} and {} are the same server, which counts only once towards a majority: name \
                     each server once",
                    known.label(),
                    target.label()
                )));
            }
            targets.push(target);
        }
        if self.cluster && !matches!(targets[..], [Target { kind: NodeKind::Sentinel, .. }]) {
            if targets.iter().any(|target| target.kind != NodeKind::Server) {
                return Err(Error::Config(
                    "cluster() is for members of one Raft cluster: name them with redis:// or rediss://"
                        .to_owned(),
                ));
            }
            let addresses = targets.into_iter().flat_map(|target| target.addresses).collect();
            return Ok(vec![Target { kind: NodeKind::Cluster, addresses, service: None }]);
        }
        Ok(targets)
    }
}
