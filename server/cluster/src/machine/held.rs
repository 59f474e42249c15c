//! Entries of the log that end the process while it applies them.
//!
//! The reason may be a bug, or memory that runs out. Every member gets the same entry, at every
//! start, so one such entry could end a cluster for good. Therefore a node that starts after a crash
//! records each entry of its log in the file `applying` before it replays it. An entry that has ended the process
//! twice in that way is not applied again. The node is then *held*: it votes and keeps the log, but its data
//! stays as it was before that entry. This lasts until the cluster agrees to skip the entry, which
//! is itself an entry of the log (`Proposal::Skip`), or until an operator has it applied once more.
//! A node is also held at an entry that only a newer release can apply.
//!
//! Invariant: only the log decides that an entry is skipped, and then every member skips it. What
//! one node alone has seen must never decide.

pub(crate) mod applying;
pub(crate) mod marks;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use holdfast_raft::log::LogStore;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::types::Entry;
use marks::Marks;
use openraft::EntryPayload;
use parking_lot::Mutex;

use crate::VERSION;
use crate::entry::batch::{Decoder, Proposal};
use crate::entry::outcome::Refusal;

/// An entry that ended the process this many times while it was applied is not applied again.
const DEATHS_MAX: u64 = 2;
/// Maximum number of bytes shown of each word of a command.
const WORD_LEN_MAX: usize = 48;

/// Why a node has stopped applying the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// The entry has repeatedly ended the process.
    Crashes,
    /// This node has applied an entry that the others have skipped, so its data differs.
    Diverged,
    /// The entry has this version of the protocol, which this release does not speak.
    TooNew(u8),
}

/// Where a node has stopped applying the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The log index of the entry.
    pub index: u64,
    /// The first words of its command.
    pub command: String,
    /// The reason.
    pub why: Why,
}

impl std::fmt::Display for Held {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { index, command, .. } = self;
        match self.why {
            Why::Crashes => write!(
                f,
                "this node stopped before entry {index} of the Raft log ({command}), because applying \
                 it has ended the process {DEATHS_MAX} times. RAFT.ENTRY SKIP {index} leaves the entry \
                 out on all members, RAFT.ENTRY RETRY {index} applies it once more"
            ),
            Why::Diverged => write!(
                f,
                "this node has applied entry {index} of the Raft log, which the other members have \
                 left out. Restart it; if it says so again, remove it on another member (RAFT.NODE \
                 REMOVE), delete its Raft directory and let it join anew"
            ),
            Why::TooNew(version) => write!(
                f,
                "this node stopped before entry {index} of the Raft log, which has version {version} of \
                 the protocol between members: this release ({VERSION}) speaks {OURS}. Install the \
                 release of the other members here; then it goes on by itself"
            ),
        }
    }
}

/// State that the state machine shares with the rest of the node.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    is_on: AtomicBool,
    held: Mutex<Option<Held>>,
    marks: Mutex<Option<Marks>>,
    /// A skipped entry that a snapshot should cover, so that no member gets it again; 0 for none.
    snapshot_wanted: AtomicU64,
}

impl Hold {
    /// Where this node has stopped, if it has.
    #[must_use]
    pub(crate) fn get(&self) -> Option<Held> {
        if self.is_on.load(Acquire) { self.held.lock().clone() } else { None }
    }

    /// The error for clients while the node is held.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.get().map(|held| Refusal::Failed(held.to_string()))
    }

    fn set(&self, held: Option<Held>) {
        if let Some(held) = &held {
            tracing::error!("{held}");
        }
        let is_on = held.is_some();
        *self.held.lock() = held;
        self.is_on.store(is_on, Release);
    }

    /// The entry that a snapshot should cover; 0 for none.
    pub(crate) fn snapshot_wanted(&self) -> u64 {
        self.snapshot_wanted.load(Relaxed)
    }

    /// Notes that a snapshot covers this entry.
    pub(crate) fn snapshot_made(&self, index: u64) {
        let _ = self.snapshot_wanted.compare_exchange(index, 0, Relaxed, Relaxed);
    }

    /// Records that applying this entry panicked, then ends the process as a crash would.
    fn abort(&self, entry: u64) -> ! {
        if let Some(marks) = &mut *self.marks.lock() {
            marks.begin(entry);
        }
        tracing::error!("applying entry {entry} of the Raft log panicked: the process ends");
        std::process::abort();
    }

    /// Records that the process ends on request, so that the entry being applied is not blamed.
    pub(crate) fn end(&self) {
        if let Some(marks) = self.marks.lock().take() {
            marks.close();
        }
    }
}

/// The state machine's side, which it asks before each entry.
pub(crate) struct Guard {
    hold: Arc<Hold>,
    log: LogStore,
    path: PathBuf,
    /// Entries that the cluster has agreed to skip.
    left_out: BTreeSet<u64>,
    /// Entries are recorded up to this index. A later one that ends the process is in the log at the next start.
    watched: Option<u64>,
    /// The last entry that was not applied because this node is held.
    last_not_applied: u64,
}

impl Guard {
    /// Opens the guard. Holds the node if earlier processes ended too often at the same entry.
    ///
    /// # Errors
    /// When a file cannot be read or is damaged.
    pub(crate) fn open(dir: &Path, log: LogStore) -> io::Result<Self> {
        let (marks, suspect) = Marks::open(&dir.join("applying"))?;
        let suspected = suspect.map_or(0, |suspect| suspect.index);
        let watched = marks.follows_crash.then(|| log.last_index().max(suspected));
        let hold = Arc::new(Hold::default());
        *hold.marks.lock() = Some(marks);
        let path = dir.join("skipped");
        let left_out = marks::read_left_out(&path)?;
        hold.snapshot_wanted.store(left_out.last().copied().unwrap_or(0), Relaxed);
        let guard = Self { hold, log, path, left_out, watched, last_not_applied: 0 };
        if let Some(suspect) = suspect.filter(|suspect| suspect.deaths >= DEATHS_MAX)
            && !guard.left_out.contains(&suspect.index)
        {
            let entry = guard.log.read(suspect.index, suspect.index + 1)?.pop();
            let command = entry.map_or_else(String::new, |entry| describe(&entry, suspect.item));
            guard.hold.set(Some(Held { index: suspect.index, command, why: Why::Crashes }));
        }
        Ok(guard)
    }

    /// The state that the rest of the node shares.
    #[must_use]
    pub(crate) fn hold(&self) -> &Arc<Hold> {
        &self.hold
    }

    /// Where the node has stopped, if it must not apply the entry at `index`.
    fn holds(&self, index: u64) -> Option<Held> {
        self.hold.get().filter(|held| held.why == Why::Diverged || index >= held.index)
    }

    fn begin(&mut self, index: u64) {
        let Some(last) = self.watched else { return };
        if index > last {
            self.watched = None;
            self.rest();
        } else if let Some(marks) = &mut *self.hold.marks.lock() {
            marks.begin(index);
        }
    }

    /// Records which proposal is being applied, if its entry has ended the process before.
    pub(crate) fn begin_item(&self, index: u64, item: u64) {
        if self.watched.is_some()
            && let Some(marks) = &mut *self.hold.marks.lock()
        {
            marks.begin_item(index, item);
        }
    }

    /// Notes that nothing is being applied.
    fn rest(&self) {
        if let Some(marks) = &mut *self.hold.marks.lock() {
            marks.rest();
        }
    }

    /// Records on disk that the cluster skips an entry. At the next start the log contains that
    /// entry before the one that skips it.
    fn note_left_out(&mut self, index: u64) -> io::Result<()> {
        self.left_out.insert(index);
        marks::write_left_out(&self.path, &self.left_out)
    }
}

/// The first words of the command in an entry's `item`th proposal. 0 means unknown: the first one.
fn describe(entry: &Entry, item: u64) -> String {
    let EntryPayload::Normal(batch) = &entry.payload else { return entry.payload.to_string() };
    let Ok((_, mut decoder)) = Decoder::new(&batch.0) else { return "unreadable".to_owned() };
    if decoder.records().is_ok_and(|records| records.is_some()) && decoder.rest().is_empty() {
        return "records of the leader".to_owned();
    }
    let mut number = 0;
    while let Ok(Some(proposal)) = decoder.next() {
        number += 1;
        if number < item {
            continue;
        }
        let words: Vec<&[u8]> = match &proposal {
            Proposal::Command | Proposal::Once(_) | Proposal::Settings | Proposal::User => {
                decoder.args.to_vec()
            }
            Proposal::Transaction { steps, .. } | Proposal::Across { steps, .. } => {
                steps.first().map_or(Vec::new(), |(_, args)| args.clone())
            }
            Proposal::ScriptLoad(body) => vec![*body],
            Proposal::ScriptFlush
            | Proposal::NewMember
            | Proposal::Skip(_)
            | Proposal::RaiseTokens(_)
            | Proposal::Ticket(..) => Vec::new(),
        };
        // The other words may be long or secret.
        let shown = words.iter().take(2).map(|word| {
            let shown = &word[..word.len().min(WORD_LEN_MAX)];
            let more = if shown.len() < word.len() { "..." } else { "" };
            format!("{}{more}", shown.escape_ascii().to_string().replace("\\'", "'"))
        });
        return shown.collect::<Vec<_>>().join(" ");
    }
    "no command".to_owned()
}
