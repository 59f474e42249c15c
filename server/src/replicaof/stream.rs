//! Applies the changes that a source sends after its snapshot.
//!
//! Invariant: the position is that of the last command that was applied completely, so the source
//! never sends a change twice, nor leaves one out. Inside MULTI it stays before the MULTI.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_cluster::entry::batch::Items;
use holdfast_engine::command::Args;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{Date, DateOffset, DbIndex};
use holdfast_resp::CommandReader;

use super::apply::Applier;
use super::handshake::{Position, REPLCONF};
use super::kept::{Kept, Progress};
use super::repropose::submit;
use super::snapshot::Sequel;
use super::wire::{Arrived, Failure, Wire};
use super::withheld;
use crate::node::Node;
use crate::node::source::{Address, Stage, Turn};
use crate::session::Sender;

/// How often the source is told the position.
const ACK_EVERY: Duration = Duration::from_secs(1);
/// Commands to apply before REPLICAOF can end the replication.
const COMMANDS_PER_TURN: usize = 1024;
/// For how long changes wait at a time while the journal is behind.
const DISK_PAUSE: Duration = Duration::from_millis(2);
/// Maximum difference between the clocks of two servers.
const CLOCKS_DIFFER_MAX_MS: i64 = 60_000;

/// The earliest time that the source's clock may show now.
pub(super) fn earliest_at_source(node: &Node) -> Date {
    Date(node.clock.date().0 - CLOCKS_DIFFER_MAX_MS)
}

/// What remains of the stream from one connection to the next.
pub(super) struct Stream {
    turn: Turn,
    address: Address,
    applier: Applier,
    /// `None` if the data here is not that of the source.
    position: Option<Position>,
    /// Whether the position in the log of a cluster is not valid.
    differs: bool,
    /// The highest offset by which the source's dates have become the expiries here.
    date_offset: DateOffset,
    /// When the changes in the input were made.
    time: SourceTime,
    /// When the last read found everything that the source had sent; `None` if it did not.
    all_arrived_at: Option<Date>,
    /// Bytes of a transaction that is not complete.
    queued_len: u64,
    reader: CommandReader,
    /// Whether the source asks for the position.
    is_asked: bool,
}

impl Stream {
    pub(super) fn new(node: &Node, turn: Turn, address: &Address) -> Self {
        Self {
            turn,
            address: address.clone(),
            applier: Applier::new(node, address, DbIndex(0)),
            position: None,
            differs: false,
            date_offset: node.date_offset(),
            time: SourceTime::Relative,
            all_arrived_at: None,
            queued_len: 0,
            reader: CommandReader::new(0),
            is_asked: false,
        }
    }

    /// The position up to which everything is applied; `None` if a snapshot is needed.
    pub(super) fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    /// In a cluster, reads the position from the log: the outcome of the last batch may be unknown,
    /// and another node may have led.
    pub(super) fn recall(&mut self, node: &Node) -> Result<(), Failure> {
        if node.mode().raft().is_none() {
            return Ok(());
        }
        // A read would not wait for a batch that is in the log but not committed. An entry does.
        submit(node, Items::default())?;
        let kept = Kept::of(node).filter(|kept| kept.address == self.address);
        match kept.map(|kept| kept.progress) {
            Some(Progress::At(position, db, time)) if !self.differs => {
                self.time = time;
                self.applier = Applier::new(node, &self.address, db);
                self.position = Some(position);
            }
            _ => self.position = None,
        }
        Ok(())
    }

    /// Makes the next connection begin with a snapshot.
    pub(super) fn forget_position(&mut self, node: &Node) {
        node.source.update(self.turn, |link| link.may_take_over = false);
        self.position = None;
        self.differs = true;
        self.date_offset = node.date_offset();
    }

    /// Begins after a snapshot.
    pub(super) fn start(&mut self, node: &Node, position: Position, sequel: Sequel) {
        self.applier = Applier::new(node, &self.address, sequel.db);
        self.position = Some(position);
        self.differs = false;
        self.time = sequel.time;
        node.source.update(self.turn, |link| link.may_take_over = sequel.is_reversible);
    }

    /// Continues on a new connection. `history` is the new id of the source's history, if that has
    /// changed. The selected database is still the one of the last command.
    pub(super) fn resume(&mut self, node: &Node, history: Option<String>) {
        self.applier.resume(node);
        if let (Some(position), Some(history)) = (&mut self.position, history) {
            position.history = history;
        }
    }

    /// Applies changes for as long as the connection lasts. Returns why it ended.
    pub(super) fn apply_all(&mut self, node: &Arc<Node>, wire: &mut Wire) -> Failure {
        self.reader = CommandReader::new(node.settings.proto_max_bulk_len());
        self.queued_len = 0;
        self.all_arrived_at = None;
        // The first position is sent at once: only then does the source send what follows a
        // snapshot of unknown length.
        self.is_asked = true;
        self.show(node);
        node.source.update(self.turn, |link| {
            link.stage = Stage::Up;
            link.failure = None;
        });
        let mut told = Instant::now();
        loop {
            // A new copy helps only if this server's dates were set back. Otherwise its keys would expire earlier.
            self.date_offset = DateOffset(self.date_offset.0.max(node.date_offset().0));
            if self.date_offset.is_far_ahead_of(node.date_offset()) {
                return Failure::Differs("this server's dates were corrected".to_owned());
            }
            let applied = node.source.apply(self.turn, || self.apply_some(node, wire));
            let all = match applied {
                None => return Failure::Replaced,
                Some(Err(failure)) => return failure,
                Some(Ok(all)) => all,
            };
            self.show(node);
            if self.is_asked || told.elapsed() >= ACK_EVERY {
                let offset = self.position.as_ref().map_or(0, |position| position.offset);
                let offset = offset.to_string();
                if let Err(failure) = wire.send(&[REPLCONF, b"ACK", offset.as_bytes()]) {
                    return failure;
                }
                self.is_asked = false;
                told = Instant::now();
            }
            if all && let Err(failure) = self.read(node, wire) {
                return failure;
            }
        }
    }

    /// Reads more, and notes after which time it was sent.
    fn read(&mut self, node: &Node, wire: &mut Wire) -> Result<(), Failure> {
        let is_new = wire.input().is_empty();
        let arrived = wire.fill()?;
        // The rest of a command whose beginning was there before is older than that.
        if is_new
            && let Some(at) = self.all_arrived_at
            && self.time != SourceTime::Relative
        {
            self.time = SourceTime::After(at);
        }
        self.all_arrived_at = (arrived == Arrived::All).then(|| earliest_at_source(node));
        Ok(())
    }

    /// Shows the position in INFO.
    fn show(&self, node: &Node) {
        if let Some(position) = &self.position {
            node.source.update(self.turn, |link| {
                link.offset = position.offset;
                if link.history != position.history {
                    link.history.clone_from(&position.history);
                }
            });
        }
    }

    /// Applies complete commands of the input, up to a limit. Returns whether none is left.
    fn apply_some(&mut self, node: &Arc<Node>, wire: &mut Wire) -> Result<bool, Failure> {
        if let Some(error) = node.refusal(Sender::Source) {
            // The disk fails, for example. The position stays, so nothing is lost.
            return Err(Failure::Lost(format!("changes are refused here: {error}")));
        }
        if node.persist.journal.is_congested() {
            // The source keeps the changes meanwhile, and still gets acknowledgements.
            std::thread::sleep(DISK_PAUSE);
            return Ok(false);
        }
        self.applier.begin(node, self.time);
        let mut all = Ok(false);
        for _ in 0..COMMANDS_PER_TURN {
            all = self.apply_next(node, wire);
            if !matches!(all, Ok(false)) || self.applier.is_full() {
                break;
            }
        }
        // What was complete before an error counts.
        let ended = self.applier.end(node, self.position.as_ref(), self.time);
        let all = all?;
        ended.map(|()| all)
    }

    /// Applies the next command, if it is complete. Returns whether there is no further one.
    fn apply_next(&mut self, node: &Arc<Node>, wire: &mut Wire) -> Result<bool, Failure> {
        let (applier, is_asked) = (&mut self.applier, &mut self.is_asked);
        let read = self.reader.next(wire.input(), |args| apply(node, applier, is_asked, args));
        let (applied, len) = read.map_err(|error| {
            let text = String::from_utf8_lossy(&error.text()).into_owned();
            Failure::Differs(format!("it sent no valid command: {text}"))
        })?;
        applied.transpose()?;
        self.queued_len += len as u64;
        if !self.applier.is_in_transaction()
            && let Some(position) = &mut self.position
        {
            position.offset += std::mem::take(&mut self.queued_len);
        }
        Ok(len == 0)
    }
}

fn apply(
    node: &Arc<Node>,
    applier: &mut Applier,
    is_asked: &mut bool,
    args: Args<'_>,
) -> Result<(), Failure> {
    if args[0].eq_ignore_ascii_case(REPLCONF) {
        *is_asked |= args.get(1).is_some_and(|what| what.eq_ignore_ascii_case(b"GETACK"));
        return Ok(());
    }
    if withheld::note_command(node, args)? {
        return Ok(());
    }
    applier.run(node, args)
}
