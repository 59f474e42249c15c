//! Prefetches what the commands of a pipeline will read, so that the cache misses overlap instead of
//! adding up: the records of their keys or, if they share a key, the elements of its collection.

use holdfast_engine::command::Group;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::equal;
use holdfast_resp::Commands;
use smallvec::SmallVec;

use crate::node::Node;
use crate::route::table;
use crate::session::Session;

/// Records per round. With more, the first would be evicted from the L1 cache again.
const GROUP: usize = 64;
/// After the name and the key.
const FIRST_FIELD: usize = 2;
/// After the script and the number of keys.
const FIRST_KEY_OF_SCRIPT: usize = 3;

/// The index of the argument that is worth prefetching.
fn key_index(node: &Node, row: &Command) -> Option<usize> {
    match row.handler {
        Handler::Read(_) => row.single_key(),
        // It may run on another node. The leader prefetches for it.
        _ if node.groups.get().is_some() => None,
        Handler::Script(_) => Some(FIRST_KEY_OF_SCRIPT),
        _ => row.single_key(),
    }
}

/// The key of the first command and its group, if the middle and the last command have that key, too.
/// Then probably all have.
fn only_key<'a>(node: &Node, commands: &Commands<'a>) -> Option<(&'a [u8], Group)> {
    let key_at = |nth: usize| {
        let args = commands.get(nth)?;
        let row = table().find(args[0])?.row;
        Some((*args.get(key_index(node, row)?)?, row.group))
    };
    let first = key_at(0)?;
    let is_same = |nth| key_at(nth).is_some_and(|(key, _)| equal(key, first.0));
    (is_same(commands.len() - 1) && is_same(commands.len() / 2)).then_some(first)
}

/// Prefetches what the commands will probably read. Changes nothing.
pub fn prefetch(node: &Node, session: &Session, commands: &Commands<'_>) {
    if node.groups.get().is_some_and(|cluster| cluster.several_groups().is_some()) {
        // Each group has a keyspace of its own, and this node may lack it.
        return;
    }
    let keyspace = node.replica.engine.keyspace();
    // A wrong guess of where an element is only wastes its prefetch.
    let (key, element_of): (_, fn(usize) -> usize) = match only_key(node, commands) {
        None => return prefetch_keys(node, session.db, commands),
        Some((key, Group::Hash)) => (key, |_| FIRST_FIELD),
        Some((key, Group::Set | Group::SortedSet)) => (key, |len| len - 1),
        Some(_) => return,
    };
    let with_element = commands.iter().filter(|args| args.len() > FIRST_FIELD);
    let mut elements = with_element.map(|args| args[element_of(args.len())]).peekable();
    while elements.peek().is_some() {
        let group: SmallVec<&[u8], GROUP> = elements.by_ref().take(GROUP).collect();
        keyspace.prefetch_elements(session.db, key, &group);
    }
}

/// Prefetches the first key of each command.
fn prefetch_keys(node: &Node, db: DbIndex, commands: &Commands<'_>) {
    let keyspace = node.replica.engine.keyspace();
    let mut hashes = [0; GROUP];
    let mut len = 0;
    let mut has_collections = false;
    let fetch = |hashes: &[u64], has_collections| {
        keyspace.prefetch(db, hashes);
        if has_collections {
            keyspace.prefetch_values(db, hashes);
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
                last.1 = key_index(node, row);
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
    if len > 0 {
        fetch(&hashes[..len], has_collections);
    }
}
