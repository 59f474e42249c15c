//! One server as the source of a backup: an RDB file, and then the records of its journal.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_alloc::buffers::Buffer;
use holdfast_backup::{Changes, Error, Relation, Segment, Time};
use holdfast_cluster::digest;
use holdfast_engine::keyspace::ShardId;
use holdfast_engine::time::{ClockMillis, Date, DateOffset};
use holdfast_store::files;
use parking_lot::Mutex;

use super::format::{Position, Records};
use super::history::History;
use crate::node::{Node, random_u64};
use crate::persistence::saves::{Reader, snapshot_for_client};

/// Has the id by which a backup knows its server.
const ID_FILE: &str = "holdfast-backup-id";
/// The time for digests in each segment, and the least time from one round over all shards to the next.
const DIGEST_TIME: Duration = Duration::from_millis(10);
const DIGEST_PERIOD: Duration = Duration::from_secs(60);
/// A digest leaves out the keys that expire this soon, because their removal has no record.
const EXPIRY_MARGIN_MS: i64 = 60_000;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The id of this server. The first call on a directory chooses it.
pub(super) fn owner(node: &Node) -> io::Result<u64> {
    let path = node.persist.state_dir().join(ID_FILE);
    if !path.exists() {
        files::replace(&path, |file| writeln!(file, "{:016x}", random_u64()))?;
    }
    u64::from_str_radix(std::fs::read_to_string(&path)?.trim(), 16)
        .map_err(|_| io::Error::other(format!("{} is damaged", path.display())))
}

pub(super) struct Journaled {
    node: Arc<Node>,
    run: u64,
    round: Mutex<Round>,
    history: Mutex<History>,
    /// Invariant: a chain has one offset of dates, so its times ascend.
    date_offset: Mutex<DateOffset>,
}

/// A way through all shards.
#[derive(Default)]
struct Round {
    /// When it began, and the journal's position then.
    began: Option<(Instant, u64)>,
    left: Vec<ShardId>,
}

/// A file that another thread is still writing.
struct Awaited(Option<JoinHandle<io::Result<File>>>, Option<File>);

impl Read for Awaited {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1 = self.0.take().and_then(|thread| thread.join().ok()).transpose()?.or(self.1.take());
        self.1
            .as_mut()
            .ok_or_else(|| io::Error::other("the snapshot was not written"))?
            .read(buffer)
    }
}

impl Journaled {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
            run: random_u64(),
            round: Mutex::default(),
            date_offset: node.date_offset().into(),
            history: History::read(&node.persist.state_dir()).into(),
        }
    }

    pub(super) fn relation(&self, segment: &Segment) -> Relation {
        // The release that wrote version 1 kept no history.
        let position = segment.fingerprint().and(Position::decode(&segment.position).ok());
        position.map_or(Relation::Unknown, |position| self.history.lock().relation(position))
    }

    /// Returns at the cut of a snapshot, with its time, its position and its file.
    pub(super) fn snapshot(&self) -> io::Result<(Date, Vec<u8>, Box<dyn Read + Send>)> {
        let (node, (tell, cut)) = (Arc::clone(&self.node), mpsc::channel());
        let thread = std::thread::Builder::new().name("snapshot".into()).spawn(move || {
            snapshot_for_client(&node, Reader::AnyRedis, String::new(), || {
                let offset = node.persist.journal.appended();
                node.persist.journal.tap.begin(offset);
                node.persist.record_limits(&node.replica.engine);
                let _ = tell.send((node.date(), offset));
            })
        })?;
        let mut file = Awaited(Some(thread), None);
        let (time, offset) = cut
            .recv()
            .map_err(|gone| file.read(&mut []).err().unwrap_or(io::Error::other(gone)))?;
        *self.round.lock() = Round::default();
        let position = Position { run: self.run, offset, digests: 0 };
        self.history.lock().note(position)?;
        Ok((time, position.encode(), Box::new(file)))
    }

    pub(super) fn changes(&self, position: &[u8]) -> Result<Changes, Error> {
        let from = Position::decode(position)
            .ok()
            .filter(|of| of.run == self.run)
            .ok_or_else(|| Error::Gap("the server has restarted".into()))?;
        let (journal, digests) = (&self.node.persist.journal, self.digests());
        let (time, end, began) = (Time(self.node.date().0), journal.appended(), Instant::now());
        journal.release();
        while journal.written() < end {
            if began.elapsed() > WRITE_TIMEOUT {
                return Err(Error::Unavailable("the journal is not being written".into()));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let bytes = journal.tap.take(from.offset).ok_or_else(|| {
            Error::Gap("the store has fallen too far behind, or the journal has begun anew".into())
        })?;
        let offset = self.node.date_offset();
        if std::mem::replace(&mut *self.date_offset.lock(), offset) != offset {
            return Err(Error::Gap("the server's dates were corrected".into()));
        }
        let position = Position {
            offset: from.offset + bytes.len() as u64,
            digests: from.digests + digests.len() as u64,
            ..from
        };
        // The tap gives its records only once, so no second try could have them.
        self.history.lock().note(position).map_err(|error| Error::Gap(error.to_string()))?;
        let records = Records { offset: from.offset, digests, bytes: &bytes };
        Ok(Changes {
            records: Bytes::from_owner(Buffer::Backup.vec(|| records.encode())),
            position: position.encode(),
            fingerprint: Vec::new(),
            time: Some(time),
            token: self.node.replica.engine.keyspace().locks().token(),
        })
    }

    fn digests(&self) -> Vec<(u64, Vec<u8>)> {
        let (node, mut round, mut digests, began) =
            (&self.node, self.round.lock(), Vec::new(), Instant::now());
        let (engine, journal) = (&node.replica.engine, &node.persist.journal);
        if round.left.is_empty()
            && engine.keyspace().used_shards().next().is_some()
            && round.began.is_none_or(|(at, offset)| {
                at.elapsed() > DIGEST_PERIOD && offset != journal.appended()
            })
        {
            *round = Round {
                began: Some((began, journal.appended())),
                left: engine.keyspace().used_shards().collect(),
            };
        }
        while began.elapsed() < DIGEST_TIME
            && let Some(place) = round.left.last()
            && digest::of_shard(
                engine,
                *place,
                ClockMillis(node.now().0 + EXPIRY_MARGIN_MS),
                |of| digests.push((journal.appended(), of.to_vec())),
            )
            .is_ok()
        {
            round.left.pop();
        }
        digests
    }
}
