//! Finds the keys with the greatest sums of weights, in bounded memory.
//!
//! This is lossy counting (Manku and Motwani, 2002) with a table of fixed size: when it is full,
//! its lighter half is dropped. Sums are exact until then, and never too high afterwards.

use std::cmp::Reverse;
use std::collections::HashMap;

/// Limit on the keys in the table. A key with more than 1/2048 of all weight is always in it.
const KEYS_MAX: usize = 4096;
/// Longer keys are cut to this many bytes, which bounds the table at about 4 MiB.
const KEY_LEN_MAX: usize = 1024;

/// The heaviest keys so far.
#[derive(Debug, Default)]
pub struct Heaviest {
    weights: HashMap<Box<[u8]>, Weight>,
    /// No key outside the table weighs more than this.
    dropped_max: u64,
}

#[derive(Debug)]
struct Weight {
    /// The sum since the key entered the table.
    counted: u64,
    /// The most that it can have weighed before.
    missed_max: u64,
}

impl Heaviest {
    /// Adds to the weight of a key.
    pub fn add(&mut self, key: &[u8], weight: u64) {
        let key = &key[..key.len().min(KEY_LEN_MAX)];
        if let Some(known) = self.weights.get_mut(key) {
            known.counted += weight;
            return;
        }
        if self.weights.len() == KEYS_MAX {
            self.drop_lighter_half();
        }
        self.weights.insert(key.into(), Weight { counted: weight, missed_max: self.dropped_max });
    }

    /// Up to `count` keys with their weights, the heaviest first.
    #[must_use]
    pub fn top(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut all: Vec<_> =
            self.weights.iter().map(|(key, weight)| (&key[..], weight.counted)).collect();
        all.sort_unstable_by_key(|(key, weight)| (Reverse(*weight), *key));
        all.truncate(count);
        all
    }

    fn drop_lighter_half(&mut self) {
        let bound = |weight: &Weight| weight.counted + weight.missed_max;
        let mut bounds: Vec<u64> = self.weights.values().map(bound).collect();
        let median = *bounds.select_nth_unstable(KEYS_MAX / 2).1;
        self.weights.retain(|_, weight| bound(weight) > median);
        self.dropped_max = median;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_keys_are_found_among_many_light_ones() {
        let mut heaviest = Heaviest::default();
        for number in 0..100_000u32 {
            heaviest.add(&number.to_le_bytes(), 10);
            if number % 100 == 0 {
                heaviest.add(if number < 60_000 { b"early" } else { b"later" }, 10);
            }
            assert!(heaviest.weights.len() <= KEYS_MAX);
        }
        assert_eq!(heaviest.top(2), [(&b"early"[..], 6000), (&b"later"[..], 4000)]);
    }

    #[test]
    fn long_keys_are_cut() {
        let mut heaviest = Heaviest::default();
        heaviest.add(&vec![b'k'; 1 << 20], 1);
        assert_eq!(heaviest.top(1)[0].0.len(), KEY_LEN_MAX);
    }
}
