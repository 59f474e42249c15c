//! The sizes of mimalloc's blocks.

/// A larger block has a page of its own, which is a multiple of 64 KiB.
pub(crate) const SHARED_LEN_MAX: usize = 80 << 10;
/// The unused end of such a page is resident if an earlier block has filled it. So sizes are rounded up for as long as
/// that end can exceed an eighth of the block.
const ROUNDED_LEN_MAX: usize = 512 << 10;

/// The size that counts for a request of `size` bytes: there are four from one power of two to the next.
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
