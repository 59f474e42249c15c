//! The data in a snapshot: the scripts, then an RDB file with everything that a replica needs.
//!
//! That is the keys with their encodings and versions, the marks of deleted keys, function
//! libraries, locks with the counter of their tokens, and leases. A replica that loads a snapshot
//! therefore continues exactly like one that has applied the log.

use std::io::{self, Read, Write};

use holdfast_engine::dump::record::Detail;
use holdfast_engine::dump::{DumpError, Sink, Source};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::SnapshotError;
use holdfast_engine::time::ClockMillis;
use holdfast_store::rdb::{self, ReadOptions};

fn bad(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

fn damaged(error: DumpError) -> io::Error {
    bad(error.to_string())
}

/// Writes what the engine holds when `at_cut` is called. Commands continue meanwhile.
///
/// # Errors
/// Errors of `out`. Also fails if another snapshot is being taken or the shards cannot be locked.
pub(crate) fn save(engine: &Engine, at_cut: impl FnOnce(), out: &mut impl Write) -> io::Result<()> {
    let mut scripts = Vec::new();
    let begun = engine.keyspace().begin_snapshot(Detail::Replica, Sink::plain(), &Alone, || {
        scripts = engine.scripts().all();
        at_cut();
    });
    let mut snapshot = begun.map_err(|error| match error {
        SnapshotError::InProgress => {
            io::Error::new(io::ErrorKind::ResourceBusy, "another snapshot is being taken")
        }
        SnapshotError::Busy(error) => io::Error::other(error.to_string()),
    })?;
    let mut sink = Sink::plain();
    sink.len(scripts.len() as u64);
    for (script, loaded) in &scripts {
        sink.byte(u8::from(*loaded));
        sink.len(script.body.len() as u64);
        sink.raw(&script.body);
    }
    out.write_all(&sink.bytes)?;
    // Without a checksum, because the snapshot file has its own.
    rdb::write(engine.keyspace(), &mut snapshot, &[], false, out, |_| Ok(()))?;
    Ok(())
}

/// Reads what [`save`] wrote into a new engine, whose content can later replace that of `engine`.
/// `now` is the snapshot's time.
///
/// # Errors
/// Errors of `from`, and malformed data.
pub(crate) fn load(engine: &Engine, now: ClockMillis, from: &mut impl Read) -> io::Result<Engine> {
    let staged = engine.stage();
    let mut source = Source::new(from);
    for _ in 0..source.length().map_err(damaged)? {
        let loaded = source.byte().map_err(damaged)? == 1;
        let len = source.length().map_err(damaged)?;
        let body = source.bytes(len).map_err(damaged)?;
        staged
            .restore_script(&body, loaded)
            .map_err(|_| bad("a script of the snapshot does not compile"))?;
    }
    // Expired keys stay, because the log entries that follow expect them.
    let options = ReadOptions::before_records(now);
    let loaded = rdb::read(staged.keyspace(), source.inner_mut(), options, |_, _| {})
        .map_err(|error| bad(error.to_string()))?;
    if let Some(lost) = loaded.lost.first() {
        return Err(bad(format!("the snapshot contains data that cannot be loaded: {lost}")));
    }
    if !loaded.same_placement {
        return Err(bad("the snapshot is of a cluster with another hash seed"));
    }
    Ok(staged)
}
