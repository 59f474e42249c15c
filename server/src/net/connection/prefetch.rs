//! Prefetches the records that the commands of a pipeline will read, so that the cache misses
//! overlap instead of adding up.

use holdfast_engine::command::{Args, Group};
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::value::equal;
use holdfast_resp::Commands;

use crate::node::Node;
use crate::route::table;
use crate::session::Session;

/// Records per round. With more, the first would be evicted from the L1 cache again.
const GROUP: usize = 64;
/// After the script and the number of keys.
const FIRST_KEY_OF_SCRIPT: usize = 3;

/// The index of the argument that is worth prefetching.
fn key_index(row: &Command) -> Option<usize> {
    match row.handler {
        Handler::Script(_) => Some(FIRST_KEY_OF_SCRIPT),
        _ => row.single_key(),
    }
}

/// Whether the first, the middle and the last command have the same key. Then probably all have, and
/// there is nothing to overlap.
fn has_one_key(commands: &Commands<'_>) -> bool {
    let key_at = |nth: usize| {
        let args: Args<'_> = commands.get(nth)?;
        args.get(key_index(table().find(args[0])?.row)?)
    };
    let Some(first) = key_at(0) else { return false };
    [commands.len() - 1, commands.len() / 2].iter().all(|nth| key_at(*nth) == Some(first))
}

/// Prefetches the first key of each command. Changes nothing.
pub fn prefetch(node: &Node, session: &Session, commands: &Commands<'_>) {
    // With several groups, most keys are in other keyspaces.
    if node.several_groups().is_some() || has_one_key(commands) {
        return;
    }
    let keyspace = node.replica.engine.keyspace();
    let mut hashes = [0; GROUP];
    let mut len = 0;
    let mut has_collections = false;
    let fetch = |hashes: &[u64], has_collections| {
        keyspace.prefetch(session.db, hashes);
        if has_collections {
            keyspace.prefetch_values(session.db, hashes);
        }
    };
    // A pipeline mostly repeats one command: its name, and where its first key is.
    let mut last: (&[u8], Option<usize>) = (b"", None);
    for args in commands.iter() {
        let [name, _, ..] = *args else { continue };
        if !equal(name, last.0) {
            last = (name, None);
            if let Some(row) = table().find(name).map(|entry| entry.row) {
                has_collections |= matches!(row.group, Group::Hash | Group::Set | Group::SortedSet);
                last.1 = key_index(row);
            }
        }
        let Some(key) = last.1.and_then(|index| args.get(index)) else { continue };
        hashes[len] = keyspace.hash(key);
        // One key in a row is fetched once.
        len += usize::from(len == 0 || hashes[len] != hashes[len - 1]);
        if len == GROUP {
            fetch(&hashes, has_collections);
            len = 0;
        }
    }
    fetch(&hashes[..len], has_collections);
}
