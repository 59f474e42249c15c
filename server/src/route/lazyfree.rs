//! Frees large values on a separate thread, so that no client waits for it. INFO shows how many
//! objects are pending and how many were freed this way.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::mpsc::{Sender, channel};

use holdfast_alloc::buffers::Buffer;
use holdfast_engine::record::Garbage;
use parking_lot::{Mutex, MutexGuard};

use crate::node::Node;

/// Values that wait to be freed may take the process this part beyond `maxmemory`.
const EXCESS_PARTS: u64 = 16;

static PENDING: AtomicU64 = AtomicU64::new(0);
static FREED: AtomicU64 = AtomicU64::new(0);

/// The tables of flushed shards. Their size is unknown, so they count toward `maxmemory` until they are freed,
/// and whoever finds memory full frees them first.
static FLUSHED: Mutex<Vec<Garbage>> = Mutex::new(Vec::new());
/// Their number, including those that are being freed.
static FLUSHED_LEFT: AtomicU64 = AtomicU64::new(0);
/// Locked while one of them is freed, so that others can wait for the last one.
static FREEING: Mutex<()> = Mutex::new(());

/// Whether flushed keys still take memory.
#[must_use]
pub fn has_flushed() -> bool {
    FLUSHED_LEFT.load(Acquire) > 0
}

/// Frees flushed tables, one after the other, while `is_needed` says so.
pub fn free_flushed_while(is_needed: impl Fn() -> bool) {
    while is_needed() {
        let freeing = FREEING.lock();
        let Some(table) = FLUSHED.lock().pop() else { return };
        free([table]);
        holdfast_alloc::settle();
        FLUSHED_LEFT.fetch_sub(1, Release);
        // Otherwise this loop could take the lock again and again, while a client waits for it.
        MutexGuard::unlock_fair(freeing);
    }
}

/// Frees `garbage`, and all flushed tables.
fn free_all(garbage: Vec<Garbage>) {
    free(garbage);
    free_flushed_while(has_flushed);
}

fn free(garbage: impl IntoIterator<Item = Garbage>) {
    for object in garbage {
        let objects = object.objects() as u64;
        drop(object);
        PENDING.fetch_sub(objects, Relaxed);
        FREED.fetch_add(objects, Relaxed);
    }
}

/// Whether clients create and remove values faster than the thread frees them. Removing old data never causes that,
/// because it takes no further memory.
fn is_behind(node: &Node) -> bool {
    let limit = node.settings.maxmemory();
    if limit == 0 || pending() == 0 {
        return false;
    }
    let room =
        limit.saturating_add(limit / EXCESS_PARTS).checked_sub(holdfast_alloc::counted_memory());
    room.is_some_and(|room| Buffer::Garbage.bytes() > room)
}

/// The way to the thread. While that cannot be started, each call tries again.
fn sender() -> Option<&'static Sender<Vec<Garbage>>> {
    static SENDER: OnceLock<Sender<Vec<Garbage>>> = OnceLock::new();
    SENDER.get().or_else(|| {
        let (sender, receiver) = channel::<Vec<Garbage>>();
        let thread = std::thread::Builder::new().name("lazyfree".to_owned());
        thread.spawn(move || receiver.into_iter().for_each(free_all)).ok()?;
        // If another caller was faster, this thread ends with its sender.
        Some(SENDER.get_or_init(|| sender))
    })
}

/// Passes large values to the thread that frees them.
pub fn free_elsewhere(node: &Node, mut garbage: Vec<Garbage>) {
    let sender = if is_behind(node) { None } else { sender() };
    PENDING.fetch_add(garbage.iter().map(|object| object.objects() as u64).sum(), Relaxed);
    for table in garbage.extract_if(.., |object| matches!(object, Garbage::Table(_))) {
        FLUSHED_LEFT.fetch_add(1, Release);
        FLUSHED.lock().push(table);
    }
    // If the thread is behind or could not be started, the values are freed here.
    match sender {
        None => free_all(garbage),
        Some(sender) => {
            if let Err(unsent) = sender.send(garbage) {
                free_all(unsent.0);
            }
        }
    }
}

/// Objects that wait to be freed.
#[must_use]
pub fn pending() -> u64 {
    PENDING.load(Relaxed)
}

/// Objects freed since the last [`reset`].
#[must_use]
pub fn freed() -> u64 {
    FREED.load(Relaxed)
}

/// Resets the count of freed objects, for CONFIG RESETSTAT.
pub fn reset() {
    FREED.store(0, Relaxed);
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::path::Path;
    use std::{fs, thread};

    use holdfast_engine::record::{Record, StringValue};

    use super::*;

    /// Starts a thread, and returns once it waits for something.
    fn start_until_asleep(work: impl FnOnce() + Send + 'static) -> thread::JoinHandle<()> {
        let (tell, told) = channel();
        let thread = thread::spawn(move || {
            tell.send(fs::read_link("/proc/thread-self").unwrap()).unwrap();
            work();
        });
        let stat = Path::new("/proc").join(told.recv().unwrap()).join("stat");
        while !fs::read_to_string(&stat).unwrap().contains(") S ") {
            thread::yield_now();
        }
        thread
    }

    #[test]
    fn a_client_that_waits_gets_its_turn_after_one_table() {
        // Without a fair hand-over, the client still wins now and then.
        for _ in 0..100 {
            let earlier_turn = FREEING.lock();
            let record = Record::string(b"key", StringValue::Bytes(b"value"), None);
            PENDING.fetch_add(1, Relaxed);
            FLUSHED_LEFT.fetch_add(1, Release);
            FLUSHED.lock().push(Garbage::Record(record, Buffer::Garbage.charge(0)));
            let (is_looking, has_looked) = channel::<()>();
            let freeing = start_until_asleep(move || {
                let is_first = Cell::new(true);
                free_flushed_while(|| {
                    assert!(FREEING.is_locked(), "the loop could take the lock again");
                    is_first.replace(false)
                });
                drop(is_looking);
            });
            let client = start_until_asleep(move || {
                let _turn = FREEING.lock();
                let _ = has_looked.recv();
            });
            drop(earlier_turn);
            freeing.join().unwrap();
            client.join().unwrap();
        }
    }
}
