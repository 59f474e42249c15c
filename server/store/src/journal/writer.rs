//! The thread that writes and syncs the journal.
//!
//! With `always`, each round writes the queued records, syncs them and wakes the waiting clients;
//! the next group gathers during the sync. Otherwise it writes once per millisecond, so that
//! commands seldom have to wake it, and with `everysec` it syncs once per second.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::{Duration, Instant};

use holdfast_alloc::buffers::{Buffer, Charge};

use super::gather;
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
        self.number.store(file.number(), Release);
        self.file_len.store(file.len(), Release);
        let journal = Arc::clone(self);
        let thread = std::thread::Builder::new()
            .name("journal".to_owned())
            .spawn(move || run(&journal, file, &*on_failure))?;
        *self.thread.lock() = Some(thread);
        self.policy.store(policy as u8, Release);
        Ok(())
    }
}

/// A buffer that a burst has made larger than this is given back.
const KEPT_LEN_MAX: usize = 8 << 20;
/// Pause between writes when no client waits for them.
const LINGER: Duration = Duration::from_millis(1);
/// How often `everysec` syncs.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Delay before a failed write is retried.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A sync slower than this is counted as delayed.
const SYNC_SLOW: Duration = Duration::from_secs(2);

/// Writes the queue until the journal is stopped. Calls `on_failure(true)` when writing fails and
/// `on_failure(false)` when it works again.
pub(super) fn run(journal: &Journal, mut file: LogFile, on_failure: &dyn Fn(bool)) {
    let (mut taken, mut frames) = (Vec::new(), Vec::new());
    let (mut taken_charge, mut frames_charge) = (Charge::default(), Charge::default());
    let mut synced = Instant::now();
    let mut unsynced = false;
    loop {
        let waits = unsynced && journal.policy.load(Acquire) != Policy::No as u8;
        let next = take(journal, &mut taken, &mut taken_charge, waits.then(|| synced + SYNC_EVERY));
        if !taken.is_empty() {
            let _growing = Buffer::Journal.growing();
            if unsynced && file.has_room() {
                // The policy has just changed to `always`. Two frames over preallocated zeros must
                // never be unsynced at once.
                sync(journal, &file);
                synced = Instant::now();
                journal.durable.store(journal.written.load(Relaxed), Release);
            }
            if !write_until_it_works(journal, &mut file, &taken, &mut frames, on_failure) {
                return;
            }
            journal.tap.push(journal.written(), &taken);
            journal.written.fetch_add(taken.len() as u64, Release);
            journal.file_len.store(file.len(), Release);
            unsynced = true;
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
        let policy = journal.policy.load(Acquire);
        let due = policy == Policy::Always as u8
            || policy != Policy::No as u8 && synced.elapsed() >= SYNC_EVERY
            || !matches!(next, Next::GoOn);
        let mut took = Duration::ZERO;
        if unsynced && due {
            took = sync(journal, &file);
            synced = Instant::now();
            unsynced = false;
            journal.durable.store(journal.written.load(Relaxed), Release);
        }
        let goal = gather::goal(journal.wake_waiters(), took);
        match next {
            Next::GoOn if policy != Policy::Always as u8 => std::thread::sleep(LINGER),
            Next::GoOn => {
                if let Some((clients, patience)) = goal {
                    journal.wait_for_clients(clients, patience);
                }
            }
            Next::Switch(other) => {
                file.close();
                journal.older_len.fetch_add(file.len(), Relaxed);
                file = other;
                journal.number.store(file.number(), Release);
                journal.file_len.store(file.len(), Release);
                // Wakes clients whose target the switch has made reachable.
                journal.wake_waiters();
            }
            Next::Stop => return file.close(),
        }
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
fn sync(journal: &Journal, file: &LogFile) -> Duration {
    let began = Instant::now();
    journal.syncing.store(true, Relaxed);
    if let Err(error) = file.sync() {
        // After a failed fsync the kernel may have dropped the unwritten pages, and a later fsync
        // would report success.
        tracing::error!(
            "the journal could not be synced: {error}. The process exits, because it cannot \
             know what is on disk. Check the disk and start again"
        );
        std::process::exit(1);
    }
    journal.syncing.store(false, Relaxed);
    let took = began.elapsed();
    journal.syncs.note(took);
    if took > SYNC_SLOW {
        journal.delayed_syncs.fetch_add(1, Relaxed);
        tracing::warn!("a sync of the journal took {} ms", took.as_millis());
    }
    took
}
