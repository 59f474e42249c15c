//! Finds a command's place in a table by its name, in any letter case. Every command passes here, on every node.

use crate::collections::FixedMap;

/// Longest command name. Longer names are unknown without a look-up. It leaves room for the random
/// names that people set with `rename-command`.
pub const NAME_LEN_MAX: usize = 64;

/// Slots for short names. A few hundred are used.
const SHORT_SLOTS: usize = 2048;

/// The indexes of names.
#[derive(Debug)]
pub struct NameIndex {
    all: FixedMap<&'static [u8], usize>,
    /// Hash table of the names of up to eight letters, which nearly all frequent commands have. Open
    /// addressing, far from full.
    short: Box<[ShortName; SHORT_SLOTS]>,
}

/// A name as [`fold`] packs it, and its index. A free slot has the length 0.
#[derive(Debug, Clone, Copy, Default)]
struct ShortName {
    word: u64,
    len: u8,
    index: u16,
}

/// Packs a name of up to eight bytes into one word. Letter case does not matter.
#[inline]
fn fold(name: &[u8]) -> Option<u64> {
    // Not by a copy into an array: the load of the word would have to wait for all earlier stores.
    let word = match (name.first_chunk(), name.last_chunk()) {
        _ if name.len() > 8 => return None,
        (Some(head), Some(tail)) => {
            u64::from(u32::from_le_bytes(*head)) << 32 | u64::from(u32::from_le_bytes(*tail))
        }
        _ => u64::from(u32::from_le_bytes([*name.first()?, *name.get(1)?, *name.last()?, 0])),
    };
    // This changes other characters than letters, too. But none of them becomes a letter.
    Some(word | 0x2020_2020_2020_2020)
}

#[inline]
fn slot(word: u64) -> usize {
    (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - SHORT_SLOTS.trailing_zeros())) as usize
}

impl Default for NameIndex {
    fn default() -> Self {
        Self { all: FixedMap::default(), short: Box::new([ShortName::default(); SHORT_SLOTS]) }
    }
}

impl NameIndex {
    /// Adds a name, which must be in lower case.
    ///
    /// # Panics
    /// Panics if it is there already. That would be a bug in the rows, and every test finds it.
    pub fn insert(&mut self, name: &'static str, index: usize) {
        let before = self.all.insert(name.as_bytes(), index);
        assert!(before.is_none(), "Invariant: one row per command, not so {name}");
        if let Some(word) = fold(name.as_bytes())
            && name.bytes().all(|byte| byte.is_ascii_lowercase())
        {
            let mut at = slot(word);
            while self.short[at].len != 0 {
                at = (at + 1) % SHORT_SLOTS;
            }
            self.short[at] = ShortName { word, len: name.len() as u8, index: index as u16 };
        }
    }

    /// The index of a name.
    #[inline(always)]
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        let Some(word) = fold(name) else { return self.find_other(name) };
        let mut at = slot(word);
        loop {
            let short = self.short[at];
            if short.len == 0 {
                return self.find_other(name);
            }
            if short.word == word && usize::from(short.len) == name.len() {
                return Some(short.index.into());
            }
            at = (at + 1) % SHORT_SLOTS;
        }
    }

    #[cold]
    fn find_other(&self, name: &[u8]) -> Option<usize> {
        let mut lower = [0; NAME_LEN_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.all.get(&*lower).copied()
    }
}
