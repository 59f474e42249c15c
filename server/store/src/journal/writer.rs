//! The thread that writes and syncs the journal.
//!
//! Each round writes the queued records and wakes the waiting clients. With `always` it syncs them before
//! that, and the next group gathers during the sync. With `everysec` another thread syncs once per second, so
//! that no client waits for it.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use holdfast_alloc::buffers::{Buffer, Charge};

use super::gather::Gathering;
use super::log_file::LogFile;
use super::queue::{Journal, OnFailure, Policy};

impl Journal {
    /// Starts recording to `file`. From now on [`Journal::append`] may be called.
    ///
    /// # Errors
    /// When the writer thread cannot be started.
    pub fn start(
        self: &Arc<Self>,
        file: LogFile,
        policy: Policy,
        on_failure: OnFailure,
    ) -> std::io::Result<()> {
        {
            // Records queued since an earlier journal ended are covered by this one's base
            // snapshot.
            let mut queue = self.queue.lock();
            queue.begin += queue.bytes.len() as u64;
            queue.bytes.clear();
            (queue.stop, queue.switch) = (false, None);
            self.appended.store(queue.begin, Release);
            self.written.store(queue.begin, Release);
            self.durable.store(queue.begin, Release);
        }
        self.failing.store(false, Release);
        self.note_current(&file);
        let journal = Arc::clone(self);
        let thread = std::thread::Builder::new()
            .name("journal".to_owned())
            .spawn(move || run(&journal, file, &*on_failure))?;
        *self.thread.lock() = Some(thread);
        self.policy.store(policy as u8, Release);
        Ok(())
    }

    fn note_current(&self, file: &LogFile) {
        self.file_len.store(file.len(), Release);
        *self.current.lock() = Some((file.number(), Arc::clone(file.handle())));
    }
}

/// A buffer that a burst has made larger than this is given back.
const KEPT_LEN_MAX: usize = 8 << 20;
/// How often `everysec` syncs.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Delay before a failed write is retried.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A sync slower than this is counted as delayed.
const SYNC_SLOW: Duration = Duration::from_secs(2);

/// Writes the queue until the journal is stopped. Calls `on_failure(true)` when writing fails and
/// `on_failure(false)` when it works again.
pub(super) fn run(journal: &Arc<Journal>, mut file: LogFile, on_failure: &dyn Fn(bool)) {
    let (mut taken, mut frames) = (Vec::new(), Vec::new());
    let (mut taken_charge, mut frames_charge) = (Charge::default(), Charge::default());
    let mut syncs = Syncs { journal, last: Instant::now(), running: None };
    let mut gathering = Gathering::default();
    loop {
        let next = take(journal, &mut taken, &mut taken_charge, syncs.next_periodic());
        if !taken.is_empty() {
            let _growing = Buffer::Journal.growing();
            if file.has_room() {
                // Two frames over preallocated zeros must never be unsynced at once, as they could be
                // after a change of the policy.
                syncs.complete(&file);
            }
            if !write_until_it_works(journal, &mut file, &taken, &mut frames, on_failure) {
                return;
            }
            journal.tap.push(journal.written(), &taken);
            journal.written.fetch_add(taken.len() as u64, Release);
            journal.file_len.store(file.len(), Release);
            taken.clear();
            for (buffer, charge) in
                [(&mut taken, &mut taken_charge), (&mut frames, &mut frames_charge)]
            {
                if buffer.capacity() > KEPT_LEN_MAX {
                    *buffer = Vec::new();
                }
                charge.set(Buffer::Journal, buffer.capacity());
            }
        }
        let mut took = Duration::ZERO;
        if synced_at_once(journal) || !matches!(next, Next::GoOn) {
            took = syncs.complete(&file);
        } else {
            syncs.begin_periodic(&file);
        }
        let waited = journal.wake_waiters();
        match next {
            Next::GoOn => gathering.gather(waited, took, |goal| journal.wait_for_clients(goal)),
            Next::Switch(other) => {
                file.close();
                journal.older_len.fetch_add(file.len(), Relaxed);
                file = other;
                journal.note_current(&file);
                // Wakes clients whose target the switch has made reachable.
                journal.wake_waiters();
            }
            Next::Stop => return file.close(),
        }
    }
}

/// The writer's syncs. Invariant: at most one runs at a time, because only one would be told of an error.
struct Syncs<'a> {
    journal: &'a Arc<Journal>,
    last: Instant,
    running: Option<JoinHandle<()>>,
}

impl Syncs<'_> {
    fn is_needed(&self) -> bool {
        self.journal.durable() < self.journal.written()
    }

    /// When `everysec` wants the next sync.
    fn next_periodic(&self) -> Option<Instant> {
        let is_periodic = self.journal.policy.load(Acquire) == Policy::EverySecond as u8;
        (is_periodic && self.is_needed()).then(|| self.last + SYNC_EVERY)
    }

    /// Begins that sync if it is due, and does not wait for it.
    fn begin_periodic(&mut self, file: &LogFile) {
        if self.next_periodic().is_none_or(|due| Instant::now() < due) {
            return;
        }
        self.last = Instant::now();
        if self.running.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let journal = Arc::clone(self.journal);
        let handle = Arc::clone(file.handle());
        let spawned =
            std::thread::Builder::new().name("journal-sync".to_owned()).spawn(move || {
                sync(&journal, &handle);
                journal.wake_waiters();
            });
        match spawned {
            Ok(thread) => self.running = Some(thread),
            // At a limit on threads, clients have to wait for the sync.
            Err(_) => _ = self.complete(file),
        }
    }

    /// Returns once all that was written is synced. Tells how long its own sync took.
    fn complete(&mut self, file: &LogFile) -> Duration {
        if let Some(thread) = self.running.take() {
            assert!(thread.join().is_ok(), "Invariant: a sync never panics");
        }
        if !self.is_needed() {
            return Duration::ZERO;
        }
        let took = sync(self.journal, file.handle());
        self.last = Instant::now();
        took
    }
}

/// Whether each group is synced before the next is written.
fn synced_at_once(journal: &Journal) -> bool {
    journal.policy.load(Acquire) == Policy::Always as u8
}

/// What follows a group of records.
enum Next {
    GoOn,
    Switch(LogFile),
    Stop,
}

/// Takes the queued records. Waits for some if there are none, but at most until the next sync is
/// due.
fn take(
    journal: &Journal,
    taken: &mut Vec<u8>,
    charge: &mut Charge,
    sync_at: Option<Instant>,
) -> Next {
    let mut queue = journal.queue.lock();
    while queue.bytes.is_empty() && queue.switch.is_none() && !queue.stop && !queue.nudged {
        queue.asleep = true;
        let timed_out = match sync_at {
            Some(at) => journal.wake.wait_until(&mut queue, at).timed_out(),
            None => {
                journal.wake.wait(&mut queue);
                false
            }
        };
        if timed_out {
            break;
        }
    }
    (queue.asleep, queue.nudged) = (false, false);
    if let Some((position, file)) = queue.switch.take() {
        let before = usize::try_from(position - queue.begin).unwrap_or(usize::MAX);
        let before = before.min(queue.bytes.len());
        taken.extend(queue.bytes.drain(..before));
        queue.begin = position;
        return Next::Switch(file);
    }
    std::mem::swap(taken, &mut queue.bytes);
    queue.begin += taken.len() as u64;
    charge.set(Buffer::Journal, taken.capacity());
    queue.note_size();
    if queue.stop { Next::Stop } else { Next::GoOn }
}

/// Writes `records`, retrying after errors. Returns `false` if the journal is stopped before that
/// succeeds.
fn write_until_it_works(
    journal: &Journal,
    file: &mut LogFile,
    records: &[u8],
    frames: &mut Vec<u8>,
    on_failure: &dyn Fn(bool),
) -> bool {
    let mut failed = false;
    while let Err(error) = file.write(records, frames, synced_at_once(journal)) {
        if !failed {
            tracing::error!(
                "Error writing to the journal: {error}. Changes are refused until it works again; \
                 nothing acknowledged is lost"
            );
            *journal.failure.lock() = error.to_string();
            journal.failing.store(true, Release);
            on_failure(true);
            journal.wake_waiters();
            failed = true;
        }
        if journal.queue.lock().stop {
            tracing::error!(
                "the last changes ({} bytes) could not be written to the journal",
                records.len()
            );
            return false;
        }
        std::thread::sleep(RETRY_AFTER);
    }
    if failed {
        tracing::warn!("the journal can be written to again");
        journal.failing.store(false, Release);
        on_failure(false);
    }
    true
}

/// Syncs, and returns how long that took.
fn sync(journal: &Journal, file: &File) -> Duration {
    let position = journal.written();
    let began = Instant::now();
    journal.syncing.store(true, Relaxed);
    if let Err(error) = file.sync_data() {
        // After a failed fsync the kernel may have dropped the unwritten pages, and a later fsync
        // would report success.
        tracing::error!(
            "the journal could not be synced: {error}. The process exits, because it cannot \
             know what is on disk. Check the disk and start again"
        );
        std::process::exit(1);
    }
    journal.durable.fetch_max(position, AcqRel);
    journal.syncing.store(false, Relaxed);
    let took = began.elapsed();
    journal.syncs.note(took);
    if took > SYNC_SLOW {
        journal.delayed_syncs.fetch_add(1, Relaxed);
        tracing::warn!("a sync of the journal took {} ms", took.as_millis());
    }
    took
}
