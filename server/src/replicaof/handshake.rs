//! Logs in to a source and agrees with it on where the replication begins.

use super::wire::{Failure, Wire};
use crate::node::Node;
use crate::node::backlog::Named;
use crate::outbound::without_arguments;

/// The command with which a replica tells its source about itself.
pub(super) const REPLCONF: &[u8] = b"REPLCONF";
/// Length of the id of a history, in hex digits.
const HISTORY_LEN: usize = 40;

/// A position in the history of a source: everything before it is applied here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Position {
    /// The id of the history.
    pub(super) history: String,
    /// Number of its bytes that are applied.
    pub(super) offset: u64,
}

/// Where the replication begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Begin {
    /// At the position that was asked for. The source may have given the history a new id.
    Continue {
        /// The new id.
        history: Option<String>,
    },
    /// With a snapshot, which the source sends next. It contains everything up to this position.
    Snapshot(Position),
}

/// Authenticates and says what this replica supports.
pub(super) fn log_in(node: &Node, host: &str, wire: &mut Wire) -> Result<(), Failure> {
    wire.send(&[b"PING"])?;
    let answer = wire.line()?;
    // A source that asks for a password refuses PING, too.
    let asks = ["-NOAUTH", "-NOPERM", "-ERR operation not permitted"];
    if !answer.starts_with('+') && !asks.iter().any(|text| answer.starts_with(text)) {
        return Err(Failure::Lost(format!("it answered PING with '{answer}'")));
    }
    let (user, password) = (node.settings.masteruser(), node.settings.masterauth());
    if !password.is_empty() {
        wire.check_name(host)?;
        match user.is_empty() {
            true => wire.send(&[b"AUTH", &password])?,
            false => wire.send(&[b"AUTH", &user, &password])?,
        }
        let answer = wire.line()?;
        if !answer.starts_with('+') {
            let answer = without_arguments(&answer);
            return Err(Failure::Lost(format!("it refused masterauth: '{answer}'")));
        }
    }
    let port = node.settings.client_port().to_string();
    let about: [&[&[u8]]; 3] = [
        &[REPLCONF, b"listening-port", port.as_bytes()],
        &[REPLCONF, b"capa", b"eof", b"capa", b"psync2"],
        // Valkey sends no snapshot that has a type which this release of it lacks. We need its hashes
        // whose fields expire, and would rather name a key that we cannot read than only lose the link.
        &[REPLCONF, b"version", b"9.2.0"],
    ];
    let name: &[&[u8]] = &[b"CLIENT", b"SETNAME", Named::COPY];
    let is_copy = !node.mode().is_single() || node.settings.replica_priority() == 0;
    for command in about.into_iter().chain(is_copy.then_some(name)) {
        wire.send(command)?;
        let answer = wire.line()?;
        if !answer.starts_with('+') {
            // As in Redis, this is no reason to give up: old sources know fewer options.
            tracing::debug!("the source does not understand a part of the handshake: {answer}");
        }
    }
    Ok(())
}

/// Asks for the changes after `position`, or for a snapshot.
pub(super) fn begin(wire: &mut Wire, position: Option<&Position>) -> Result<Begin, Failure> {
    match position {
        // The source counts from 1: this is the first byte that is missing.
        Some(Position { history, offset }) => {
            let next = (offset + 1).to_string();
            wire.send(&[b"PSYNC", history.as_bytes(), next.as_bytes()])?;
        }
        None => wire.send(&[b"PSYNC", b"?", b"-1"])?,
    }
    let answer = wire.line()?;
    read_answer(&answer, position.is_some())
        .ok_or_else(|| Failure::Lost(format!("it answered PSYNC with '{answer}'")))
}

/// Reads the answer to PSYNC. `None` if it is an error or makes no sense.
fn read_answer(answer: &str, asked_to_continue: bool) -> Option<Begin> {
    let history = |text: &str| {
        let valid = text.len() == HISTORY_LEN && text.bytes().all(|b| b.is_ascii_alphanumeric());
        valid.then(|| text.to_owned())
    };
    let words: Vec<&str> = answer.split_ascii_whitespace().collect();
    match words[..] {
        ["+CONTINUE"] if asked_to_continue => Some(Begin::Continue { history: None }),
        ["+CONTINUE", id] if asked_to_continue => {
            Some(Begin::Continue { history: Some(history(id)?) })
        }
        ["+FULLRESYNC", id, offset] => {
            // Positions are signed numbers at the source.
            let offset = u64::try_from(offset.parse::<i64>().ok()?).ok()?;
            Some(Begin::Snapshot(Position { history: history(id)?, offset }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_to_psync() {
        let id = "0123456789abcdef0123456789abcdef01234567";
        let position = Position { history: id.to_owned(), offset: 12 };
        let full = format!("+FULLRESYNC {id} 12");
        assert_eq!(read_answer(&full, false), Some(Begin::Snapshot(position)));
        assert_eq!(read_answer("+CONTINUE", true), Some(Begin::Continue { history: None }));
        let renamed = Begin::Continue { history: Some(id.to_owned()) };
        assert_eq!(read_answer(&format!("+CONTINUE {id}"), true), Some(renamed));
        for wrong in [
            "+CONTINUE",
            "-NOMASTERLINK Can't SYNC while not connected with my master",
            "+FULLRESYNC",
            "+FULLRESYNC x 12",
            &format!("+FULLRESYNC {id} -1"),
            &format!("+FULLRESYNC {id} 99999999999999999999"),
            "",
        ] {
            assert_eq!(read_answer(wrong, false), None, "{wrong}");
        }
    }
}
