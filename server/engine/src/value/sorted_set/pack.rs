//! The small encoding: member, score, member, score … in ascending order, in one listpack.
//!
//! A whole-number score is stored as an integer, so -0 becomes 0, as in Redis. Any other score is
//! stored as a letter that gives its width, then its bits.

use super::super::listpack::{Entry, Listpack, Packed};
use super::bound::Bound;

/// Whole numbers up to this one are stored as integers. The bound is Redis's.
const WHOLE_MAX: f64 = (i64::MAX / 2) as f64;
/// Marks a score that is exact as a single-precision number: four bytes follow.
const SINGLE: u8 = b's';
/// Marks any other score: eight bytes follow.
const DOUBLE: u8 = b'd';

/// A score, encoded as an entry.
pub(super) struct PackedScore {
    bytes: [u8; 9],
    len: usize,
    whole: Option<i64>,
}

impl PackedScore {
    #[inline]
    pub(super) fn new(score: f64) -> Self {
        let (mut bytes, mut len, mut whole) = ([DOUBLE; 9], 9, None);
        if score.abs() <= WHOLE_MAX && score as i64 as f64 == score {
            whole = Some(score as i64);
        } else if f64::from(score as f32) == score {
            bytes[0] = SINGLE;
            bytes[1..5].copy_from_slice(&(score as f32).to_le_bytes());
            len = 5;
        } else {
            bytes[1..].copy_from_slice(&score.to_le_bytes());
        }
        Self { bytes, len, whole }
    }

    #[inline]
    pub(super) fn packed(&self) -> Packed<'_> {
        match self.whole {
            Some(number) => Packed::integer(number),
            None => Packed::new(&self.bytes[..self.len]),
        }
    }
}

#[inline]
pub(super) fn score_of(entry: Entry<'_>) -> f64 {
    match entry {
        Entry::Integer(number) => number as f64,
        Entry::Bytes(&[SINGLE, a, b, c, d]) => f64::from(f32::from_le_bytes([a, b, c, d])),
        Entry::Bytes(&[DOUBLE, a, b, c, d, e, f, g, h]) => {
            f64::from_le_bytes([a, b, c, d, e, f, g, h])
        }
        Entry::Bytes(_) => unreachable!("Invariant: every second entry of a sorted set is a score"),
    }
}

/// The listpack of sorted elements; `None` if they might not fit its format.
pub(super) fn of_sorted(elements: &[(Entry<'_>, f64)]) -> Option<Listpack> {
    let scores: Vec<_> = elements.iter().map(|(_, score)| PackedScore::new(*score)).collect();
    Listpack::of((0..2 * elements.len()).map(|index| match index % 2 {
        0 => Packed::from(elements[index / 2].0),
        _ => scores[index / 2].packed(),
    }))
}

/// The index of the member's entry, and its score.
#[inline]
pub(super) fn find(pack: &Listpack, member: &[u8]) -> Option<(usize, f64)> {
    pack.find_pair(&Packed::new(member)).map(|(index, score)| (index, score_of(score)))
}

/// The elements in order.
pub(super) fn elements(pack: &Listpack) -> impl Iterator<Item = (Entry<'_>, f64)> {
    let mut entries = pack.iter();
    std::iter::from_fn(move || Some((entries.next()?, score_of(entries.next()?))))
}

/// Number of elements before `bound`.
pub(super) fn rank(pack: &Listpack, bound: Bound<'_>) -> usize {
    elements(pack)
        .take_while(|(member, score)| {
            let text = &mut itoa::Buffer::new();
            match bound {
                Bound::Below(limit) => *score < limit,
                Bound::UpTo(limit) => *score <= limit,
                Bound::LexBelow(limit) => member.text(text) < limit,
                Bound::LexUpTo(limit) => member.text(text) <= limit,
                Bound::Element(at, name) => *score < at || *score == at && member.text(text) < name,
            }
        })
        .count()
}

/// Adds an element that does not exist.
pub(super) fn insert(pack: &mut Listpack, member: &[u8], score: f64) {
    let encoded = PackedScore::new(score);
    let (first, second) = (Packed::new(member), encoded.packed());
    if pack.memory_len() == 0 {
        *pack = Listpack::pair(&first, &second);
        return;
    }
    pack.reserve(first.packed_len() + second.packed_len());
    // Scores are often times, and so ascend.
    if pack.last().is_some_and(|last| score_of(last) < score) {
        pack.push_back_packed(&first);
        return pack.push_back_packed(&second);
    }
    let index = 2 * rank(pack, Bound::Element(score, member));
    pack.insert_packed(index, &first);
    pack.insert_packed(index + 1, &second);
}
