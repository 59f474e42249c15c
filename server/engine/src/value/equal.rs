//! Compares keys, fields and members.

/// The same as `one == other`, but faster for short strings. That calls `memcmp`, which reads 32
/// bytes whatever the length, and so may wait for a cache line that was not prefetched.
#[inline(always)]
#[must_use]
pub fn equal(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match one.len() {
            16..=32 => ends_equal::<16>(one, other),
            8..16 => ends_equal::<8>(one, other),
            4..8 => ends_equal::<4>(one, other),
            2..4 => ends_equal::<2>(one, other),
            _ => one == other,
        }
}

#[inline(always)]
fn ends_equal<const N: usize>(one: &[u8], other: &[u8]) -> bool {
    one.first_chunk::<N>() == other.first_chunk() && one.last_chunk::<N>() == other.last_chunk()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_and_the_length_count() {
        for len in 0..70 {
            let one = vec![7; len];
            assert!(equal(&one, &vec![7; len]) && !equal(&one, &vec![7; len + 1]));
            for at in 0..len {
                let mut other = one.clone();
                other[at] = 8;
                assert!(!equal(&one, &other), "byte {at} of {len}");
            }
        }
    }
}
