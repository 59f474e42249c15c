//! Tests of a held state machine, without ending a process: it continues when the log says so, and
//! ends with the same data as one that never saw the entry.

use holdfast_raft::peers::versions::OURS;
use holdfast_raft::sim::TempDir;
use holdfast_raft::types::{Batch, LeaderId, LogId};
use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt;

use super::*;
use crate::entry::batch::{Header, Items, encode};
use crate::entry::config::TypeConfig;
use crate::machine::StateMachine;
use crate::state::applied::Applied;
use crate::state::snapshot::Store;
use crate::tests::bare;
use holdfast_engine::context::Touch;
use holdfast_engine::time::{ClockMillis, DbIndex};

fn entry(index: u64, fill: impl FnOnce(&mut Items)) -> Entry {
    entry_of(OURS.newest, index, fill)
}

/// An entry of some version of the protocol.
fn entry_of(protocol: u8, index: u64, fill: impl FnOnce(&mut Items)) -> Entry {
    let mut items = Items::default();
    fill(&mut items);
    let stamp = ClockMillis(1_000);
    let header = Header { protocol, stamp, lag_ms: None, seed: index, instruction_limit: 0 };
    let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
    let batch = Batch(encode(header, [&items].into_iter()));
    Entry { log_id, payload: EntryPayload::Normal(batch) }
}

fn push(index: u64) -> Entry {
    let value = index.to_string();
    entry(index, |items| {
        items.command(DbIndex(0), Touch::Counts, &[b"rpush", b"l", value.as_bytes()]);
    })
}

/// A node whose log holds `entries`.
struct Place {
    dir: TempDir,
    log: LogStore,
}

impl Place {
    async fn new(entries: &[Entry]) -> Self {
        let dir = TempDir::new();
        let mut log = LogStore::open(&dir.path().join("log")).expect("a log");
        let appended = RaftLogStorageExt::<TypeConfig>::blocking_append(&mut log, entries.to_vec());
        appended.await.expect("appending");
        Self { dir, log }
    }

    fn start(&self) -> StateMachine {
        let guard = Guard::open(self.dir.path(), self.log.clone()).expect("a guard");
        let snapshots = Store::open(&self.dir.path().join("snapshots")).expect("snapshots");
        StateMachine::new(bare(), Arc::new(Applied::default()), snapshots).guarded(guard)
    }

    /// Leaves the file `applying` as after a crash while this entry was being applied.
    fn die_at(&self, index: u64) {
        let (mut marks, _) = Marks::open(&self.dir.path().join("applying")).expect("marks");
        marks.begin(index);
        marks.begin_item(index, 1);
    }
}

fn held_at(machine: &StateMachine) -> Option<u64> {
    machine.guard.as_ref().and_then(|guard| guard.hold.get()).map(|held| held.index)
}

fn digest(machine: &StateMachine) -> u64 {
    machine.node.engine().keyspace().content_digest(ClockMillis(1_000))
}

/// Applies entries. Returns for each whether it was applied.
fn apply(machine: &mut StateMachine, entries: &[Entry]) -> Vec<bool> {
    let take = |entry: &Entry| machine.take(entry.clone(), true).expect("applying").is_some();
    entries.iter().map(take).collect()
}

#[tokio::test]
async fn a_skipped_entry_is_skipped_on_every_member() {
    let mut log: Vec<Entry> = (0..6).map(push).collect();
    let place = Place::new(&log).await;
    place.die_at(3);
    assert_eq!(held_at(&place.start()), None, "once is no proof");
    place.die_at(3);
    let mut machine = place.start();
    let held = machine.guard.as_ref().and_then(|guard| guard.hold.get()).expect("held");
    assert_eq!((held.index, held.command.as_str()), (3, "rpush l"));
    assert_eq!(apply(&mut machine, &log), [true, true, true, false, false, false]);
    assert_eq!(machine.applied.next_index(), 3);
    // The log skips the entry, after others that came meanwhile.
    log.push(entry(6, |items| items.skip(3)));
    log.push(push(7));
    assert_eq!(apply(&mut machine, &log[6..]), [true, true]);
    assert_eq!((held_at(&machine), machine.applied.next_index()), (None, 8));
    let data = digest(&machine);

    // At the next start the log contains the entry before the one that skips it.
    let mut again = place.start();
    apply(&mut again, &log);
    assert_eq!((held_at(&again), digest(&again)), (None, data));

    // A member that has applied the entry notices it, and has the right data after a restart.
    let other = Place::new(&log).await;
    let mut strayed = other.start();
    apply(&mut strayed, &log);
    assert_ne!(digest(&strayed), data);
    let held = strayed.guard.as_ref().and_then(|guard| guard.hold.get()).expect("held");
    assert_eq!((held.index, held.why), (3, Why::Diverged));
    let mut restarted = other.start();
    apply(&mut restarted, &log);
    assert_eq!((held_at(&restarted), digest(&restarted)), (None, data));
}

#[tokio::test]
async fn an_entry_that_is_tried_again_is_applied_with_all_behind_it() {
    let log: Vec<Entry> = (0..6).map(push).collect();
    let place = Place::new(&log).await;
    place.die_at(3);
    place.die_at(3);
    let mut machine = place.start();
    apply(&mut machine, &log);
    assert!(machine.try_again(4).is_err(), "it is held at another one");
    assert_eq!(machine.try_again(3), Ok(()));
    assert_eq!((held_at(&machine), machine.applied.next_index()), (None, 6));
    let mut plain = StateMachine::new(
        bare(),
        Arc::new(Applied::default()),
        Store::open(&place.dir.path().join("others")).expect("snapshots"),
    );
    apply(&mut plain, &log);
    assert_eq!(digest(&machine), digest(&plain));
    assert_eq!(held_at(&place.start()), None, "it went well");
}

/// Nothing of it is skipped: after the upgrade the node applies the entry and all behind it.
#[tokio::test]
async fn an_entry_of_a_newer_release_waits_until_that_is_installed() {
    let newer = OURS.newest + 1;
    let mut log: Vec<Entry> = (0..3).map(push).collect();
    log.push(entry_of(newer, 3, |items| {
        items.command(DbIndex(0), Touch::Counts, &[b"rpush", b"l", b"3"]);
    }));
    log.push(push(4));
    log.push(entry(5, |items| items.skip(3)));
    let place = Place::new(&log).await;
    let mut machine = place.start();
    assert_eq!(apply(&mut machine, &log), [true, true, true, false, false, false]);
    let held = machine.guard.as_ref().and_then(|guard| guard.hold.get()).expect("held");
    assert_eq!((held.index, held.why), (3, Why::TooNew(newer)));
    let text = held.to_string();
    assert!(text.contains(&format!("which has version {newer} of the protocol")), "{text}");
    assert!(text.contains("Install the release of the other members"), "{text}");
    assert!(machine.try_again(3).is_err(), "this release can never apply it");
    let mut upgraded = place.start().speaking(newer);
    assert_eq!(apply(&mut upgraded, &log[..5]), [true; 5]);
    assert_eq!((held_at(&upgraded), upgraded.applied.next_index()), (None, 5));
}
