//! Runs a loop with the widest vector instructions that this processor has.
//!
//! The server is built for any x86-64, which lacks AVX2 and even POPCNT. On Arm, NEON is always there.
#![allow(unsafe_code)]

/// Runs `work`, which is compiled once for each set of instructions. Only what is inlined gains, so the
/// closure and the functions that it calls need `#[inline(always)]`.
#[inline]
pub fn vectorised<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        // SAFETY: the processor has both features that the function enables.
        return unsafe { with_avx2(work) };
    }
    work()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,popcnt")]
fn with_avx2<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// The number of set bits, if this processor has an instruction that counts those of a whole vector.
#[must_use]
pub fn ones_by_instruction(words: &[[u8; 8]]) -> Option<u64> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vpopcntdq") {
        // SAFETY: the processor has both features that the function enables.
        return Some(unsafe { ones_with_avx512(words) });
    }
    let _ = words;
    None
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vpopcntdq")]
fn ones_with_avx512(words: &[[u8; 8]]) -> u64 {
    let mut count = 0;
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    count
}
