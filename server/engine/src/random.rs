//! Random numbers from a seed.

/// The next number of the sequence with this `state` (splitmix64).
#[inline]
#[must_use]
pub(crate) fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The state of a script's `math.random`.
#[derive(Clone, Copy)]
pub(crate) enum Generator {
    /// Its numbers have all 53 bits of a double.
    SplitMix(u64),
    /// POSIX's `lrand48`, whose numbers have 31 bits. A script that chooses its seed expects Redis's sequence.
    Rand48(u64),
}

impl Generator {
    /// The state that POSIX's `srand48` sets.
    pub(crate) fn rand48(seed: u32) -> Self {
        Self::Rand48(u64::from(seed) << 16 | 0x330e)
    }

    /// The next number in [0, 1).
    #[inline]
    pub(crate) fn next_unit(&mut self) -> f64 {
        const RAND48_MAX: u64 = (1 << 31) - 1;
        match self {
            Self::SplitMix(state) => (next(state) >> 11) as f64 / (1_u64 << 53) as f64,
            Self::Rand48(state) => {
                *state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
                ((*state >> 17) % RAND48_MAX) as f64 / RAND48_MAX as f64
            }
        }
    }
}
