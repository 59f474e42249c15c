//! The order of the clients that wait for a lock on servers without queues. No I/O, no clock.
//!
//! Waiters announce themselves on the channel of the lock's releases. All listeners hear the same
//! messages in the same order, so they agree on who is next, and only that client asks at once.
//! The order is advice: the servers alone decide who holds the lock.

use std::collections::VecDeque;

/// A release of a key is published on the channel with this name and the key. The release script
/// has the same text.
pub(crate) const CHANNEL: &[u8] = b"redlock:released:";
/// A waiter that others overtake this often has probably died. Once can be a matter of timing.
const OVERTAKEN_MAX: u8 = 2;
/// Bounds the memory if clients keep dying while the lock stays held.
const WAITERS_MAX: usize = 4096;
/// A waiter looks at the line again after each attempt, and far fewer are overtaken during one.
const FORGOTTEN_MAX: usize = 256;

/// What a waiter tells the others, with its random number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    Waits(u64),
    Holds(u64),
    Leaves(u64),
}

impl Notice {
    pub(crate) fn encode(self) -> String {
        match self {
            Self::Waits(id) => format!("waits {id}"),
            Self::Holds(id) => format!("holds {id}"),
            Self::Leaves(id) => format!("leaves {id}"),
        }
    }

    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let (word, id) = str::from_utf8(message).ok()?.split_once(' ')?;
        let id = id.parse().ok()?;
        match word {
            "waits" => Some(Self::Waits(id)),
            "holds" => Some(Self::Holds(id)),
            "leaves" => Some(Self::Leaves(id)),
            _ => None,
        }
    }
}

struct Waiter {
    id: u64,
    overtaken: u8,
}

/// What a client has heard about one lock.
#[derive(Default)]
pub(crate) struct Line {
    waiters: VecDeque<Waiter>,
    /// The latest waiters that were taken for dead.
    forgotten: VecDeque<u64>,
    releases: u64,
    /// Whether a waiter has taken the lock since the latest release.
    is_taken: bool,
    /// The node on which the channel is subscribed.
    node: Option<usize>,
}

impl Line {
    /// Starts afresh, because the subscription has begun on `node` or has ended.
    pub(crate) fn reset(&mut self, node: Option<usize>) {
        *self = Self { releases: self.releases, node, ..Self::default() };
    }

    pub(crate) fn note_release(&mut self) {
        self.releases += 1;
        self.is_taken = false;
    }

    pub(crate) fn note(&mut self, notice: Notice) {
        match notice {
            Notice::Waits(id) => {
                if self.waiters.len() == WAITERS_MAX {
                    self.waiters.pop_front();
                }
                self.waiters.push_back(Waiter { id, overtaken: 0 });
            }
            Notice::Holds(id) => {
                self.is_taken = true;
                // An unknown winner has waited since before this client began to listen.
                let ahead = self.position(id).unwrap_or(0);
                for waiter in self.waiters.iter_mut().take(ahead) {
                    waiter.overtaken += 1;
                    if waiter.overtaken == OVERTAKEN_MAX {
                        self.forgotten.push_front(waiter.id);
                    }
                }
                self.forgotten.truncate(FORGOTTEN_MAX);
                self.waiters.retain(|waiter| waiter.id != id && waiter.overtaken < OVERTAKEN_MAX);
            }
            Notice::Leaves(id) => self.waiters.retain(|waiter| waiter.id != id),
        }
    }

    /// Number of waiters ahead of this one, if it is in the line.
    pub(crate) fn position(&self, id: u64) -> Option<usize> {
        self.waiters.iter().position(|waiter| waiter.id == id)
    }

    /// Whether this waiter has recently lost its place, because others have overtaken it.
    pub(crate) fn has_forgotten(&self, id: u64) -> bool {
        self.forgotten.contains(&id)
    }

    pub(crate) fn waiters(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn releases(&self) -> u64 {
        self.releases
    }

    pub(crate) fn is_taken(&self) -> bool {
        self.is_taken
    }

    pub(crate) fn node(&self) -> Option<usize> {
        self.node
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_that_misses_two_turns_is_forgotten() {
        let mut line = Line::default();
        (1..=4).for_each(|id| line.note(Notice::Waits(id)));
        line.note(Notice::Holds(2));
        assert_eq!((line.position(1), line.position(4)), (Some(0), Some(2)));
        line.note(Notice::Holds(3));
        assert_eq!((line.position(1), line.position(4)), (None, Some(0)));
        assert_eq!([1, 2, 4].map(|id| line.has_forgotten(id)), [true, false, false]);
    }

    #[test]
    fn notices_keep_their_wire_format() {
        for (notice, text) in [
            (Notice::Waits(7), "waits 7"),
            (Notice::Holds(8), "holds 8"),
            (Notice::Leaves(9), "leaves 9"),
        ] {
            assert_eq!(notice.encode(), text);
            assert_eq!(Notice::decode(text.as_bytes()), Some(notice));
        }
    }
}
