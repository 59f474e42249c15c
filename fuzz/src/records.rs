//! Entries and records of the Raft log: malformed ones are refused whole, and none panics.

use holdfast_cluster::entry::batch::calls_in;
use holdfast_commands::table;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::time::ClockMillis;

const NOW: ClockMillis = ClockMillis(1_000);
const MAKERS: &[&str] = &["SET k 1", "SADD s a b 1", "XADD x 1 f v", "XADD x 2 f v", "RPUSH l a"];

/// The input is read as an entry, and as the calls of one record.
pub fn run(data: &[u8]) {
    let (engine, mut effects) = (Engine::new(table(), 2, 7), Effects::new(EventClass::NONE));
    for line in MAKERS {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let row = table().row_of(&args).expect("a command");
        engine.run(row, &args, Context::at(NOW, 1), &Alone, &mut effects);
    }
    // So that no call allocates half a gigabyte.
    engine.keyspace().limits().set("proto-max-bulk-len", 1 << 16);
    for calls in calls_in(data).unwrap_or_default().into_iter().chain([data]) {
        let before = engine.keyspace().digest(NOW);
        if engine.apply(calls, Context::at(NOW, 2), &Alone, &mut effects).is_err() {
            assert_eq!(engine.keyspace().digest(NOW), before, "a part of a record was applied");
        }
    }
}
