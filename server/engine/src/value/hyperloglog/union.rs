//! The union of HyperLogLogs.
//!
//! Dense ones are merged as they are stored, and only their union is unpacked.

use super::{Corrupt, Encoding, HEADER_LEN, REGISTERS, Registers};
use super::{each_run, encoding_of, merge_dense, raise};
use crate::value::vector::vectorised;

/// Three vectors of 16-bit words. The registers lie alike in every third word.
const BLOCK_WORDS: usize = 48;

/// The bits of one register, or of none, in each word of a block.
type Masks = [u16; BLOCK_WORDS];

const fn masks(three: [u16; 3]) -> Masks {
    let mut all = [0; BLOCK_WORDS];
    let mut word = 0;
    while word < BLOCK_WORDS {
        all[word] = three[word % 3];
        word += 1;
    }
    all
}

/// Three words have eight registers. Six of them lie within a word.
const WITHIN_WORDS: [Masks; 2] =
    [masks([63, 63 << 2, 63 << 4]), masks([63 << 6, 63 << 8, 63 << 10])];
/// The other two lie within the words that begin one byte earlier.
const ACROSS_WORDS: [Masks; 1] = [masks([0, 63 << 4, 63 << 6])];

/// Raises the registers of `bytes` that `masks` select to those of `other`.
#[inline(always)]
#[allow(
    clippy::needless_range_loop,
    reason = "an iterator that is not inlined would lose the vector code"
)]
fn raise_masked<const N: usize>(bytes: &mut [u8], other: &[u8], masks: &[Masks; N]) {
    let blocks = bytes.as_chunks_mut::<2>().0.as_chunks_mut::<BLOCK_WORDS>().0;
    for (block, others) in
        blocks.iter_mut().zip(other.as_chunks::<2>().0.as_chunks::<BLOCK_WORDS>().0)
    {
        let (mut words, others) = (*block, *others);
        for nth in 0..BLOCK_WORDS {
            let mut word = u16::from_le_bytes(words[nth]);
            let difference = word ^ u16::from_le_bytes(others[nth]);
            for mask in masks {
                // The two words differ only in one register, so the greater word has the greater register.
                word = word.max(word ^ difference & mask[nth]);
            }
            words[nth] = word.to_le_bytes();
        }
        *block = words;
    }
}

fn raise_dense(bytes: &mut [u8], other: &[u8]) {
    vectorised(
        #[inline(always)]
        || {
            raise_masked(&mut bytes[HEADER_LEN..], &other[HEADER_LEN..], &WITHIN_WORDS);
            raise_masked(&mut bytes[HEADER_LEN - 1..], &other[HEADER_LEN - 1..], &ACROSS_WORDS);
        },
    );
}

/// The greatest value of each register among some HyperLogLogs.
#[derive(Debug)]
pub struct Union {
    of_sparse: Box<Registers>,
    of_dense: Option<Vec<u8>>,
}

impl Default for Union {
    fn default() -> Self {
        Self { of_sparse: Box::new([0; REGISTERS]), of_dense: None }
    }
}

impl Union {
    /// Adds a HyperLogLog.
    ///
    /// # Errors
    /// [`Corrupt`]
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        if encoding_of(bytes) == Some(Encoding::Dense) {
            match &mut self.of_dense {
                Some(union) => raise_dense(union, bytes),
                None => self.of_dense = Some(bytes.to_vec()),
            }
            return Ok(());
        }
        each_run(bytes, |index, value, count| {
            if value > 0 {
                for register in &mut self.of_sparse[index..index + count] {
                    *register = value.max(*register);
                }
            }
        })
    }

    /// Whether one of the HyperLogLogs was dense.
    #[must_use]
    pub fn has_dense(&self) -> bool {
        self.of_dense.is_some()
    }

    /// The registers of the union.
    #[must_use]
    pub fn into_registers(mut self) -> Box<Registers> {
        if let Some(bytes) = &self.of_dense {
            merge_dense(&mut self.of_sparse, bytes);
        }
        self.of_sparse
    }
}

/// [`raise`] for all registers of a sparse HyperLogLog, in order.
///
/// # Errors
/// [`Corrupt`]
pub fn raise_all(
    bytes: &mut Vec<u8>,
    registers: &Registers,
    sparse_len_max: usize,
) -> Result<(), Corrupt> {
    /// Most groups of so many registers have nothing to raise.
    const GROUP: usize = 16;
    let mut own = Union::default();
    own.add(bytes)?;
    let own = own.into_registers();
    let groups = registers.as_chunks::<GROUP>().0.iter().zip(own.as_chunks::<GROUP>().0);
    for (nth, (values, own)) in groups.enumerate().filter(|(_, (values, own))| values != own) {
        for place in (0..GROUP).filter(|place| values[*place] > own[*place]) {
            raise(bytes, (nth * GROUP + place, values[place]), sparse_len_max)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{DENSE_LEN, dense_get};
    use super::*;

    #[test]
    fn vector_code_raises_as_a_plain_loop_at_every_alignment() {
        let mut seed = 7;
        let mut random =
            |len: usize| (0..len).map(|_| crate::random::next(&mut seed) as u8).collect();
        for offset in 0..64 {
            let (before, other): (Vec<u8>, Vec<u8>) =
                (random(DENSE_LEN), random(offset + DENSE_LEN));
            let (mut after, other) = (before.clone(), &other[offset..]);
            raise_dense(&mut after, other);
            assert_eq!(after[..HEADER_LEN], before[..HEADER_LEN]);
            for index in 0..REGISTERS {
                let expected = dense_get(&before, index).max(dense_get(other, index));
                assert_eq!(dense_get(&after, index), expected);
            }
        }
    }
}
