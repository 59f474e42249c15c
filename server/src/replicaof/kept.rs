//! What the members of a cluster share about their source: a setting in the log, which every batch
//! of changes moves on.

use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{Date, DbIndex};

use super::handshake::Position;
use crate::node::Node;
use crate::node::source::Address;

/// The name of the setting.
pub(super) const SETTING: &[u8] = b"replicaof-state";

/// How far the cluster has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// The data is not that of the source.
    Nothing,
    /// The source's snapshot is being written to the log. Clients see no data.
    Loading,
    /// Everything before this position is applied; this database is selected.
    At(Position, DbIndex, SourceTime),
}

/// The source of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Kept {
    pub(super) address: Address,
    pub(super) progress: Progress,
}

impl Kept {
    /// The source of this node's cluster, as of the log that this node has applied.
    pub(super) fn of(node: &Node) -> Option<Self> {
        Self::parse(std::str::from_utf8(&node.settings.replicaof_state()).ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split(' ').collect();
        let (host, port, progress) = match words[..] {
            [host, port] => (host, port, Progress::Nothing),
            [host, port, "loading"] => (host, port, Progress::Loading),
            [host, port, history, offset, db, time] => {
                let time = match time {
                    "relative" => SourceTime::Relative,
                    ms => SourceTime::After(Date(ms.parse().ok()?)),
                };
                let offset = offset.parse().ok()?;
                let position = Position { history: history.to_owned(), offset };
                (host, port, Progress::At(position, DbIndex(db.parse().ok()?), time))
            }
            _ => return None,
        };
        let address = Address { host: host.to_owned(), port: port.parse().ok()? };
        Some(Self { address, progress })
    }

    /// The value of the setting.
    pub(super) fn text(&self) -> String {
        let Address { host, port } = &self.address;
        match &self.progress {
            Progress::Nothing => format!("{host} {port}"),
            Progress::Loading => format!("{host} {port} loading"),
            Progress::At(Position { history, offset }, db, time) => {
                let time = match time {
                    SourceTime::After(at) => at.0.to_string(),
                    SourceTime::Relative => "relative".to_owned(),
                };
                format!("{host} {port} {history} {offset} {} {time}", db.0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_is_read_as_written() {
        let position = Position { history: "a".repeat(40), offset: u64::MAX };
        let times = [SourceTime::Relative, SourceTime::After(Date(5))];
        let at = times.map(|time| Progress::At(position.clone(), DbIndex(7), time));
        for progress in [Progress::Nothing, Progress::Loading].into_iter().chain(at) {
            let address = Address { host: "::1".to_owned(), port: 6379 };
            let kept = Kept { address, progress };
            assert_eq!(Kept::parse(&kept.text()), Some(kept));
        }
        for wrong in ["", "a", "a x", "a 1 x", "a 1 x y z", "a 1 x 1 99999 5"] {
            assert_eq!(Kept::parse(wrong), None, "{wrong}");
        }
    }
}
