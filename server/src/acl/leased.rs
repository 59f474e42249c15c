//! Judges all keys of a lease without visiting each. Every tie asks for that, so filling a lease would otherwise be quadratic.
//!
//! The keys are sorted, so those that a pattern such as `jobs:*` allows are neighbours, and can be skipped together.

use holdfast_engine::host::LeasedKeys;
use holdfast_engine::time::DbIndex;

/// So many keys are judged one by one between two skips, because a skip costs about as much and may pass no key.
const KEYS_BETWEEN_SKIPS: usize = 8;

/// Whether each key is allowed, by itself or by a prefix. What extends an allowed prefix must be one, too.
pub(super) fn are_all_allowed(
    keys: &LeasedKeys,
    allows_key: impl Fn(DbIndex, &[u8]) -> bool,
    allows_prefix: impl Fn(DbIndex, &[u8]) -> bool,
) -> bool {
    let mut rest = keys.range::<(DbIndex, Box<[u8]>), _>(..);
    while let Some((db, key)) = rest.next() {
        if let Some(prefix) = shortest_prefix(key, |prefix| allows_prefix(*db, prefix)) {
            let Some(next) = first_behind(*db, prefix) else { return true };
            rest = keys.range(next..);
        } else if !allows_key(*db, key) {
            return false;
        }
        if !rest.by_ref().take(KEYS_BETWEEN_SKIPS).all(|(db, key)| allows_key(*db, key)) {
            return false;
        }
    }
    true
}

fn shortest_prefix(key: &[u8], is_allowed: impl Fn(&[u8]) -> bool) -> Option<&[u8]> {
    if !is_allowed(key) {
        return None;
    }
    let mut lens = 0..key.len();
    while !lens.is_empty() {
        let middle = lens.start.midpoint(lens.end);
        if is_allowed(&key[..middle]) {
            lens.end = middle;
        } else {
            lens.start = middle + 1;
        }
    }
    Some(&key[..lens.end])
}

/// The least key above all that have this prefix in this database.
fn first_behind(db: DbIndex, prefix: &[u8]) -> Option<(DbIndex, Box<[u8]>)> {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return Some((DbIndex(db.0.checked_add(1)?), Box::default()));
    };
    let mut key = Box::<[u8]>::from(&prefix[..=last]);
    key[last] += 1;
    Some((db, key))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    #[test]
    fn a_few_questions_decide_about_many_keys() {
        let prefixes = ["a:", "jobs:", "locks:"];
        let names = prefixes.iter().flat_map(|of| (0..5_000).map(move |nth| format!("{of}{nth}")));
        let keys = names.flat_map(|name| [0, 3].map(|db| (DbIndex(db), name.as_bytes().into())));
        let questions = Cell::new(0);
        let allows = |_: DbIndex, key: &[u8]| {
            questions.update(|count| count + 1);
            prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        };
        assert!(are_all_allowed(&keys.collect(), allows, allows));
        assert!(questions.get() < 100, "{}", questions.get());
    }

    fn key(len_max: usize) -> impl Strategy<Value = (DbIndex, Box<[u8]>)> {
        let bytes = vec(select(vec![0u8, 1, 254, 255]), 0..=len_max);
        (select(vec![0, 1, u16::MAX]), bytes).prop_map(|(db, key)| (DbIndex(db), key.into()))
    }

    proptest! {
        #[test]
        fn no_skip_passes_a_forbidden_key(prefixes in vec(key(2), 4), keys in vec(key(4), 150)) {
            let allows_prefix = |db: DbIndex, key: &[u8]| {
                prefixes.iter().any(|(of, prefix)| *of == db && key.starts_with(prefix))
            };
            let allows_key = |db: DbIndex, key: &[u8]| allows_prefix(db, key) || key.len() == 3;
            let (mut keys, forbidden): (LeasedKeys, LeasedKeys) =
                keys.into_iter().partition(|(db, key)| allows_key(*db, key));
            prop_assert!(are_all_allowed(&keys, allows_key, allows_prefix));
            for key in forbidden {
                keys.insert(key.clone());
                prop_assert!(!are_all_allowed(&keys, allows_key, allows_prefix), "{:?}", key);
                keys.remove(&key);
            }
        }
    }
}
