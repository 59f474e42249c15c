//! LZF, the compression of long strings in RDB files.
//!
//! A control byte below 32 is followed by that many literal bytes plus one. Any other control byte
//! begins a repetition: 3 bits of length, where 7 means that the next byte adds to it, and 13 bits
//! of distance.
//! Source: the format of Marc Lehmann's LibLZF, as RDB files hold it.

use std::cell::RefCell;
use std::hint::select_unpredictable;

/// Maximum number of literals after one control byte.
const LITERALS_MAX: usize = 32;
/// Shortest and longest repetition, and its greatest distance.
const MATCH_MIN: usize = 3;
const MATCH_MAX: usize = 264;
const DISTANCE_MAX: usize = 8192;
/// Slots of the table that maps three bytes to their last position.
const PLACES: usize = 1 << 14;
/// As in Redis, compression must save more than this many bytes.
const SAVED_MIN: usize = 4;

/// The last position of each three bytes, plus `base`.
///
/// Invariant: what earlier strings have left is more than [`DISTANCE_MAX`] below `base`. So it never matches, and the
/// result depends only on the string. A script may write what DUMP has returned, so all releases must agree on it.
struct Seen {
    places: Box<[u32; PLACES]>,
    base: u32,
}

thread_local! {
    /// Clearing a table for each string would take longer than compressing a short one.
    static SEEN: RefCell<Seen> = RefCell::new(Seen::new());
}

impl Seen {
    const FIRST_BASE: u32 = DISTANCE_MAX as u32 + 1;

    fn new() -> Self {
        let places = vec![0; PLACES].try_into().expect("Invariant: it has this length");
        Self { places, base: Self::FIRST_BASE }
    }

    /// The base of the positions of the next string; `None` if they do not fit.
    fn begin(&mut self, len: usize) -> Option<u32> {
        let span = u32::try_from(len).ok()?.checked_add(Self::FIRST_BASE)?;
        if self.base.checked_add(span).is_none() {
            self.places.fill(0);
            self.base = Self::FIRST_BASE;
        }
        let base = self.base;
        self.base = base.checked_add(span)?;
        Some(base)
    }
}

/// The eight bytes at `at`, as a little-endian number. Beyond the end they are zeros.
#[inline(always)]
fn word_at(input: &[u8], at: usize) -> u64 {
    match input[at..].first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => last_word(&input[at..]),
    }
}

#[cold]
fn last_word(rest: &[u8]) -> u64 {
    rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

/// The slot of the first three bytes of a word.
#[inline(always)]
fn place(word: u64) -> usize {
    let three = (word as u32).swap_bytes() >> 8;
    (three.wrapping_mul(0x9e37_79b1) >> (32 - PLACES.trailing_zeros())) as usize
}

/// Appends the compressed `input` to `out`. Returns `false` and leaves `out` unchanged if that
/// would save nothing.
pub fn compress(input: &[u8], out: &mut Vec<u8>) -> bool {
    let begin = out.len();
    let limit = begin + input.len().saturating_sub(SAVED_MIN);
    let saves = SEEN.with_borrow_mut(|seen| {
        let Some(base) = seen.begin(input.len()) else { return false };
        let rest = push_repetitions(input, &mut seen.places, base, out);
        let saves = out.len() + rest.len() + rest.len().div_ceil(LITERALS_MAX) < limit;
        if saves {
            push_literals(rest, out);
        }
        saves
    });
    if !saves {
        out.truncate(begin);
    }
    saves
}

/// Appends each repetition with the literals before it. Returns the literals after the last one.
fn push_repetitions<'a>(
    input: &'a [u8],
    places: &mut [u32; PLACES],
    base: u32,
    out: &mut Vec<u8>,
) -> &'a [u8] {
    /// The output passes through a buffer of this length, which needs no checks of capacity.
    const STAGE_LEN: usize = 256;
    /// The literals after one control byte, and a repetition.
    const STEP_LEN_MAX: usize = 1 + LITERALS_MAX + 3;
    let (mut stage, mut staged) = ([0; STAGE_LEN], 0);
    let searched = input.len().saturating_sub(MATCH_MIN - 1);
    let (mut literals, mut at) = (0, 0);
    // Branches that depend on the data take most of the time, so there are as few as possible.
    while at < searched {
        let (word, position) = (word_at(input, at), base + at as u32);
        let back = (position - std::mem::replace(&mut places[place(word)], position)) as usize;
        let is_far = back > DISTANCE_MAX;
        let difference = word ^ word_at(input, at - select_unpredictable(is_far, 0, back));
        if difference & 0xff_ffff | u64::from(is_far) != 0 {
            at += 1;
            continue;
        }
        let len = match_len(input, at, back, difference);
        if staged > STAGE_LEN - STEP_LEN_MAX || at - literals > LITERALS_MAX {
            out.extend_from_slice(&stage[..staged]);
            staged = 0;
            let whole_runs = (at - literals) / LITERALS_MAX * LITERALS_MAX;
            push_literals(&input[literals..][..whole_runs], out);
            literals += whole_runs;
        }
        let count = at - literals;
        stage[staged] = (count as u8).wrapping_sub(1);
        match (
            stage[staged + 1..].first_chunk_mut::<LITERALS_MAX>(),
            input[literals..].first_chunk(),
        ) {
            (Some(room), Some(most)) => *room = *most,
            _ => stage[staged + 1..][..count].copy_from_slice(&input[literals..at]),
        }
        staged += count + usize::from(count > 0);
        let (is_long, low) = (len >= 9, (back - 1) as u8);
        stage[staged] =
            select_unpredictable(is_long, 7, (len - 2) as u8) << 5 | ((back - 1) >> 8) as u8;
        stage[staged + 1] = select_unpredictable(is_long, len.wrapping_sub(9) as u8, low);
        stage[staged + 2] = low;
        staged += 2 + usize::from(is_long);
        // Recording every third position finds most repetitions.
        let mut inside = at + 1;
        at += len;
        let end = at.min(searched);
        while inside < end {
            places[place(word_at(input, inside))] = base + inside as u32;
            inside += 3;
        }
        literals = at;
    }
    out.extend_from_slice(&stage[..staged]);
    &input[literals..]
}

/// The length of the repetition at `at`, whose first word has this `difference` from the one `back` bytes earlier.
#[inline(always)]
fn match_len(input: &[u8], at: usize, back: usize, mut difference: u64) -> usize {
    let most = MATCH_MAX.min(input.len() - at);
    let mut len = 0;
    while difference == 0 && len + 8 < most {
        len += 8;
        difference = word_at(input, at + len) ^ word_at(input, at + len - back);
    }
    most.min(len + difference.trailing_zeros() as usize / 8)
}

fn push_literals(literals: &[u8], out: &mut Vec<u8>) {
    for run in literals.chunks(LITERALS_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

/// Decompresses `input` to exactly `len` bytes; `None` if that is not its content.
#[must_use]
pub fn decompress(input: &[u8], len: usize) -> Option<Vec<u8>> {
    // No byte yields more than 264. A greater `len` is wrong and must not allocate memory.
    if len > input.len().saturating_mul(MATCH_MAX) {
        return None;
    }
    let mut out = vec![0; len];
    let (mut rest, mut at) = (input, 0);
    while let [control, after @ ..] = rest {
        let control = usize::from(*control);
        if control < LITERALS_MAX {
            let (literals, behind) = after.split_at_checked(control + 1)?;
            let room = out.get_mut(at..)?;
            // A copy of a constant length needs no call. What follows overwrites its surplus.
            match (room.first_chunk_mut::<LITERALS_MAX>(), after.first_chunk()) {
                (Some(room), Some(most)) => *room = *most,
                _ => room.get_mut(..literals.len())?.copy_from_slice(literals),
            }
            at += literals.len();
            rest = behind;
            continue;
        }
        let (count, low, behind) = match (control >> 5, after) {
            (7, [more, low, behind @ ..]) => (9 + usize::from(*more), low, behind),
            (short @ ..7, [low, behind @ ..]) => (2 + short, low, behind),
            _ => return None,
        };
        let from = at.checked_sub(((control & 0x1f) << 8 | usize::from(*low)) + 1)?;
        if at + count > len {
            return None;
        }
        repeat(&mut out, from, at..at + count);
        at += count;
        rest = behind;
    }
    (at == len).then_some(out)
}

/// Fills `to` with the bytes from `from` on, which may reach into it. Bytes behind it may change.
#[inline(always)]
fn repeat(out: &mut [u8], from: usize, to: std::ops::Range<usize>) {
    const SHORT: usize = 32;
    if to.end - to.start <= SHORT.min(to.start - from)
        && let Some(&most) = out[from..].first_chunk::<SHORT>()
        && let Some(room) = out[to.start..].first_chunk_mut()
    {
        *room = most;
        return;
    }
    let mut at = to.start;
    while at < to.end {
        let len = (at - from).min(to.end - at);
        out.copy_within(from..from + len, at);
        at += len;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The rule of all releases, byte by byte.
    fn plainly_compressed(input: &[u8]) -> Option<Vec<u8>> {
        let (mut out, mut seen) = (Vec::new(), vec![None::<usize>; PLACES]);
        let mut note = |at: usize| {
            let &[a, b, c] = input[at..].first_chunk()?;
            let three = u32::from_be_bytes([0, a, b, c]);
            seen[(three.wrapping_mul(0x9e37_79b1) >> 18) as usize].replace(at)
        };
        let (mut literals, mut at) = (0, 0);
        while at < input.len() {
            let before = note(at).filter(|before| at - before <= DISTANCE_MAX);
            let len = before.map_or(0, |before| {
                let pairs = input[before..].iter().zip(&input[at..]).take(MATCH_MAX);
                pairs.take_while(|(one, other)| one == other).count()
            });
            if len < MATCH_MIN {
                at += 1;
                continue;
            }
            push_literals(&input[literals..at], &mut out);
            let [high, low] = ((at - before.unwrap() - 1) as u16).to_be_bytes();
            out.push(((len - 2).min(7) as u8) << 5 | high);
            out.extend(len.checked_sub(9).map(|more| more as u8));
            out.push(low);
            (at + 1..at + len).step_by(3).for_each(|inside| _ = note(inside));
            at += len;
            literals = at;
        }
        push_literals(&input[literals..], &mut out);
        (out.len() + SAVED_MIN < input.len()).then_some(out)
    }

    #[test]
    fn the_bytes_are_those_of_earlier_releases_whatever_was_compressed_before() {
        let mut seed = 7;
        let mut below = |bound: usize| crate::random::next(&mut seed) as usize % bound;
        for round in 0..600 {
            if round % 50 == 0 {
                SEEN.with_borrow_mut(|seen| seen.base = seen.base.max(u32::MAX - 20_000));
            }
            let (len, letters) = (below([40, 600, 20_000][round % 3]), 1 << below(9));
            let mut input = Vec::new();
            while input.len() < len {
                input.extend((0..=below(70)).map(|_| below(letters) as u8));
                let from = below(input.len());
                input.extend_from_within(from..input.len().min(from + below(4) * below(100)));
            }
            input.truncate(len);
            let mut out = Vec::new();
            let compressed = compress(&input, &mut out).then_some(out);
            assert_eq!(compressed, plainly_compressed(&input));
            assert!(compressed.is_none_or(|out| decompress(&out, len) == Some(input)));
        }
    }

    #[test]
    fn what_repeats_shrinks() {
        for input in [b"a".repeat(1000), b"abcabcabd".repeat(50), vec![0; 100_000]] {
            let mut out = b"before".to_vec();
            assert!(compress(&input, &mut out));
            assert!(out.len() < input.len() / 5, "{} of {}", out.len(), input.len());
            assert_eq!(decompress(&out[6..], input.len()), Some(input));
        }
        let mut out = Vec::new();
        assert!(!compress(b"nothing to gain", &mut out) && out.is_empty());
    }

    #[test]
    fn damage_is_seen() {
        assert_eq!(decompress(b"\x00", 1), None);
        assert_eq!(decompress(b"\x00a", 2), None);
        assert_eq!(decompress(b"\x00a\x20\x01", 4), None);
        assert_eq!(decompress(b"\x00a\x20\x00", 4), Some(b"aaaa".to_vec()));
        assert_eq!(decompress(b"\x00a\xe0\x00\x00", usize::MAX), None);
    }

    proptest! {
        #[test]
        fn comes_back(input in prop::collection::vec(0u8..4, 0..3000), again in 1usize..4) {
            for _ in 0..again {
                let mut out = Vec::new();
                if compress(&input, &mut out) {
                    prop_assert!(out.len() < input.len());
                    let back = decompress(&out, input.len());
                    prop_assert_eq!(back.as_ref(), Some(&input));
                }
            }
        }

        #[test]
        fn never_panics(input in prop::collection::vec(any::<u8>(), 0..200), len in 0usize..2000) {
            if let Some(out) = decompress(&input, len) {
                prop_assert_eq!(out.len(), len);
            }
        }
    }
}
