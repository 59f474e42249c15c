//! What a keyspace does differently while other Raft groups own some of the slots.
//!
//! Code that turns a feature off or chooses a variant asks this table by name, at the moment that matters: a split or a
//! merge changes the answers. After the last merge, the rules of one group hold again.

/// The rule holds for a keyspace with all slots, so also on a single server.
const ONE: bool = false;
/// The rule holds for a keyspace that lacks some slots.
const SEVERAL: bool = true;

/// Defines [`GroupRules`] from rows of `name: with how many groups it holds`.
macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident: $groups:ident,)*) => {
        /// The rules that depend on whether there are several groups.
        #[derive(Debug, Clone, Copy)]
        pub struct GroupRules {
            $($(#[$doc])* pub $name: bool,)*
        }

        impl GroupRules {
            #[inline]
            pub(crate) const fn of(is_partial: bool) -> Self {
                Self { $($name: is_partial == $groups,)* }
            }
        }
    };
}

rules! {
    /// A watched key that is absent gets its own deletion mark, which would miss a move to another group and back.
    marks_absent_keys: ONE,
    /// Reads may use leases and shared rounds of heartbeats, because promises and votes are asked only for group 0.
    has_fast_reads: ONE,
    /// A batch stops at long replies, because its pipeline, which several groups bypass, sends the rest later.
    limits_replies_len: ONE,
    /// A feed and its keys, or a stream and its dead letters, need the same slot, because one record changes both.
    needs_colocation: SEVERAL,
    /// A loaded snapshot keeps the scripts of EVAL, because only this node knows what its clients have sent.
    keeps_own_scripts: SEVERAL,

    /// Waiters run after the batch, each in its turn, because their commands may need other groups.
    waiters_take_turns: SEVERAL,
    /// `redeliver-keys` acts and returned jobs follow their key's expiry, because no job can move to another group.
    redelivers_jobs: ONE,
    /// Members keep receipts of pops, because they tell one another their progress only in group 0.
    keeps_receipts: ONE,

    /// A leader asks the server whether writes are refused, because only the keyspace of group 0 is told.
    asks_for_refusal: SEVERAL,
    /// The setting tells whether REPLICAOF has a source, whereas a split group must go by its own log.
    has_source_by_setting: ONE,
    /// The node evicts from all its groups, which share its memory, and a leader helps only if that does not keep up.
    shares_memory: SEVERAL,
    /// Members compare their `maxmemory` and the leader enforces the lowest, because each holds all keys.
    members_share_maxmemory: ONE,
    /// A save goes through the logs of all groups and needs their majorities, because no replica has all keys.
    saves_through_logs: SEVERAL,
    /// A leader's libraries may be ahead of its log, whereas several groups change them only at the commit.
    libraries_run_ahead: ONE,

    /// Part of an outage may go uncounted, whereas several groups come to the same time only by the wall clocks.
    sets_clock_back: ONE,
    /// Group 0's majority decides whether the node is cut off or only stalled, because no other group could serve.
    home_decides_outages: ONE,
    /// Each forwarded batch has a task that stays on its group's worker, so that the groups run side by side.
    batches_have_tasks: SEVERAL,
    /// A trunk is served urgently, because it carries only pulses and votes.
    has_urgent_trunks: ONE,
}
