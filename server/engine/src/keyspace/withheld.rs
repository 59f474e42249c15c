//! Tells replicas for how long they lack something: Redis's commands can carry neither locks nor delayed messages.
//!
//! The notice is an argument of PING, which every replica accepts, and which only Holdfast reads.

use super::told::Told;
use crate::command::Args;
use crate::time::{Date, DbIndex};
use crate::value::integer_text;

const LOCK: &str = "holdfast-lock-until:";
const MESSAGE: &str = "holdfast-message-due:";

/// What stays at the source of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withheld {
    /// A lock or a lease, which may last until then.
    Lock(Date),
    /// A delayed message, which is sent when it is due.
    Message(Date),
}

impl Withheld {
    /// The notice for replicas.
    #[must_use]
    pub fn told(self, db: DbIndex) -> Told {
        let text = match self {
            Self::Lock(until) => format!("{LOCK}{}", until.0),
            Self::Message(due) => format!("{MESSAGE}{}", due.0),
        };
        let mut told = Told::default();
        told.push(db, &[b"PING", text.as_bytes()]);
        told
    }

    /// Reads a notice; `None` for any other command.
    #[must_use]
    pub fn read(args: Args<'_>) -> Option<Self> {
        let [b"PING", text] = args else { return None };
        let time = |prefix: &str| integer_text(text.strip_prefix(prefix.as_bytes())?).map(Date);
        time(LOCK).map(Self::Lock).or_else(|| time(MESSAGE).map(Self::Message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_frozen() {
        for (withheld, text) in [
            (Withheld::Lock(Date(5)), "holdfast-lock-until:5"),
            (Withheld::Message(Date(7)), "holdfast-message-due:7"),
        ] {
            let (args, mut told) = ([b"PING", text.as_bytes()], Told::default());
            told.push(DbIndex(0), &args);
            assert_eq!(withheld.told(DbIndex(0)), told);
            assert_eq!(Withheld::read(&args), Some(withheld));
        }
        assert_eq!(Withheld::read(&[b"PING", b"hello"]), None);
    }
}
