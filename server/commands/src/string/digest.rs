//! DIGEST, and what SET and DELEX compare a string with.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::is;
use holdfast_engine::keyspace::View;
use holdfast_engine::reply::{CommandResult, Reply};
use xxhash_rust::xxh3::xxh3_64;

use super::basic::{BYTES_PER_STEP, string_bytes};

/// Length of a digest: 64 bits in hexadecimal digits.
const DIGEST_LEN: usize = 16;

/// The XXH3 hash of a string as 16 lower-case hexadecimal digits.
fn digest_of(bytes: &[u8]) -> String {
    format!("{:016x}", xxh3_64(bytes))
}

/// What a condition compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    Value,
    Digest,
}

/// The options that compare a string: their name, subject, and whether the two must be equal.
const OPTIONS: [(&str, Subject, bool); 4] = [
    ("IFEQ", Subject::Value, true),
    ("IFNE", Subject::Value, false),
    ("IFDEQ", Subject::Digest, true),
    ("IFDNE", Subject::Digest, false),
];

/// A condition on the present value of a string: `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison<'a> {
    subject: Subject,
    wants_equal: bool,
    with: &'a [u8],
}

impl<'a> Comparison<'a> {
    /// Reads `option` and its value; `None` if it is another option.
    ///
    /// # Errors
    /// That of `value`.
    pub(super) fn read(
        option: &[u8],
        value: impl FnOnce() -> Result<&'a [u8], CommandError>,
    ) -> Result<Option<Self>, CommandError> {
        let found = OPTIONS.into_iter().find(|(name, _, _)| is(option, name));
        let Some((_, subject, wants_equal)) = found else { return Ok(None) };
        Ok(Some(Self { subject, wants_equal, with: value()? }))
    }

    /// Whether the condition holds for a string.
    ///
    /// # Errors
    /// If a digest has the wrong length. As in Redis, that is not noticed for a missing key.
    pub(super) fn holds(self, bytes: &[u8]) -> Result<bool, CommandError> {
        let equal = match self.subject {
            Subject::Value => bytes == self.with,
            Subject::Digest if self.with.len() != DIGEST_LEN => {
                return Err(CommandError::known("ERR must be exactly 16 hexadecimal characters"));
            }
            Subject::Digest => digest_of(bytes).as_bytes().eq_ignore_ascii_case(self.with),
        };
        Ok(equal == self.wants_equal)
    }

    /// Whether the value must differ, which a missing one does.
    pub(super) const fn wants_difference(self) -> bool {
        !self.wants_equal
    }
}

/// `DIGEST key`: the XXH3 hash of the string as 16 hexadecimal digits; nil if the key does not
/// exist. O(N) in the length of the string.
fn digest(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let Some(record) = view.get(args[1]) else { return Ok(Reply::Nil) };
    let mut digits = itoa::Buffer::new();
    let bytes = string_bytes(record, &mut digits)?;
    view.expects(bytes.len() / BYTES_PER_STEP)?;
    Ok(Reply::bulk(digest_of(bytes).as_bytes()))
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::read("digest", 2, Group::String, digest)
    .keys(&[KeySpec::one(1, Access::Read)])
    .flags(Flags::FAST)
    .doc(
        "8.4.0",
        "O(N) where N is the length of the string value.",
        "key",
        "Returns the hash digest of a string value as a hexadecimal string.",
    )
    .differs("Not in Redis 7.2; as Redis 8.4.")];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn digests_are_those_of_redis() {
        let mut bench = Bench::new();
        bench.run(&["SET", "k", "Hello world"]);
        bench.check(&[
            ("DIGEST k", "\"b6acb9d84a38ff74\""),
            ("DIGEST none", "nil"),
            ("SET k 1 IFDEQ 0000000000000000", "nil"),
            ("SET k 1 IFDEQ B6ACB9D84A38FF74", "OK"),
            ("SET none 1 IFDEQ b6acb9d84a38ff74", "nil"),
            ("SET none 1 IFDNE b6acb9d84a38ff74", "OK"),
            ("DELEX none IFDEQ b6acb9d84a38ff74", "0"),
            ("DELEX none IFDNE b6acb9d84a38ff74", "1"),
            ("SET k 1 IFDEQ 12", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET k 1 IFDEQ", "-ERR syntax error"),
        ]);
    }
}
