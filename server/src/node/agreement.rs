//! The settings of all members, and where they differ.
//!
//! Invariant: while members differ, none deletes what the settings of another would keep.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use holdfast_config::Config;
use holdfast_config::agreement::{directive, safest};
use holdfast_config::directive::Directive;
use holdfast_config::table::rows;
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;

/// Stands among the directives for a digest of all users.
pub const USERS: &str = "users";
/// Is compared only among the members that tell it, which older releases do not. It keeps no node from joining.
pub const SENTINEL: &str = "sentinel";
const POLICY: &str = "maxmemory-policy";
const KEYS_POLICY: &str = "evictable-keys-policy";
/// A change takes a moment to reach all members, so a difference is reported only after this time.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// After this silence only a member's shared settings count, because no command can correct its others.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A member's values that are not the defaults, by name. Secrets are digests.
pub type Values = BTreeMap<String, Vec<u8>>;

/// The keys that the settings of all members allow to be evicted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictionScope {
    /// No key.
    Nothing,
    /// Keys with a TTL.
    Volatile,
    /// Any key.
    #[default]
    All,
}

/// A setting on which members differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// A directive, or [`USERS`].
    pub name: &'static str,
    values: Vec<(NodeId, Vec<u8>)>,
    safest: Option<Vec<u8>>,
    since: Instant,
}

impl Difference {
    fn stops_eviction(&self) -> bool {
        self.name == "evictable-keys" && self.safest.is_none()
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = directive(self.name.as_bytes());
        let is_secret = row.is_none_or(|row| row.sensitive);
        let each = self.values.iter().map(|(id, value)| {
            let first = self.values.iter().find(|(_, other)| other == value).map(|(id, _)| id);
            match first.filter(|_| is_secret) {
                Some(first) if first == id => format!("node {id} has its own"),
                Some(first) => format!("node {id} agrees with node {first}"),
                None => format!("node {id} has \"{}\"", value.escape_ascii()),
            }
        });
        write!(f, "the members differ in '{}': {}. ", self.name, Vec::from_iter(each).join(", "))?;
        if let Some(value) = &self.safest {
            write!(f, "Until they agree, \"{}\" holds. ", value.escape_ascii())?;
        } else if self.stops_eviction() {
            f.write_str("Until they agree, no key is evicted. ")?;
        }
        match row {
            Some(row) if row.shared => write!(f, "CONFIG SET {} VALUE sets it on all", self.name),
            Some(row) if row.is_spread() => {
                write!(f, "Give all the same value, in their files or by CONFIG SET {}", self.name)
            }
            Some(_) => f.write_str("Give all the same value"),
            None => f.write_str("Compare their ACL LIST, and correct requirepass or the users"),
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// This node too. Each has the time at which it last told them.
    members: BTreeMap<NodeId, (Values, Instant)>,
    /// The log has set these, so they are equal whatever a member that lags has told.
    logged: BTreeSet<&'static str>,
    /// The same for users, by name.
    logged_users: BTreeSet<Vec<u8>>,
    founders: Vec<String>,
    differences: Vec<Difference>,
    eviction: EvictionScope,
    has_compared: bool,
    has_unsaved_spread: bool,
}

impl State {
    fn difference(&self, name: &'static str, row: Option<&Directive>) -> Option<Difference> {
        let is_shared = row.is_some_and(|row| row.shared);
        let mut values = Vec::new();
        for (id, (told, at)) in &self.members {
            let is_told = name != SENTINEL || told.contains_key(name);
            if is_told && (is_shared || at.elapsed() < SILENCE_MAX) {
                let value = told.get(name).map(Vec::as_slice);
                let plain = || value.unwrap_or_default().to_vec();
                values.push((*id, row.map_or_else(plain, |row| row.comparable(value))));
            }
        }
        let texts: Vec<&[u8]> = values.iter().map(|(_, value)| &value[..]).collect();
        if self.logged.contains(name) || texts.iter().all(|text| *text == texts[0]) {
            return None;
        }
        let known = self.differences.iter().find(|known| known.name == name);
        let since = known.map_or_else(Instant::now, |known| known.since);
        Some(Difference { name, safest: safest(name, &texts), values, since })
    }

    /// Every ACL command changes the digest of the users, so that of a member which has just stopped says nothing.
    fn has_lasted(&self, difference: &Difference) -> bool {
        let has_told_again = |(id, _): &(NodeId, Vec<u8>)| {
            self.members.get(id).is_some_and(|(_, at)| *at > difference.since + REPORT_AFTER / 2)
        };
        difference.since.elapsed() >= REPORT_AFTER
            && (difference.name != USERS || difference.values.iter().all(has_told_again))
    }

    /// The policy of a member without a limit says nothing.
    fn scope_of_policies(&self) -> EvictionScope {
        let members = self.members.values();
        let limited = members
            .filter(|(told, at)| told.contains_key("maxmemory") && at.elapsed() < SILENCE_MAX);
        let scopes = limited.map(|(told, _)| match told.get(POLICY).or(told.get(KEYS_POLICY)) {
            Some(policy) if policy.starts_with(b"allkeys") => EvictionScope::All,
            Some(policy) if policy.starts_with(b"volatile") => EvictionScope::Volatile,
            _ => EvictionScope::Nothing,
        });
        scopes.min().unwrap_or_default()
    }

    /// Finds the differences, and puts the safest values in force.
    fn compare(&mut self, config: &Config) {
        let compared = rows().iter().filter(|row| row.must_agree() || row.name == SENTINEL);
        let mut found: Vec<_> =
            compared.filter_map(|row| self.difference(row.name, Some(row))).collect();
        found.extend(self.difference(USERS, None));
        self.eviction = match found.iter().any(Difference::stops_eviction) {
            true => EvictionScope::Nothing,
            false => self.scope_of_policies(),
        };
        let overruled = self.differences.iter().chain(&found).filter(|one| one.safest.is_some());
        for name in BTreeSet::from_iter(overruled.map(|difference| difference.name)) {
            let current = found.iter().find(|difference| difference.name == name);
            config.overrule(name, current.and_then(|difference| difference.safest.as_deref()));
        }
        self.differences = found;
    }
}

/// What this node knows of the settings of its cluster.
#[derive(Debug)]
pub struct Agreement {
    /// The shared directives that this node's own configuration has changed.
    configured: BTreeMap<&'static str, Vec<u8>>,
    state: Mutex<State>,
}

impl Agreement {
    /// For a node that has applied no entry yet.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let configured = config.changed(|row| row.shared).into_iter().collect();
        Self { configured, state: Mutex::default() }
    }

    /// The value of a shared directive in this node's own configuration; `None` for the default.
    pub fn configured(&self, name: &str) -> Option<&[u8]> {
        self.configured.get(name).map(Vec::as_slice)
    }

    /// Whether the cluster's log has set this directive.
    pub fn is_logged(&self, name: &str) -> bool {
        self.state.lock().logged.contains(name)
    }

    /// Notes that the cluster's log has set a directive, which settles any difference in it.
    pub fn note_logged(&self, config: &Config, name: &[u8]) {
        let mut state = self.state.lock();
        if directive(name).is_some_and(|row| state.logged.insert(row.name)) {
            state.compare(config);
        }
    }

    /// Whether the cluster's log has set or removed this user, so that no member's files count for it.
    pub fn is_user_logged(&self, name: &[u8]) -> bool {
        self.state.lock().logged_users.contains(name)
    }

    /// Notes that the cluster's log has set or removed a user.
    pub fn note_user_logged(&self, name: &[u8]) {
        self.state.lock().logged_users.insert(name.to_vec());
    }

    /// The names of all such users.
    pub fn logged_users(&self) -> BTreeSet<Vec<u8>> {
        self.state.lock().logged_users.clone()
    }

    /// The `run_id` of each node with which this process has founded its cluster, if it has.
    pub fn founders(&self) -> Vec<String> {
        self.state.lock().founders.clone()
    }

    /// Notes with which nodes this one is about to found a cluster.
    pub fn note_founders(&self, run_ids: Vec<String>) {
        self.state.lock().founders = run_ids;
    }

    /// Notes the values of a member, which may be this node.
    pub fn note(&self, config: &Config, member: NodeId, values: Values) {
        let mut state = self.state.lock();
        let before = state.members.insert(member, (values.clone(), Instant::now()));
        if before.is_none_or(|(before, _)| before != values) {
            state.compare(config);
        }
    }

    /// Forgets the nodes that no longer count. Must be called periodically.
    pub fn retain(&self, config: &Config, counts: impl Fn(NodeId) -> bool) {
        let mut state = self.state.lock();
        state.members.retain(|id, _| counts(*id));
        state.compare(config);
    }

    /// Notes that a CONFIG SET for all members has reached this node outside the log.
    pub fn note_spread(&self) {
        self.state.lock().has_unsaved_spread = true;
    }

    /// Notes that this node's file has the values in force.
    pub fn note_saved(&self) {
        self.state.lock().has_unsaved_spread = false;
    }

    /// Whether a restart would undo a CONFIG SET for all members.
    pub fn has_unsaved_spread(&self) -> bool {
        self.state.lock().has_unsaved_spread
    }

    /// Notes that a majority of the members has answered.
    pub fn note_compared(&self) {
        self.state.lock().has_compared = true;
    }

    /// Whether a majority has answered since the start. Until then a member deletes nothing by its settings.
    pub fn has_compared(&self) -> bool {
        self.state.lock().has_compared
    }

    /// What all members allow to be evicted, besides the patterns of `evictable-keys`.
    pub fn eviction_scope(&self) -> EvictionScope {
        self.state.lock().eviction
    }

    /// Whether a member evicts only by `evictable-keys-policy`, and so keeps all keys if there are no patterns.
    pub fn eviction_needs_patterns(&self) -> bool {
        self.state.lock().members.values().any(|(told, at)| {
            told.contains_key(KEYS_POLICY)
                && !told.contains_key(POLICY)
                && at.elapsed() < SILENCE_MAX
        })
    }

    /// The differences that have lasted.
    pub fn differences(&self) -> Vec<Difference> {
        let state = self.state.lock();
        let mut all = state.differences.clone();
        all.retain(|difference| state.has_lasted(difference));
        all
    }
}
