//! Writes the snapshot of a source to the log of a cluster, key by key.
//!
//! From the first entry to the last, clients of all members are answered `LOADING`, as those of a
//! Redis replica are. If the leader is lost on the way, the next one begins with a new snapshot.

use std::fs::File;
use std::io::Seek;
use std::sync::Arc;

use holdfast_cluster::entry::batch::Items;
use holdfast_commands::feed;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::dump::payload;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::record::Record;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{ClockMillis, Date, DateOffset, DbIndex};
use holdfast_engine::{CommandError, Reply};
use holdfast_store::rdb::{self, Pick, ReadOptions};

use super::kept::{Kept, Progress, SETTING};
use super::repropose::{is_full, submit};
use super::wire::Failure;
use crate::node::Node;
use crate::node::source::{Address, Turn};

/// Keys that have expired are copied too: a change that extends their life may be on its way.
const BEFORE_ALL_EXPIRIES: ClockMillis = ClockMillis(0);

/// A snapshot that has arrived whole.
pub(super) struct Received<'a> {
    pub(super) file: File,
    pub(super) options: ReadOptions,
    /// Has its functions, and those of its keys that are named like a change feed here.
    pub(super) staged: &'a Engine,
}

/// Replaces the data of the cluster by that of `snapshot`, after which it has `reached` a position.
/// The source made its snapshot after `asked`.
pub(super) fn push(
    node: &Arc<Node>,
    turn: Turn,
    address: &Address,
    snapshot: Received<'_>,
    reached: Progress,
    asked: Date,
) -> Result<(), Failure> {
    let Received { mut file, options, staged } = snapshot;
    file.rewind()?;
    let state = |progress| Kept { address: address.clone(), progress }.text();
    let propose = |items: Items| -> Result<(), Failure> {
        let submitted = node.source.apply(turn, || submit(node, items));
        submitted.ok_or(Failure::Replaced)?.map_err(Failure::from)
    };
    let empty = || Items::of_source(SourceTime::After(asked));
    let mut items = empty();
    items.settings(&[SETTING, state(Progress::Loading).as_bytes()]);
    propose(std::mem::replace(&mut items, empty()))?;
    for feed in node.replica.engine.keyspace().feeds().iter() {
        // The other change feeds stay, and get a reset.
        if read(staged, feed.place.db, &[b"EXISTS", &feed.key])? == Reply::Integer(1) {
            tracing::warn!(
                "the change feed '{}' is dropped, because the source has a key of that name",
                feed.key.escape_ascii()
            );
            items.command(feed.place.db, Touch::No, &[feed::DROP.name.as_bytes(), &feed.key]);
        }
    }
    items.command(DbIndex(0), Touch::No, &[b"FLUSHALL"]);
    let functions = read(staged, DbIndex(0), &[b"FUNCTION", b"DUMP"])?;
    if let Reply::Bulk(payload) = functions {
        let restore: [&[u8]; 4] = [b"FUNCTION", b"RESTORE", payload.as_slice(), b"FLUSH"];
        items.command(DbIndex(0), Touch::No, &restore);
    }
    propose(std::mem::replace(&mut items, empty()))?;
    let mut proposed = Ok(());
    let reread = rdb::read_picked(staged.stage().keyspace(), file, options, &mut |db, record| {
        // A full batch waits for the next key, so that a large value is freed before the log makes its copies.
        if is_full(&items) {
            proposed = propose(std::mem::replace(&mut items, empty()));
        }
        add(db, record, staged.keyspace().date_offset(), &mut items);
        if proposed.is_ok() { Pick::Skip } else { Pick::Stop }
    });
    proposed?;
    reread.map_err(|error| Failure::Lost(format!("its snapshot cannot be read again {error}")))?;
    items.settings(&[SETTING, state(reached).as_bytes()]);
    propose(items)
}

/// Adds the proposal that creates a key.
fn add(db: DbIndex, record: &Record, offset: DateOffset, items: &mut Items) {
    let payload = payload::dump(record, offset);
    // For RESTORE, 0 means that the key never expires.
    let expires_at = record.expires_at().map_or(0, |at| offset.date(at).0.max(1)).to_string();
    let restore: [&[u8]; 6] = [
        b"RESTORE",
        record.key(),
        expires_at.as_bytes(),
        payload.as_slice(),
        b"REPLACE",
        b"ABSTTL",
    ];
    items.command(db, Touch::No, &restore);
}

/// Runs a read on the staged data.
fn read(staged: &Engine, db: DbIndex, args: &[&[u8]]) -> Result<Reply, Failure> {
    let failed = |error: &CommandError| Failure::Lost(format!("its data cannot be read: {error}"));
    let table = staged.table();
    // By its own name, whatever `rename-command` says.
    let named = table.rows().iter().find(|row| row.name.as_bytes().eq_ignore_ascii_case(args[0]));
    let row = named.ok_or_else(|| failed(&CommandError::SYNTAX))?;
    let row = args.get(1).and_then(|name| table.find_sub(row, name)).unwrap_or(row);
    let mut effects = Effects::new(EventClass::NONE);
    let context = Context { touch: Touch::No, ..Context::in_db(db, BEFORE_ALL_EXPIRIES) };
    match staged.run(row, args, context, &Alone, &mut effects).reply {
        Reply::Error(error) => Err(failed(&error)),
        reply => Ok(reply),
    }
}
