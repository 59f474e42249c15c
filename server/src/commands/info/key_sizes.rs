//! The section `keysizes` of INFO: how many keys have values of which size.

use std::fmt::Write;

use holdfast_engine::context::Touch;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{DbSize, Keyspace, LockMode, Plan, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::value::Object;

use crate::context;
use crate::node::{Node, groups};

/// The types with a histogram, and what it counts.
const TYPES: [&str; 5] =
    ["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];

/// Numbers of keys: of size 0, of size 1, of 2 to 3, of 4 to 7 and so on.
type Histogram = [u64; 66];

/// How many bytes an integer has as text.
fn integer_len(number: i64) -> usize {
    let more = number.unsigned_abs().checked_ilog10().unwrap_or(0);
    usize::from(number < 0) + 1 + more as usize
}

/// The index of a value's type, and its size: the bytes of a string, else the number of elements.
fn size_of_value(record: &Record, now: ClockMillis) -> Option<(usize, usize)> {
    Some(match record.value() {
        Value::Integer(number) => (0, integer_len(number)),
        Value::String(text) => (0, text.len()),
        Value::Object(Object::String(text)) => (0, text.len()),
        Value::Object(Object::List(list)) => (1, list.len()),
        Value::Object(Object::Set(set)) => (2, set.len()),
        Value::Object(Object::SortedSet(set)) => (3, set.len()),
        Value::Object(Object::Hash(hash)) => (4, hash.len(now)),
        Value::Object(Object::Stream(_) | Object::ShortLock(_) | Object::Lock(_)) => return None,
    })
}

/// The least size in a place of the histogram, as Redis writes it: 512, 1K, 2M.
fn label(place: usize) -> String {
    const UNITS: [&str; 7] = ["", "K", "M", "G", "T", "P", "E"];
    match place.checked_sub(1) {
        None => "0".to_owned(),
        Some(power) => format!("{}{}", 1u64 << (power % 10), UNITS[power / 10]),
    }
}

/// Writes the histograms of every database that has keys. Looks at every key, one shard after the
/// other.
pub(super) fn write(node: &Node, sizes: &[(DbIndex, DbSize)], out: &mut String) {
    if Keyspace::is_held_by_caller() {
        return;
    }
    for &(db, _) in sizes {
        let mut histograms = [[0; 66]; TYPES.len()];
        groups::each(node, |node| count(node, db, node.now(), &mut histograms));
        for (name, histogram) in TYPES.iter().zip(&histograms) {
            let filled = histogram.iter().enumerate().filter(|(_, count)| **count > 0);
            let counts: Vec<String> =
                filled.map(|(place, count)| format!("{}={count}", label(place))).collect();
            if !counts.is_empty() {
                let _ = write!(out, "db{}_distrib_{name}:{}\r\n", db.0, counts.join(","));
            }
        }
    }
}

fn count(node: &Node, db: DbIndex, now: ClockMillis, histograms: &mut [Histogram]) {
    let context = context::new(db, now, Touch::No);
    let keyspace = node.replica.engine.keyspace();
    let view = View::lock(keyspace, &Plan::Nothing, LockMode::Read, context, &Alone);
    let Ok(view) = view else { return };
    for shard in View::all_shards() {
        // A shard that a script holds for long is left out.
        let _ = view.visit_shard(shard, |record| {
            if let Some((kind, size)) = size_of_value(record, now) {
                histograms[kind][(usize::BITS - size.leading_zeros()) as usize] += 1;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_named_as_redis_names_them() {
        let labels: Vec<String> = [0, 1, 2, 10, 11, 21, 64].into_iter().map(label).collect();
        assert_eq!(labels, ["0", "1", "2", "512", "1K", "1M", "8E"]);
    }

    #[test]
    fn integers_are_as_long_as_their_text() {
        for number in [0, 7, 10, -1, -10, 99, i64::MAX, i64::MIN] {
            assert_eq!(integer_len(number), number.to_string().len(), "{number}");
        }
    }
}
