//! The sizes of mimalloc's blocks.

/// A larger block has pages of its own, whose unused end is not resident.
pub(crate) const ROUNDED_LEN_MAX: usize = 80 << 10;

/// The size of the block that a request for `size` bytes gets: there are four from one power of two to the next.
#[inline]
#[must_use]
pub const fn block_len(size: usize) -> usize {
    let last = size.saturating_sub(1);
    let mask = match last {
        0..8 => 7,
        8..ROUNDED_LEN_MAX => usize::MAX >> ((last | 64).leading_zeros() + 3),
        _ => 0,
    };
    (last | mask) + 1
}
