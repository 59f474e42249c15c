//! Prefetches what a pipeline, or a command with many keys, will read, so that the cache misses overlap instead of
//! adding up: the records of their keys or, if they share a key, the elements of its collection.

use holdfast_engine::command::Group;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::keyspace::Keyspace;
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
/// Keys of one read, beyond which no further keys of its commands are prefetched. The first would have left the cache again.
const KEYS_MAX: usize = 2048;

/// Whether the command may run on another node. The leader prefetches for it then.
fn is_forwarded(node: &Node, row: &Command) -> bool {
    !matches!(row.handler, Handler::Read(_)) && node.groups.get().is_some()
}

/// The key of a command that has one, or the first key of a script.
#[inline]
fn main_key<'a>(row: &Command, args: &[&'a [u8]]) -> Option<&'a [u8]> {
    match row.handler {
        Handler::Script(_) => args.get(FIRST_KEY_OF_SCRIPT).copied(),
        _ => row.single_key(args),
    }
}

/// The key of the first command and its group, if the middle and the last command have that key, too.
/// Then probably all have.
fn only_key<'a>(node: &Node, commands: &Commands<'a>) -> Option<(&'a [u8], Group)> {
    let key_at = |nth: usize| {
        let args = commands.get(nth)?;
        let row =
            table().find(args[0]).map(|entry| entry.row).filter(|row| !is_forwarded(node, row))?;
        Some((main_key(row, args)?, row.group))
    };
    let first = key_at(0)?;
    let is_same = |nth| key_at(nth).is_some_and(|(key, _)| equal(key, first.0));
    (is_same(commands.len() - 1) && is_same(commands.len() / 2)).then_some(first)
}

/// Prefetches what the commands will probably read. Changes nothing.
#[inline]
pub fn prefetch(node: &Node, session: &Session, commands: &Commands<'_>) {
    /// A lone command with fewer arguments has no cache misses that could overlap.
    const ARGUMENTS_MIN: usize = 6;
    if commands.len() > 1 || commands.get(0).is_some_and(|args| args.len() >= ARGUMENTS_MIN) {
        prefetch_several(node, session, commands);
    }
}

fn prefetch_several(node: &Node, session: &Session, commands: &Commands<'_>) {
    if node.groups.get().is_some_and(|cluster| cluster.has_several_groups()) {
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
    if commands.len() == 1 {
        return;
    }
    let with_element = commands.iter().filter(|args| args.len() > FIRST_FIELD);
    let mut elements = with_element.map(|args| args[element_of(args.len())]).peekable();
    while elements.peek().is_some() {
        let group: SmallVec<&[u8], GROUP> = elements.by_ref().take(GROUP).collect();
        keyspace.prefetch_elements(session.db, key, &group);
    }
}

/// Prefetches the keys of each command, unless the database is so small that they are in a cache anyway.
fn prefetch_keys(node: &Node, db: DbIndex, commands: &Commands<'_>) {
    let keyspace = node.replica.engine.keyspace();
    if !keyspace.is_large(db) {
        return;
    }
    let mut round = Round { keyspace, db, hashes: [0; GROUP], len: 0, has_collections: false };
    let mut keys_left = KEYS_MAX;
    // A pipeline mostly repeats one command.
    let mut last: (&[u8], Option<&Command>) = (b"", None);
    for args in commands.iter() {
        let [name, _, ..] = *args else { continue };
        if !equal(name, last.0) {
            let row = table().find(name).map(|entry| entry.row);
            last = (name, row.filter(|row| !is_forwarded(node, row)));
        }
        let Some(row) = last.1 else { continue };
        round.has_collections |= matches!(row.group, Group::Hash | Group::Set | Group::SortedSet);
        if let Some(key) = main_key(row, args) {
            round.add(key);
        } else if !row.keys.is_empty() && args.len() <= keys_left && row.accepts(args.len()) {
            keys_left -= args.len();
            row.each_named_key(args, |key| round.add(key));
        }
    }
    round.fetch();
}

/// The keys that are prefetched together.
struct Round<'a> {
    keyspace: &'a Keyspace,
    db: DbIndex,
    hashes: [u64; GROUP],
    len: usize,
    has_collections: bool,
}

impl Round<'_> {
    #[inline]
    fn add(&mut self, key: &[u8]) {
        let hash = self.keyspace.hash(key);
        self.hashes[self.len] = hash;
        // One key in a row is fetched once.
        self.len += usize::from(self.len == 0 || hash != self.hashes[self.len - 1]);
        if self.len == GROUP {
            self.fetch();
        }
    }

    fn fetch(&mut self) {
        let hashes = &self.hashes[..std::mem::take(&mut self.len)];
        if hashes.is_empty() {
            return;
        }
        self.keyspace.prefetch(self.db, hashes);
        if self.has_collections {
            self.keyspace.prefetch_values(self.db, hashes);
        }
    }
}
