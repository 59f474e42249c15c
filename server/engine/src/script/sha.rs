//! The name of a script: the SHA-1 of its body.

use std::fmt;
use std::hash::{Hash, Hasher};

use data_encoding::HEXLOWER;
use sha1::{Digest, Sha1};

/// Forty lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sha([u8; Sha::LEN]);

impl Sha {
    /// Number of digits.
    pub const LEN: usize = 40;

    /// The name of the script `body`.
    #[must_use]
    pub fn of(body: &[u8]) -> Self {
        Self::from(Sha1::new_with_prefix(body))
    }

    /// Parses a name as a client writes it, in either case; `None` if it is invalid.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut hex: [u8; Self::LEN] = text.try_into().ok()?;
        hex.make_ascii_lowercase();
        // Without an early exit the digits are checked sixteen at a time.
        let is_digit = |byte: u8| (byte.wrapping_sub(b'0') < 10) | (byte.wrapping_sub(b'a') < 6);
        hex.iter().fold(true, |all, byte| all & is_digit(*byte)).then_some(Self(hex))
    }

    /// The digits.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; Self::LEN] {
        &self.0
    }

    /// The digits as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        // Invariant: the bytes are ASCII digits, so this never takes the fallback.
        std::str::from_utf8(&self.0).unwrap_or("")
    }
}

impl Hash for Sha {
    /// The digits are a hash already, so the first sixteen are enough.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(self.0.first_chunk().copied().map_or(0, u128::from_ne_bytes));
    }
}

impl From<Sha1> for Sha {
    fn from(sha: Sha1) -> Self {
        let mut hex = [0; Self::LEN];
        HEXLOWER.encode_mut(&sha.finalize(), &mut hex);
        Self(hex)
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sha({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_lower_case_and_read_in_any_case() {
        let sha = Sha::of(b"");
        assert_eq!(sha.as_str(), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
        assert_eq!(Sha::parse(sha.as_str().to_uppercase().as_bytes()), Some(sha));
        assert_eq!(Sha::parse(b"da39"), None);
        for byte in 0..=u8::MAX {
            let mut text = *sha.as_bytes();
            text[usize::from(byte) % Sha::LEN] = byte;
            assert_eq!(Sha::parse(&text).is_some(), byte.is_ascii_hexdigit(), "{byte}");
        }
    }
}
