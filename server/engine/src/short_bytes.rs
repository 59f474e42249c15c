//! Compares and copies keys, fields and members.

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

/// The same as `to.copy_from_slice(from)`, but without a call for short strings.
#[inline(always)]
pub fn copy(to: &mut [u8], from: &[u8]) {
    assert!(to.len() == from.len(), "Invariant: the room has the length of the string");
    match from.len() {
        33.. => to.copy_from_slice(from),
        16.. => copy_ends::<16>(to, from),
        8.. => copy_ends::<8>(to, from),
        4.. => copy_ends::<4>(to, from),
        2.. => copy_ends::<2>(to, from),
        1 => to[0] = from[0],
        0 => {}
    }
}

#[inline(always)]
fn copy_ends<const N: usize>(to: &mut [u8], from: &[u8]) {
    if let (Some(to), Some(from)) = (to.first_chunk_mut::<N>(), from.first_chunk()) {
        *to = *from;
    }
    if let (Some(to), Some(from)) = (to.last_chunk_mut::<N>(), from.last_chunk()) {
        *to = *from;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_copied() {
        for len in 0..70u8 {
            let from: Vec<u8> = (1..=len).collect();
            let mut to = vec![0; from.len()];
            copy(&mut to, &from);
            assert_eq!(to, from);
        }
    }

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
