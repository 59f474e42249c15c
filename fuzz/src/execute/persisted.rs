//! Checks the journal and replicas. At some moment the first engine's state is written to a file,
//! and later changes are recorded. Loading the file and replaying the records must give the same
//! state. A replica that starts from such a file must stay equal to the other engine.

use std::sync::Mutex;

use holdfast_engine::context::Context;
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::host::Alone;
use holdfast_engine::script::Sha;
use holdfast_engine::time::ClockMillis;
use holdfast_store::journal::Player;
use holdfast_store::rdb::{self, Expired, ReadOptions};

use super::Side;

/// The changes recorded since the file was written.
#[derive(Default)]
pub(super) struct Records(Mutex<Vec<Vec<u8>>>);

impl Records {
    /// Stores a record of the engine.
    pub(super) fn push(&self, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let mut record = Vec::new();
        write(&mut record);
        self.0.lock().expect("no thread has panicked").push(record);
    }
}

/// Writes the state of a side to a file. `at_cut` runs at the moment that the file captures.
fn written(side: &Side, detail: Detail, at_cut: impl FnOnce()) -> Vec<u8> {
    let keyspace = side.engine.keyspace();
    let mut snapshot = keyspace
        .begin_snapshot(detail, Sink::compressing(), &Alone, at_cut)
        .expect("one at a time");
    let mut file = Vec::new();
    rdb::write(keyspace, &mut snapshot, &[], true, &mut file, |_| Ok(())).expect("memory suffices");
    file
}

/// Loads such a file into a new engine.
fn read(file: &[u8], seed: u64) -> Side {
    let side = Side::new(seed);
    let options = ReadOptions::new(ClockMillis(i64::MIN), Expired::Kept);
    rdb::read(side.engine.keyspace(), file, options, |_, _| {}).expect("it was just written");
    side
}

/// Starts a journal: returns its base file, and records later changes.
pub(super) fn begin(side: &Side) -> Vec<u8> {
    written(side, Detail::Plain, || {
        side.world.records.0.lock().expect("no thread has panicked").clear();
        side.engine.keyspace().record_changes(true);
    })
}

/// Asserts that the journal holds the state of the side.
pub(super) fn check(side: &Side, base: &[u8], context: Context) {
    let again = read(base, 5);
    let mut player = Player::new(&again.engine);
    player.follow(context.protocol);
    for record in &*side.world.records.0.lock().expect("no thread has panicked") {
        player.play(record).expect("a record that was just written");
    }
    assert_eq!(
        again.engine.keyspace().content_digest(context.now),
        side.engine.keyspace().content_digest(context.now),
        "the journal replays to another state"
    );
}

/// Creates a replica from the present state of this side. It also gets the loaded scripts: script
/// digests are resolved before a command is replicated, so a node's cached scripts are not part of
/// its state.
pub(super) fn replica(side: &Side, seed: u64, context: Context) -> Side {
    let replica = read(&written(side, Detail::Replica, || {}), seed);
    let digest = |side: &Side| side.engine.keyspace().digest(context.now);
    assert_eq!(digest(&replica), digest(side), "the replica begins with another state");
    for body in super::grammar::SCRIPTS {
        if side.engine.scripts().find(&Sha::of(body)).is_some() {
            replica.engine.load_script(body).expect("the other has compiled it");
        }
    }
    replica
}
