//! Founds a cluster from an RDB file that no single node need be able to hold.
//!
//! The founder loads only what RESTORE cannot carry. Once the autopilot has spread the groups, it reads the file
//! again and sends each other key to its group. After a restart it sends all keys again.
//!
//! Invariant: clients get `LOADING` from the founding until the last key is committed.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Access, Cluster, CommandResult, Position};
use holdfast_config::settings::Origin;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::dump::payload;
use holdfast_engine::engine::Engine;
use holdfast_engine::record::{Record, Value, feed_of, is_pinned};
use holdfast_engine::time::DbIndex;
use holdfast_raft::ENTRY_LEN_MAX;
use holdfast_raft::runtime::notices;
use holdfast_store::files;
use holdfast_store::rdb::{self, Expired, Loaded, Pick, ReadOptions};
use tokio::runtime::Handle;

use super::{agreement, shared_settings};
use crate::node::import::{DONE, LOADING, SETTING};
use crate::node::{Node, tokens};
use crate::route::cluster::shared;

/// Exists while the RDB file beside it has keys that the cluster lacks.
const MARK: &str = "restored.pending";
const FOUNDER_ID: u64 = 1;
/// A value that takes more memory might not fit an entry, so the founder loads it.
const VALUE_LEN_MAX: usize = ENTRY_LEN_MAX / 8;
/// A batch ends at this many bytes or keys.
const BATCH_LEN: usize = 1 << 20;
const BATCH_KEYS: usize = 8192;
/// Longer than a round of the autopilot.
const LOOK_EVERY: Duration = Duration::from_millis(300);
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Whether this node would found, from its RDB file, a cluster in which no node holds all groups.
pub(super) fn is_needed(node: &Node) -> bool {
    let settings = &node.settings;
    settings.raft_groups() > 1
        && settings.raft_expect() > settings.raft_replicas() as usize
        && !settings.appendonly()
}

/// Reads the RDB file, and loads the picked keys into `engine`.
fn read(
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

fn value_len(record: &Record) -> usize {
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
    shared_settings::set(node, &[SETTING.as_bytes(), LOADING], Origin::Local)
        .map_err(io::Error::other)?;
    node.import.note(LOADING);
    tracing::info!("{} keys of the RDB file wait until the groups are spread", loaded.skipped);
    Ok(())
}

/// Removes the mark of an import that is over, or that never began.
pub(super) fn forget(node: &Node) {
    super::profile::forget(node, MARK);
}

/// Sends the keys that [`load_core`] has left in the file, in this run or an earlier one.
pub(super) fn start(node: &Arc<Node>) {
    let is_marked = fs::exists(node.settings.dir().join(MARK)).unwrap_or(false);
    let Some(cluster) = node.groups.get().filter(|_| is_marked) else { return };
    let importer = Importer {
        node: Arc::clone(node),
        cluster: Arc::clone(cluster),
        runtime: Handle::current(),
    };
    std::thread::spawn(move || importer.run());
}

/// One key on its way.
struct Dumped {
    db: DbIndex,
    key: Vec<u8>,
    expires_at: String,
    payload: Vec<u8>,
}

struct Importer {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    runtime: Handle,
}

impl Importer {
    fn run(&self) {
        let home = self.cluster.home();
        self.runtime.block_on(agreement::catch_up(&self.cluster));
        let is_done =
            self.node.agreement.is_logged(SETTING) && *self.node.settings.restore_state() == *DONE;
        if !is_done && home.running().is_some_and(|running| running.id == FOUNDER_ID) {
            // A crash may have come between the founding and its settings.
            self.propose_state(LOADING);
            self.wait_until_spread();
            while let Err(error) = self.send_file() {
                notices::warn(format!("the restore waits for its file: {error}"));
                sleep(TELL_EVERY);
            }
            self.propose_state(DONE);
            tracing::info!("the restore is complete");
        }
        forget(&self.node);
    }

    fn propose_state(&self, state: &[u8]) {
        loop {
            let mut items = Items::default();
            items.settings(&[SETTING.as_bytes(), state]);
            if self.runtime.block_on(shared::propose(self.cluster.home(), items)).is_ok() {
                return;
            }
            sleep(LOOK_EVERY);
        }
    }

    fn wait_until_spread(&self) {
        let is_spread = || {
            sleep(LOOK_EVERY);
            let operations = &self.cluster.home().operations;
            self.cluster.groups.nodes().len() >= self.node.settings.raft_expect()
                && operations.is_formed()
                && operations.report().waits_for.is_empty()
        };
        tracing::info!("the restore waits for the autopilot: see RAFT.AUTOPILOT STATUS");
        // Twice, because the report is also empty for a moment between two steps.
        while !(0..2).all(|_| is_spread()) {}
    }

    fn send_file(&self) -> io::Result<()> {
        let mut batch = Vec::new();
        let mut len = 0;
        let mut count = 0_u64;
        let mut told = Instant::now();
        let staged = self.node.replica.engine.stage();
        let offset = staged.keyspace().date_offset();
        read(&self.node, &staged, &mut |db, record| {
            // With a margin, because a value need not take the same memory each time it is read.
            if is_pinned(record) || value_len(record) > 2 * VALUE_LEN_MAX {
                return Pick::Skip;
            }
            let payload = payload::dump(record, offset);
            let expires_at = record.expires_at().map_or(0, |at| offset.date(at).0).to_string();
            len += record.key().len() + payload.len();
            count += 1;
            batch.push(Dumped { db, key: record.key().to_vec(), expires_at, payload });
            if len >= BATCH_LEN || batch.len() >= BATCH_KEYS {
                self.send(std::mem::take(&mut batch));
                len = 0;
                if told.elapsed() > TELL_EVERY {
                    told = Instant::now();
                    tracing::info!("the restore has sent {count} keys");
                }
            }
            Pick::Skip
        })?;
        self.send(batch);
        Ok(())
    }

    /// Returns once all these keys exist.
    fn send(&self, mut batch: Vec<Dumped>) {
        // Neighbours of one group share a commit.
        batch.sort_by_cached_key(|dumped| self.cluster.groups.slot_of(&dumped.key));
        while !batch.is_empty() {
            let mut items = Items::default();
            for Dumped { db, key, expires_at, payload } in &batch {
                let args: [&[u8]; 5] = [b"RESTORE", key, expires_at.as_bytes(), payload, b"ABSTTL"];
                items.command(*db, Touch::No, &args);
            }
            let position = &mut Position::default();
            let sent = async { self.cluster.router.run(position, Access::Write, &items).await };
            let mut results = self.runtime.block_on(sent).into_iter();
            let mut failure = None;
            batch.retain(|_| {
                let error = match results.next().map(CommandResult::into_reply) {
                    Some(Ok(Reply::Ok)) => return false,
                    Some(Err(error)) => error,
                    _ => return true,
                };
                // The founder has loaded the key, or an earlier try has arrived.
                let exists = error.text().starts_with("BUSYKEY");
                if !exists {
                    failure = Some(error);
                }
                !exists
            });
            if let Some(error) = failure {
                notices::warn(format!("the restore waits, and goes on by itself: {error}"));
                sleep(LOOK_EVERY);
            }
        }
    }
}
