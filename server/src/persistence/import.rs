//! Founds a cluster from an RDB file that no single node need be able to hold.
//!
//! The founder loads only what RESTORE cannot carry. Once the autopilot has spread the groups, it reads the file
//! again and sends each other key to its group (`member::import`).
//!
//! Invariant: clients get `LOADING` from the founding until the last key is committed.

use std::fs::File;
use std::io;

use holdfast_config::settings::Origin;
use holdfast_engine::engine::Engine;
use holdfast_engine::record::{Record, Value, feed_of, is_pinned};
use holdfast_engine::time::DbIndex;
use holdfast_raft::ENTRY_LEN_MAX;
use holdfast_store::files;
use holdfast_store::rdb::{self, Expired, Loaded, Pick, ReadOptions};

use crate::node::import::{LOADING, SETTING};
use crate::node::{Node, tokens};
use crate::settings::early;

/// Exists while the RDB file beside it has keys that the cluster lacks.
pub(crate) const MARK: &str = "restored.pending";
/// A value that takes more memory might not fit an entry, so the founder loads it.
pub(crate) const VALUE_LEN_MAX: usize = ENTRY_LEN_MAX / 8;

/// Whether this node would found, from its RDB file, a cluster in which no node holds all groups.
pub(super) fn is_needed(node: &Node) -> bool {
    let settings = &node.settings;
    settings.raft_groups() > 1
        && settings.raft_expect() > settings.raft_replicas() as usize
        && !settings.appendonly()
}

/// Reads the RDB file, and loads the picked keys into `engine`.
pub(crate) fn read(
    node: &Node,
    engine: &Engine,
    pick: &mut dyn FnMut(DbIndex, &Record) -> Pick,
) -> io::Result<Loaded> {
    let path = node.persist.rdb_path();
    let now = node.wall_time();
    let skips_modules = node.settings.rdb_skip_modules();
    let options = ReadOptions { skips_modules, ..ReadOptions::new(now, Expired::Dropped) };
    let loaded = File::open(&path).and_then(|file| {
        rdb::read_picked(engine.keyspace(), file, options, pick).map_err(io::Error::other)
    });
    let joined = loaded.and_then(|loaded| loaded.join_leases(engine, now).map(|()| loaded));
    joined.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

pub(crate) fn value_len(record: &Record) -> usize {
    if let Value::Object(object) = record.value() { object.memory_len() } else { 0 }
}

/// Loads libraries, locks, leases and unconfirmed jobs with their keys, and change feeds with the keys that they watch.
pub(super) fn load_core(node: &Node) -> io::Result<()> {
    let engine = &node.replica.engine;
    let survey = engine.stage();
    let mut watched = Vec::new();
    read(node, &survey, &mut |db, record| {
        watched.extend(feed_of(record).map(|(_, rule)| (db, rule.prefix.clone())));
        Pick::Skip
    })?;
    let mut needed = survey.keyspace().locks().leased_keys();
    let unconfirmed = survey.keyspace().unconfirmed();
    let jobs = unconfirmed.ids().into_iter().filter_map(|id| unconfirmed.get(id));
    needed.extend(jobs.map(|jobs| (jobs.db, jobs.popped.key().into())));
    let mut loaded = read(node, engine, &mut |db, record| {
        let key = record.key();
        let is_core = is_pinned(record)
            || value_len(record) > VALUE_LEN_MAX
            || needed.contains(&(db, key.into()))
            || watched.iter().any(|(place, prefix)| *place == db && key.starts_with(prefix));
        if is_core { Pick::Load } else { Pick::Skip }
    })?;
    loaded.return_jobs(engine, node.wall_time());
    for what in &loaded.lost {
        tracing::warn!("the RDB file is loaded without {what}");
    }
    if loaded.skipped == 0 {
        return Ok(());
    }
    // Its peers must see that this node brings data, even if it has loaded no key.
    engine.keyspace().locks().raise_token(tokens::beginning(node).unwrap_or(1));
    files::replace(&node.settings.dir().join(MARK), |_| Ok(()))?;
    early::set(node, &[SETTING.as_bytes(), LOADING], Origin::Local).map_err(io::Error::other)?;
    node.import.note(LOADING);
    tracing::info!("{} keys of the RDB file wait until the groups are spread", loaded.skipped);
    Ok(())
}

/// Removes the mark of an import that is over, or that never began.
pub(crate) fn forget(node: &Node) {
    crate::settings::profile::forget(node, MARK);
}
