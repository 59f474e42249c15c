//! Owner tokens, and random numbers for retry delays.

use std::fmt;
use std::sync::Arc;

use crate::base::error::Error;

/// Length of an owner token: 132 random bits, so that no two acquisitions ever share one. Holdfast
/// stores locks with owners of up to 22 bytes, and without a description, in half the memory.
const OWNER_LEN: usize = 22;
/// What a token consists of. Each character has 6 bits.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Owner token: identifies one acquisition on the servers. It has 22 letters, digits, `-` and `_`.
///
/// Every attempt has a new random token, so a release that arrives late or twice never touches the
/// next owner's lock.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Owner(Arc<str>);

impl Owner {
    pub(crate) fn random() -> Result<Self, Error> {
        let mut bytes = [0_u8; OWNER_LEN];
        getrandom::fill(&mut bytes).map_err(|e| Error::Randomness(e.to_string()))?;
        let text = bytes.map(|byte| ALPHABET[usize::from(byte & 63)]);
        Ok(Self(String::from_utf8_lossy(&text).into()))
    }

    /// The owner who occupies a lock in memory for a test. No random token is this short.
    pub(crate) fn stand_in() -> Self {
        Self("simulator".into())
    }

    /// The token as the servers store it.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Owner({})", self.0)
    }
}

/// A random number in `[0, 1)` for jitter; 0.5 if the system gives no random bytes.
pub(crate) fn random_fraction() -> f64 {
    getrandom::u32().map_or(0.5, |n| f64::from(n) / (f64::from(u32::MAX) + 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_long_and_unique() {
        let owners: std::collections::HashSet<_> =
            (0..1000).map(|_| Owner::random().unwrap()).collect();
        assert_eq!(owners.len(), 1000);
        assert!(owners.iter().all(|o| o.as_str().len() == OWNER_LEN));
    }

    #[test]
    fn fractions_stay_below_one() {
        assert!((0..1000).map(|_| random_fraction()).all(|f| (0.0..1.0).contains(&f)));
    }
}
