//! What INFO, the metrics and the console say about `redeliver-keys`.

use std::fmt::Write;

use holdfast_cluster::RedeliveryState;

use crate::acl::User;
use crate::node::Node;
use crate::observe::Counter;

/// The figures of one node.
pub struct JobStats {
    /// `off`, `on`, or why the setting cannot act.
    pub redelivery: &'static str,
    /// Whether the operator has named patterns, and they cannot act.
    pub is_inactive: bool,
    /// The pops of this node's clients whose jobs the cluster has kept.
    pub covered_pops: u64,
    /// The blocking pops of this node's clients that have taken something else.
    pub uncovered_blocking_pops: u64,
    /// The jobs that the whole cluster keeps now.
    pub unconfirmed: u64,
    /// The jobs that the whole cluster has put back.
    pub returned: u64,
}

impl JobStats {
    /// Reads them.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let is_set = node.settings.redeliver_keys().has_named();
        let member = node.mode().member();
        let state = member.map(|raft| raft.leader.redelivery().state());
        let jobs = node.replica.engine.keyspace().unconfirmed();
        Self {
            redelivery: match state {
                Some(state) => state.name(),
                None if is_set => "inactive-no-cluster",
                None => RedeliveryState::Off.name(),
            },
            is_inactive: is_set && state != Some(RedeliveryState::On),
            covered_pops: node.observe.stats.get(Counter::CoveredPops),
            uncovered_blocking_pops: node.observe.stats.get(Counter::UncoveredBlockingPops),
            unconfirmed: jobs.count(),
            returned: jobs.returned(),
        }
    }
}

/// Writes their lines of INFO. A key is named only to a `reader` who may read it.
pub(super) fn info(node: &Node, reader: Option<&User>, out: &mut String) {
    let stats = JobStats::of(node);
    lines!(out,
        "redelivery": stats.redelivery,
        "unconfirmed_jobs": stats.unconfirmed,
        "returned_jobs": stats.returned,
        "covered_pops": stats.covered_pops,
        "uncovered_blocking_pops": stats.uncovered_blocking_pops,
    );
    if let Some((db, key)) = node.observe.uncovered_key.get()
        && reader.is_some_and(|user| user.may_read_key(db, &key))
    {
        lines!(out, "last_uncovered_key": as_text(&key));
    }
}

/// Also escapes the characters at which libraries split a value of INFO into fields.
fn as_text(key: &[u8]) -> String {
    key.escape_ascii().to_string().replace(',', r"\x2c").replace('=', r"\x3d")
}
