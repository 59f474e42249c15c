//! Finds the end of a snapshot that arrives in pieces.

use bytes::BytesMut;

/// Length of the random bytes that end a snapshot of unknown length.
const MARK_LEN: usize = 40;

/// What the source says about a snapshot before it sends it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Announced {
    /// Its length in bytes.
    Len(u64),
    /// It ends with these bytes.
    Until([u8; MARK_LEN]),
}

/// A snapshot that is being received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bounds {
    announced: Announced,
    received: u64,
    is_complete: bool,
}

impl Bounds {
    /// Reads the line before a snapshot: `$length` or `$EOF:mark`. `None` if it is neither.
    #[must_use]
    pub fn announced(line: &str) -> Option<Self> {
        let told = line.strip_prefix('$')?;
        let announced = match told.strip_prefix("EOF:") {
            Some(mark) => Announced::Until(mark.as_bytes().try_into().ok()?),
            None => Announced::Len(told.parse().ok()?),
        };
        Some(Self { announced, received: 0, is_complete: false })
    }

    /// Length of the snapshot in bytes; `None` if the source does not know it.
    #[must_use]
    pub fn total(&self) -> Option<u64> {
        match self.announced {
            Announced::Len(len) => Some(len),
            Announced::Until(_) => None,
        }
    }

    /// Number of bytes that were taken.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Whether the whole snapshot was taken.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Removes from the input, and returns, what certainly belongs to the snapshot. At its end the
    /// mark is removed, too.
    pub fn take(&mut self, input: &mut BytesMut) -> BytesMut {
        let taken = match &self.announced {
            Announced::Len(total) => {
                let left = total - self.received;
                let len = usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
                self.is_complete = len as u64 == left;
                input.split_to(len)
            }
            // The source sends nothing after the mark until this server has answered. The last
            // bytes are held back, because they may be the beginning of the mark.
            Announced::Until(mark) => {
                self.is_complete = input.ends_with(mark);
                let taken = input.split_to(input.len().saturating_sub(MARK_LEN));
                if self.is_complete {
                    input.clear();
                }
                taken
            }
        };
        self.received += taken.len() as u64;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements() {
        let mark = "0123456789abcdef0123456789abcdef01234567";
        assert_eq!(Bounds::announced("$12").unwrap().total(), Some(12));
        assert_eq!(Bounds::announced(&format!("$EOF:{mark}")).unwrap().total(), None);
        for wrong in ["", "12", "$", "$-1", "$x", "$EOF:", "$EOF:abc", "-ERR no", "$1 2"] {
            assert_eq!(Bounds::announced(wrong), None, "{wrong}");
        }
    }
}
