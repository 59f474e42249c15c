//! Passwords. Only their SHA-256 is stored, as 64 hexadecimal digits.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// A password's hash as hexadecimal digits.
pub(super) type Hash = [u8; 64];

/// The hash of a password.
pub(super) fn hash(password: &[u8]) -> Hash {
    let mut digits = [0; 64];
    HEXLOWER.encode_mut(&Sha256::digest(password), &mut digits);
    digits
}

/// Parses a hash. Returns `None` unless it is exactly 64 lower-case digits.
pub(super) fn read(text: &[u8]) -> Option<Hash> {
    let digits: Hash = text.try_into().ok()?;
    let fits = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    digits.iter().all(fits).then_some(digits)
}

/// Compares in constant time, so that the duration does not reveal the first difference.
pub(super) fn is_same(a: &Hash, b: &Hash) -> bool {
    a.ct_eq(b).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_sha_256() {
        let expected = b"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(&hash(b"abc"), expected);
        assert_eq!(read(expected), Some(*expected));
        assert_eq!(read(&expected.to_ascii_uppercase()), None);
        assert_eq!(read(&expected[1..]), None);
        assert!(is_same(&hash(b"abc"), expected) && !is_same(&hash(b"abd"), expected));
    }
}
