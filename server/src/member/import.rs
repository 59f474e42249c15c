//! Sends the keys that a founder has left in its RDB file to their groups. After a restart it sends them all again.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fs, io};

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::{Access, Cluster, CommandResult, Position};
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::dump::payload;
use holdfast_engine::record::is_pinned;
use holdfast_engine::time::DbIndex;
use holdfast_raft::runtime::notices;
use holdfast_store::rdb::Pick;
use tokio::runtime::Handle;

use super::disagreement;
use crate::node::Node;
use crate::node::import::{DONE, LOADING, SETTING};
use crate::persistence::import::{MARK, VALUE_LEN_MAX, forget, read, value_len};
use crate::settings::shared;

const FOUNDER_ID: u64 = 1;
/// A batch ends at this many bytes or keys.
const BATCH_LEN: usize = 1 << 20;
const BATCH_KEYS: usize = 8192;
/// Longer than a round of the autopilot.
const LOOK_EVERY: Duration = Duration::from_millis(300);
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Begins to send, if this start or one before it has left keys in the file.
pub(crate) fn start(node: &Arc<Node>) {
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
        self.runtime.block_on(disagreement::catch_up(&self.cluster));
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
