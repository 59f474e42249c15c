//! BITOP: bitwise operations between strings.

use std::sync::Arc;

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::keyspace::View;
use holdfast_engine::record::{INLINE_VALUE_LEN_MAX, StringValue};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::Object;
use holdfast_engine::value::vector::vectorised;

use super::basic::{BYTES_PER_STEP, string_bytes};
use super::bits::len_of;
use crate::lock::spare_lock;
use crate::overwrite::OldType;

/// The operation on each byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// Bits of the first string that no other has.
    Diff,
    /// Bits of the others that the first has not.
    Diff1,
    /// Bits of the first that any of the others has.
    AndOr,
    /// Bits that exactly one string has.
    One,
}

/// The operations by name.
const OPERATIONS: [(&str, Operation); 8] = [
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("NOT", Operation::Not),
    ("DIFF", Operation::Diff),
    ("DIFF1", Operation::Diff1),
    ("ANDOR", Operation::AndOr),
    ("ONE", Operation::One),
];

impl Operation {
    fn parse(arg: &[u8]) -> Result<Self, CommandError> {
        OPERATIONS
            .into_iter()
            .find_map(|(name, operation)| is(arg, name).then_some(operation))
            .ok_or(CommandError::SYNTAX)
    }

    /// The error for a number of source keys that the operation does not take.
    fn check_sources(self, count: usize) -> Result<(), CommandError> {
        let error = match self {
            Self::Not if count != 1 => "ERR BITOP NOT must be called with a single source key.",
            Self::Diff if count < 2 => {
                "ERR BITOP DIFF must be called with at least two source keys."
            }
            Self::Diff1 if count < 2 => {
                "ERR BITOP DIFF1 must be called with at least two source keys."
            }
            Self::AndOr if count < 2 => {
                "ERR BITOP ANDOR must be called with at least two source keys."
            }
            _ => return Ok(()),
        };
        Err(CommandError::known(error))
    }

    /// Whether the first string has a role of its own. It is applied last, to the union of the
    /// others.
    const fn sets_first_apart(self) -> bool {
        matches!(self, Self::Diff | Self::Diff1 | Self::AndOr)
    }

    /// Combines another string with the result, which must be at least as long. Bytes beyond the
    /// end of the string count as zeros.
    fn apply(self, result: &mut [u8], bytes: &[u8]) {
        let (common, rest) = result.split_at_mut(bytes.len());
        match self {
            Self::And | Self::AndOr => combine(common, bytes, |to, from| to & from),
            Self::Or | Self::One => combine(common, bytes, |to, from| to | from),
            Self::Xor => combine(common, bytes, |to, from| to ^ from),
            Self::Not => combine(common, bytes, |_, from| !from),
            Self::Diff => combine(common, bytes, |to, from| from & !to),
            Self::Diff1 => combine(common, bytes, |to, from| to & !from),
        }
        if matches!(self, Self::And | Self::AndOr | Self::Diff) {
            rest.fill(0);
        }
    }
}

/// Replaces each part of `result` by what `bitwise` makes of it and of the same part of `bytes`, which is as long.
fn combine(result: &mut [u8], bytes: &[u8], bitwise: impl Fn(u64, u64) -> u64) {
    let (to_words, to_rest) = result.as_chunks_mut::<8>();
    let (words, rest) = bytes.as_chunks::<8>();
    vectorised(
        #[inline(always)]
        || {
            for (to, from) in to_words.iter_mut().zip(words) {
                *to = bitwise(u64::from_ne_bytes(*to), u64::from_ne_bytes(*from)).to_ne_bytes();
            }
        },
    );
    for (to, from) in to_rest.iter_mut().zip(rest) {
        *to = bitwise(u64::from(*to), u64::from(*from)) as u8;
    }
}

/// The result is made in blocks of this length, which stay in the processor's first cache.
const BLOCK_LEN: usize = 4096;

/// The result of an operation on strings, the longest of which has `len` bytes.
fn result_of(operation: Operation, strings: &[&[u8]], len: usize) -> Vec<u8> {
    // Among two strings, a bit that exactly one has is one in which they differ.
    let is_xor = operation == Operation::One && strings.len() <= 2;
    let operation = if is_xor { Operation::Xor } else { operation };
    // The block begins as a copy of the first string that is combined.
    let mut order = strings.to_vec();
    order.rotate_left(usize::from(operation.sets_first_apart()));
    let mut result = Vec::with_capacity(len);
    let mut repeated = Vec::new();
    for at in (0..len).step_by(BLOCK_LEN) {
        let end = len.min(at + BLOCK_LEN);
        let mut parts = order.iter().map(|bytes| &bytes[at.min(bytes.len())..end.min(bytes.len())]);
        let first = parts.next().unwrap_or_default();
        if operation == Operation::Not {
            vectorised(
                #[inline(always)]
                || result.extend(first.iter().map(|byte| !byte)),
            );
            continue;
        }
        result.extend_from_slice(first);
        result.resize(end, 0);
        let block = &mut result[at..];
        if operation == Operation::One {
            repeated.clear();
            repeated.resize(block.len(), 0);
            parts.for_each(|part| note_repeated(block, &mut repeated, part));
            Operation::Diff1.apply(block, &repeated);
        } else if operation.sets_first_apart() {
            let apart = parts.next_back().unwrap_or_default();
            parts.for_each(|part| Operation::Or.apply(block, part));
            operation.apply(block, apart);
        } else {
            parts.for_each(|part| operation.apply(block, part));
        }
    }
    result
}

/// Adds the bits of `bytes` to `seen`, and to `repeated` those that it had already.
fn note_repeated(seen: &mut [u8], repeated: &mut [u8], bytes: &[u8]) {
    vectorised(
        #[inline(always)]
        || {
            for ((seen, repeated), from) in seen.iter_mut().zip(repeated).zip(bytes) {
                *repeated |= *seen & from;
                *seen |= from;
            }
        },
    );
}

/// `BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]`: the length of
/// the result, which is that of the longest string. An empty result deletes the destination. O(N).
fn bitop(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let operation = Operation::parse(args[1])?;
    let (destination, sources) = (args[2], &args[3..]);
    operation.check_sources(sources.len())?;
    let mut len = 0;
    for key in sources {
        len = len.max(len_of(view, key)?);
    }
    view.expects(len / BYTES_PER_STEP * sources.len())?;
    let mut digits = vec![itoa::Buffer::new(); sources.len()];
    let strings = sources.iter().zip(&mut digits).map(|(key, digits)| {
        view.get(key).map_or(Ok(&[][..]), |record| string_bytes(record, digits))
    });
    let result = result_of(operation, &strings.collect::<Result<Vec<_>, _>>()?, len);
    spare_lock(view, destination)?;
    if len == 0 {
        if view.remove(destination, effects) {
            effects.changed(1);
            effects.event(EventClass::GENERIC, "del", view.db(), destination);
        }
        return Ok(Reply::Integer(0));
    }
    let old = OldType::of(view, destination, effects);
    if len <= INLINE_VALUE_LEN_MAX {
        view.set_string(destination, StringValue::Raw(&result), None, effects);
    } else {
        view.set_object(destination, Object::String(Arc::new(result.into())), None, effects);
    }
    old.report(view, destination, effects);
    effects.changed(1);
    effects.event(EventClass::STRING, "set", view.db(), destination);
    Ok(Reply::count(len))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("bitop", -4, Group::Bitmap, bitop)
    .keys(&[KeySpec::one(2, Access::Overwrite), KeySpec::range(3, -1, 1, Access::Read)])
    .flags(Flags::DENYOOM)
    .doc(
        "2.6.0",
        "O(N)",
        "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
        "Performs bitwise operations on multiple strings, and stores the result.",
    )
    .differs("Has DIFF, DIFF1, ANDOR and ONE, as Redis 8.2.")];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn events_are_redis_events() {
        Bench::new().check_events(&[
            ("SET a x", "0:new a, 0:set a", 1),
            ("BITOP OR d a none", "0:new d, 0:set d", 1),
            ("BITOP AND d none", "0:del d", 1),
            ("BITOP AND d none", "", 0),
        ]);
    }

    #[test]
    fn the_first_string_has_a_role_of_its_own() {
        let mut bench = Bench::new();
        // a = 1100 1100, b = 1010 1010, c = 0110 0000 and a second byte.
        let strings: [(&str, &[u8]); 3] = [("a", b"\xcc"), ("b", b"\xaa"), ("c", b"\x60\xff")];
        for (key, value) in strings {
            bench.run(&[b"SET".as_slice(), key.as_bytes(), value]);
        }
        bench.check(&[
            ("BITOP DIFF d a b c", "2"),
            ("GET d", "\"\\x04\\x00\""),
            ("BITOP DIFF1 d a b c", "2"),
            ("GET d", "\"\\\"\\xff\""),
            ("BITOP ANDOR d a b c", "2"),
            ("GET d", "\"\\xc8\\x00\""),
            ("BITOP ONE d a b c", "2"),
            ("GET d", "\"\\x06\\xff\""),
            ("BITOP ONE d a", "1"),
            ("BITOP DIFF d a", "-ERR BITOP DIFF must be called with at least two source keys."),
        ]);
    }

    #[test]
    fn long_strings_are_worked_through_whole() {
        let mut bench = Bench::new();
        let (a, b) = ("U".repeat(10_000), "f".repeat(5_000));
        bench.run(&["SET", "a", &a]);
        bench.run(&["SET", "b", &b]);
        bench.check(&[
            ("BITOP AND d a b", "10000"),
            ("BITCOUNT d", "10000"),
            ("GETRANGE d 4999 5001", "\"D\\x00\\x00\""),
            ("BITOP XOR d a b a", "10000"),
            ("GETRANGE d 4999 5001", "\"f\\x00\\x00\""),
            ("BITOP NOT d d", "10000"),
            ("GETRANGE d 4999 5001", "\"\\x99\\xff\\xff\""),
        ]);
    }

    #[test]
    fn every_block_has_the_bytes_of_a_plain_loop() {
        use super::{BLOCK_LEN, Operation};

        let mut state = 7u64;
        let mut random = move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize
        };
        for (name, operation) in super::OPERATIONS.into_iter().cycle().take(80) {
            let count = if operation == Operation::Not { 1 } else { 2 + random() % 3 };
            let mut string =
                |_: usize| (0..random() % (3 * BLOCK_LEN)).map(|_| random() as u8).collect();
            let strings: Vec<Vec<u8>> = (0..count).map(&mut string).collect();
            let len = strings.iter().map(Vec::len).max().unwrap();
            let plain = |at: usize| {
                let bytes = strings.iter().map(|bytes| bytes.get(at).copied().unwrap_or(0));
                let first = bytes.clone().next().unwrap();
                let others = bytes.clone().skip(1).fold(0, |all, byte| all | byte);
                let is_once = |bit: &u8| bytes.clone().filter(|byte| byte & bit != 0).count() == 1;
                match operation {
                    Operation::And => bytes.fold(0xff, |all, byte| all & byte),
                    Operation::Or => first | others,
                    Operation::Xor => bytes.fold(0, |all, byte| all ^ byte),
                    Operation::Not => !first,
                    Operation::Diff => first & !others,
                    Operation::Diff1 => !first & others,
                    Operation::AndOr => first & others,
                    Operation::One => (0..8).map(|bit| 1u8 << bit).filter(is_once).sum(),
                }
            };
            let strings: Vec<&[u8]> = strings.iter().map(Vec::as_slice).collect();
            assert!(
                super::result_of(operation, &strings, len).into_iter().eq((0..len).map(plain)),
                "{name}"
            );
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(2))]

        #[test]
        fn vector_code_combines_as_a_plain_loop_at_all_lengths_and_alignments(
            to in proptest::collection::vec(proptest::num::u8::ANY, 32 + 300),
            from in proptest::collection::vec(proptest::num::u8::ANY, 32 + 300),
        ) {
            use super::Operation;

            for (name, operation) in super::OPERATIONS {
                let plain = |to: u8, from: u8| match operation {
                    Operation::And | Operation::AndOr => to & from,
                    Operation::Or | Operation::One => to | from,
                    Operation::Xor => to ^ from,
                    Operation::Not => !from,
                    Operation::Diff => from & !to,
                    Operation::Diff1 => to & !from,
                };
                for start in 0..32 {
                    for len in 0..300 {
                        let from = &from[start * 7 % 32..][..len];
                        let mut result = to.clone();
                        operation.apply(&mut result[start..][..len], from);
                        let mut expected = to.clone();
                        for (to, from) in expected[start..].iter_mut().zip(from) {
                            *to = plain(*to, *from);
                        }
                        proptest::prop_assert_eq!(result, expected, "{} of {} from {}", name, len, start);
                    }
                }
            }
        }
    }
}
