//! What each version of the protocol between members has changed about applying an entry.
//!
//! A log keeps its entries for ever, and each must replay as it did when it was written. Code that behaves
//! differently for old entries asks this table by name, and never compares a version itself.

/// The first version. An entry holds proposals, and every member runs them.
pub const FIRST: u8 = 1;
/// The leader runs commands, and an entry holds records of what they have changed.
const RECORDS: u8 = 2;
/// Change feeds exist, and must get every expiry.
pub const FEEDS: u8 = 3;
// Versions 4 and 5 have added records for popped jobs and an action for dates, and changed no rule.
/// Commands and scripts follow Redis 8.12 and Valkey 9.2.
pub const REDIS_8_12: u8 = 6;

/// Defines [`Rules`] from rows of `name: the first version in which it holds`.
macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident: $since:ident,)*) => {
        /// The rules by which the entries of one version are applied.
        #[derive(Debug, Clone, Copy)]
        pub struct Rules {
            $($(#[$doc])* pub $name: bool,)*
        }

        impl Rules {
            /// The rules of an entry with this version.
            #[inline]
            #[must_use]
            pub const fn of(protocol: u8) -> Self {
                Self { $($name: protocol >= $since,)* }
            }
        }
    };
}

rules! {
    /// Followers apply the leader's records. Before, they ran each command themselves, and could come to differ.
    leader_runs_commands: RECORDS,

    /// SET with an expiry in the past deletes the key, instead of storing an expired one.
    past_expiry_deletes: RECORDS,
    /// HSETEX takes NX and XX.
    hsetex_has_key_conditions: RECORDS,
    /// INCREX reports the increment that is left after the sum was rounded.
    increx_reports_rounded_increment: RECORDS,
    /// Lists of locks leave out the keys that the caller may not read.
    lock_lists_follow_acl: RECORDS,

    /// IDMPAUTO computes the same ids as Redis.
    idmpauto_has_redis_ids: RECORDS,
    /// XIDMPRECORD of a message that the stream knows does not count as a duplicate.
    xidmprecord_is_idempotent: RECORDS,
    /// HSWEEP forgets a stream's old producers.
    sweep_forgets_producers: RECORDS,
    /// XSETID forgets the trimmed entries after the id to which it goes back.
    xsetid_forgets_trimmed: RECORDS,
    /// The dead letters of a consumer group may go to any slot.
    dead_letters_cross_slots: RECORDS,

    /// Scripts have the global `server`.
    scripts_have_server: RECORDS,
    /// A script cannot write after OBJECT IDLETIME or FREQ.
    access_times_bar_writes: RECORDS,
    /// A REPLICAOF source's SET, and its transactions on streams, run at an adjusted time.
    adjusts_source_time: RECORDS,

    /// SUNIONSTORE, SINTERSTORE and SDIFFSTORE give the members of their result expiries.
    stored_sets_keep_expiries: REDIS_8_12,
    /// SMOVE sweeps its destination before it takes the member, and reports every expiry that it brings.
    smove_follows_redis: REDIS_8_12,
    /// MOVE takes REPLACE, INCREX takes NX and XX, and SISMEMBER and the ZRANGE family take XX.
    has_options_of_valkey_9_2: REDIS_8_12,

    /// With several groups, a command may reach keys and leases of another group that it has not named.
    commands_reach_other_groups: RECORDS,
    /// With several groups, the settings that decide what entries do can change.
    groups_share_settings: RECORDS,
    /// Group 0 can split while it has learners.
    splits_beside_learners: RECORDS,
    /// A group remembers the groups that were split off it.
    splits_note_children: RECORDS,

    /// Only records remove expired keys. Before, each member removed them by itself.
    expiries_are_recorded: FEEDS,
    /// HSWEEP removes the expired holders of a lock.
    sweep_purges_locks: FEEDS,
    /// A script that only one node runs may have `os.clock`.
    scripts_may_have_clock: FEEDS,

    /// Each script of a transaction draws other random numbers. Before, all began with the same seed.
    scripts_have_own_seeds: REDIS_8_12,
    /// `redis.REDIS_VERSION` is 7.4 instead of 7.2, and `os.clock` needs no `compat-version 8`.
    scripts_see_redis_7_4: REDIS_8_12,
    /// `math.randomseed` begins the same sequence as in Redis.
    randomseed_follows_redis: REDIS_8_12,
    /// The metatable with which `cjson` marks an array is one that scripts can read, copy and write themselves.
    cjson_marks_arrays_by_field: REDIS_8_12,
    /// A lease keeps a lock until the last of its holds has left it. Before, the first took the lock along.
    leases_keep_shared_locks: REDIS_8_12,
}
