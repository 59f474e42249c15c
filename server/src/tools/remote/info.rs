//! What INFO tells about a server. A field that is missing never counts as a match.

use std::collections::BTreeMap;

use super::endpoint::parse_address;
use crate::node::source::Address;

pub(crate) struct Info(BTreeMap<String, String>);

impl Info {
    pub(crate) fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.get(name) == Some("1")
    }

    /// A field with an id, unless it is all zeros, which stands for none.
    pub(crate) fn id(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|id| id.bytes().any(|digit| digit != b'0'))
    }

    /// The number and one part of each line like `db0:keys=1,expires=0`.
    fn numbered(&self, prefix: &str, part: &str) -> Vec<(u64, &str)> {
        let found = self.0.iter().filter_map(|(name, line)| {
            let value = line.split(',').find_map(|it| it.strip_prefix(part)?.strip_prefix('='));
            name.strip_prefix(prefix)?.parse().ok().zip(value)
        });
        found.collect()
    }

    pub(crate) fn is_holdfast(&self) -> bool {
        self.get("holdfast_version").is_some()
    }

    pub(crate) fn keys(&self) -> u64 {
        self.sum_of_databases("keys")
    }

    pub(crate) fn keys_with_ttl(&self) -> u64 {
        self.sum_of_databases("expires")
    }

    fn sum_of_databases(&self, part: &str) -> u64 {
        self.numbered("db", part).iter().filter_map(|(_, count)| count.parse::<u64>().ok()).sum()
    }

    /// The databases that have keys.
    pub(crate) fn databases(&self) -> Vec<u64> {
        self.numbered("db", "keys").iter().map(|(db, _)| *db).collect()
    }

    /// The bytes that it compares with `maxmemory`.
    pub(crate) fn counted_memory(&self) -> u64 {
        let buffers = self.number("mem_not_counted_for_evict").unwrap_or(0);
        self.number("used_memory").unwrap_or(0).saturating_sub(buffers)
    }

    pub(crate) fn memory_limit(&self) -> Option<u64> {
        self.number("maxmemory_enforced").or(self.number("maxmemory")).filter(|bytes| *bytes > 0)
    }

    /// Whether it is above its limit while it frees values in the background.
    pub(crate) fn is_freeing_excess(&self) -> bool {
        self.number("lazyfree_pending_objects").is_some_and(|count| count > 0)
            && self.memory_limit().is_some_and(|limit| self.counted_memory() > limit)
    }

    pub(crate) fn has_several_groups(&self) -> bool {
        self.number("raft_groups").is_some_and(|count| count > 1)
    }

    /// The addresses of its replicas.
    pub(crate) fn replicas(&self) -> Vec<String> {
        let parts = self.numbered("slave", "ip").into_iter().zip(self.numbered("slave", "port"));
        parts.map(|((_, ip), (_, port))| format!("{ip}:{port}")).collect()
    }

    /// The id and the address of each member of its Raft cluster.
    pub(crate) fn members(&self) -> Vec<(u64, &str)> {
        self.numbered("raft_member", "addr")
    }

    /// Whether both are one process, or members of one cluster.
    pub(crate) fn is_same_service(&self, other: &Self) -> bool {
        let name = if self.members().is_empty() { "run_id" } else { "raft_cluster_id" };
        self.get(name).is_some() && self.get(name) == other.get(name)
    }

    /// The server that it replicates. A Raft follower can show its leader in the same fields.
    pub(crate) fn master(&self) -> Option<Address> {
        let host = self.get("master_host")?.to_owned();
        let master = Address { host, port: self.get("master_port")?.parse().ok()? };
        let is_member = |(_, addr): &(u64, &str)| parse_address(addr).as_ref() == Some(&master);
        (master.port != 0 && !self.members().iter().any(is_member)).then_some(master)
    }

    pub(crate) fn has_link(&self) -> bool {
        self.master().is_some() && self.get("master_link_status") == Some("up")
    }

    pub(crate) fn is_sending_snapshot(&self) -> bool {
        self.is_set("holdfast_sync_in_progress")
            || self.numbered("slave", "state").iter().any(|(_, state)| *state != "online")
    }

    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.is_set("master_sync_in_progress")
    }

    /// Whether this Redis was a replica of `source` before its last promotion. A restart of either ends that knowledge.
    pub(crate) fn was_promoted_from(&self, source: &Self) -> bool {
        self.id("master_replid2").is_some_and(|id| source.id("master_replid") == Some(id))
    }

    /// Whether it is a replica with data of `source`, also by way of the master that `source` has replaced.
    pub(crate) fn shares_history(&self, source: &Self) -> bool {
        let own = self.id("master_replid");
        self.master().is_some()
            && own.is_some()
            && [source.get("master_replid"), source.get("master_replid2")].contains(&own)
    }

    /// How many bytes of changes this replica lacks. It is `None` unless the two offsets can be compared.
    pub(crate) fn lag_behind(&self, source: &Self) -> Option<u64> {
        if !self.has_link()
            || self.get("master_replid")? != source.get("master_replid")?
            || source.is_set("holdfast_sync_in_progress")
        {
            return None;
        }
        source.number("master_repl_offset")?.checked_sub(self.number("slave_repl_offset")?)
    }
}
