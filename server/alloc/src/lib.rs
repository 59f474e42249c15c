//! The global allocator: mimalloc, with a count of the bytes in use. INFO shows the count as
//! `used_memory`, and `maxmemory` limits it, less the [`buffers`].
//!
//! Each thread has a balance of the bytes it allocated and freed. It adds the balance to the shared
//! count only above [`FLUSH_BYTES`], so that counting costs about a nanosecond and no shared cache
//! line. [`used_memory`] is therefore off by at most `FLUSH_BYTES` per live thread.
//! Whole blocks are counted, as in Redis: they are up to a quarter
//! larger than what was requested. [`rss`] also includes the free parts of pages.
//!
//! A global allocator needs `unsafe`. The safety argument is short: every call is passed to mimalloc,
//! which aligns most blocks as needed without being asked.

#![allow(unsafe_code)]

mod balance;
pub mod buffers;
pub mod cow;
pub mod defrag;
mod sizes;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::c_long;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_arena_max_object_size,
    mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_set, mi_option_t, mi_realloc,
    mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

pub use balance::{FLUSH_BYTES, settle};
use balance::{SHARED, count};
pub use sizes::block_len;

/// The counting allocator. A binary selects it with `#[global_allocator]`.
#[derive(Debug, Default, Clone, Copy)]
pub struct CountingAlloc;

thread_local! {
    /// Value of [`PURGES_ASKED`] at this thread's last purge.
    static PURGED: Cell<u64> = const { Cell::new(0) };
}

/// Bytes in use before any data was loaded.
static AT_START: AtomicU64 = AtomicU64::new(0);

/// How often all threads were asked to purge.
static PURGES_ASKED: AtomicU64 = AtomicU64::new(0);

/// Blocks of at least this many bytes begin at a multiple of it. Smaller ones begin at a multiple of
/// their size.
const BLOCK_ALIGN: usize = 16;

/// Whether each block of `size` bytes is aligned to `align` without being asked.
///
/// If mimalloc is asked, it looks for a free block that happens to be aligned. If the next one is
/// not, it allocates a larger one: a record of 48 bytes then takes 64.
#[inline]
const fn is_aligned_anyway(size: usize, align: usize) -> bool {
    align <= BLOCK_ALIGN && align <= size
}

// SAFETY: each method passes its arguments to mimalloc's function of the same purpose and returns its
// result, so mimalloc's guarantees hold here, too. `is_aligned_anyway` says when the functions without
// an alignment return what the `Layout` asks for. Callers have the same duties by the trait's
// contract. `count` neither allocates nor panics nor accesses the allocated memory: it adds to a
// constant-initialised thread-local cell and sometimes to atomics. No size of a `Layout` exceeds
// `isize::MAX`, so the conversion to `i64` keeps the value.
unsafe impl GlobalAlloc for CountingAlloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: as above.
        let pointer = unsafe {
            if is_aligned_anyway(size, align) {
                mi_malloc(size)
            } else {
                mi_malloc_aligned(size, align)
            }
        };
        if !pointer.is_null() {
            count(block_len(size) as i64);
        }
        pointer.cast()
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: as above.
        let pointer = unsafe {
            if is_aligned_anyway(size, align) {
                mi_zalloc(size)
            } else {
                mi_zalloc_aligned(size, align)
            }
        };
        if !pointer.is_null() {
            count(block_len(size) as i64);
        }
        pointer.cast()
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { mi_free(pointer.cast()) };
        count(-(block_len(layout.size()) as i64));
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        let align = layout.align();
        // SAFETY: as above.
        let new = unsafe {
            if is_aligned_anyway(new_size, align) {
                mi_realloc(pointer.cast(), new_size)
            } else {
                mi_realloc_aligned(pointer.cast(), new_size, align)
            }
        };
        if !new.is_null() {
            count(block_len(new_size) as i64 - block_len(layout.size()) as i64);
        }
        new.cast()
    }
}

/// Bytes in use. Each other thread may add an error of at most [`FLUSH_BYTES`].
#[must_use]
pub fn used_memory() -> u64 {
    settle();
    u64::try_from(SHARED.used.load(Relaxed)).unwrap_or(0)
}

/// The bytes that `maxmemory` bounds: those in use, less the server's own [`buffers`].
#[must_use]
pub fn counted_memory() -> u64 {
    let (used, buffers) = used_and_buffers();
    used - buffers
}

/// The bytes in use, and how many of them are the server's own [`buffers`].
#[must_use]
pub fn used_and_buffers() -> (u64, u64) {
    // A buffer that grows or shrinks between the readings must not look like data.
    let before = buffers::total();
    let used = used_memory();
    (used, before.max(buffers::total()).min(used))
}

/// The greatest value of [`used_memory`] so far.
#[must_use]
pub fn peak_memory() -> u64 {
    settle();
    u64::try_from(SHARED.peak.load(Relaxed)).unwrap_or(0)
}

/// Records the bytes in use now as those of an empty server.
pub fn note_start() {
    AT_START.store(used_memory(), Relaxed);
}

/// Bytes that were in use at [`note_start`].
#[must_use]
pub fn memory_at_start() -> u64 {
    AT_START.load(Relaxed)
}

/// Resident memory of the process in bytes; 0 if it is unknown. Too slow for each command, because
/// it reads a file.
#[must_use]
pub fn rss() -> u64 {
    holdfast_os::resident_memory().unwrap_or(0)
}

/// Options of mimalloc, with our values.
const OPTIONS: [(mi_option_t, c_long); 3] = [
    // In ms. The tables of all shards grow at about the same time, and the old ones are a seventh
    // of a data set of short strings.
    (mi_option_purge_delay, 100),
    // Those tables lie in arenas, which would otherwise wait several times as long.
    (mi_option_arena_purge_mult, 1),
    // In KiB. Arenas are never unmapped, so one buffer that doubles up to a gigabyte would take
    // several of the address space for good.
    (mi_option_arena_max_object_size, 64 << 10),
];

/// Lets memory go back to the operating system sooner. To be called before other threads start.
pub fn purge_sooner() {
    for (option, value) in OPTIONS {
        // SAFETY: stores a number in mimalloc's table of options, and checks the index.
        unsafe { mi_option_set(option, value) };
    }
}

/// Asks every thread to purge at its next call of [`purge_if_asked`].
pub fn ask_all_to_purge() {
    PURGES_ASKED.fetch_add(1, Relaxed);
}

/// Purges if `ask_all_to_purge` was called since this thread's last purge. Returns whether it did.
/// Blocks that another thread freed stay in the heap of the thread that allocated them, so each
/// thread must do this for itself.
pub fn purge_if_asked() -> bool {
    let asked = PURGES_ASKED.load(Relaxed);
    let is_new = PURGED.replace(asked) != asked;
    if is_new {
        purge();
    }
    is_new
}

/// Returns this thread's free memory to the operating system, for MEMORY PURGE. May take
/// milliseconds.
pub fn purge() {
    // SAFETY: `mi_collect` takes a flag, may be called at any time from any thread, and frees only
    // memory that is not in use.
    unsafe { mi_collect(true) };
}

#[cfg(test)]
mod tests {
    use super::balance::BALANCE;
    use super::*;

    // Makes the test binary use the counting allocator.
    #[global_allocator]
    static ALLOC: CountingAlloc = CountingAlloc;

    /// Bytes that other tests of this process may use meanwhile.
    const NOISE: i64 = 200 << 20;
    const BLOCK: i64 = 512 << 20;

    #[test]
    fn sizes_are_rounded_as_mimalloc_does() {
        for size in 1..=sizes::SHARED_LEN_MAX {
            // SAFETY: computes a number from a number.
            assert_eq!(block_len(size), unsafe { libmimalloc_sys::mi_good_size(size) }, "{size}");
        }
    }

    #[test]
    fn memory_is_counted_where_it_is_allocated_and_freed() {
        let used = || i64::try_from(used_memory()).expect("small");
        let before = used();
        let mut block = Vec::<u8>::with_capacity(BLOCK as usize);
        assert!((used() - before - BLOCK).abs() < NOISE);
        block.reserve_exact(2 * BLOCK as usize);
        assert!((used() - before - 2 * BLOCK).abs() < NOISE);
        assert!(peak_memory() as i64 >= before + 2 * BLOCK - NOISE);
        // Freed on another thread.
        std::thread::spawn(move || drop(block)).join().expect("no panic");
        assert!((used() - before).abs() < NOISE);
        let zeroed = vec![0u8; BLOCK as usize];
        assert!((used() - before - BLOCK).abs() < NOISE);
        drop(zeroed);
    }

    #[test]
    fn small_allocations_add_up() {
        settle();
        let before = BALANCE.get();
        let boxes: Vec<_> = (0..100u64).map(Box::new).collect();
        let counted = BALANCE.get() - before;
        assert_eq!(counted, 100 * 8 + 896, "boxes and the vector");
        drop(boxes);
        assert_eq!(BALANCE.get(), before);
    }

    /// A record with a key and a value of 16 bytes has 48.
    #[test]
    fn blocks_take_no_more_than_they_need() {
        for size in [48, 80, 96, 112] {
            let layout = Layout::from_size_align(size, 8).expect("valid");
            // SAFETY: the size is not 0. The blocks are freed below with the same layout.
            let blocks: Vec<_> =
                (0..1000).map(|_| unsafe { CountingAlloc.alloc(layout) }).collect();
            let mut starts: Vec<_> = blocks.iter().map(|block| block.addr()).collect();
            starts.sort_unstable();
            let close = starts.windows(2).filter(|pair| pair[1] - pair[0] == size).count();
            assert!(close > 900, "only {close} of 1000 blocks of {size} bytes follow each other");
            // SAFETY: allocated above with this layout.
            blocks.into_iter().for_each(|block| unsafe { CountingAlloc.dealloc(block, layout) });
        }
    }

    #[test]
    fn every_layout_is_aligned() {
        let mut blocks = Vec::new();
        for shift in 0..=13 {
            for size in (1..200).chain([500, 1000, 5000, 20_000, 100_000, 1 << 20]) {
                let layout = Layout::from_size_align(size, 1 << shift).expect("valid");
                // SAFETY: the sizes are not 0, and each block is freed with its last layout.
                unsafe {
                    let zeroed = CountingAlloc.alloc_zeroed(layout);
                    assert_eq!((zeroed.addr() % layout.align(), *zeroed), (0, 0), "{layout:?}");
                    zeroed.write_bytes(7, size);
                    let grown = CountingAlloc.realloc(zeroed, layout, size + 9);
                    assert_eq!((grown.addr() % layout.align(), *grown), (0, 7), "{layout:?}");
                    let grown_layout =
                        Layout::from_size_align(size + 9, 1 << shift).expect("valid");
                    blocks.push((grown, grown_layout));
                    let plain = CountingAlloc.alloc(layout);
                    assert_eq!(plain.addr() % layout.align(), 0, "{layout:?}");
                    blocks.push((plain, layout));
                }
            }
        }
        // SAFETY: as above.
        blocks
            .into_iter()
            .for_each(|(block, layout)| unsafe { CountingAlloc.dealloc(block, layout) });
    }

    #[test]
    fn resident_memory_is_read_and_purged() {
        assert!(rss() > 1 << 20);
        purge();
    }

    #[test]
    #[ignore = "prints figures, checks nothing"]
    fn figures() {
        use std::hint::black_box;
        const ROUNDS: u32 = 20_000_000;
        let layout = Layout::new::<u64>();
        let time = |name: &str, pair: &dyn Fn()| {
            let best = (0..5).map(|_| {
                let start = std::time::Instant::now();
                (0..ROUNDS).for_each(|_| pair());
                start.elapsed().as_secs_f64() * 1e9 / f64::from(ROUNDS)
            });
            println!("{name:<32} {:6.2} ns", best.fold(f64::MAX, f64::min));
        };
        time("8 bytes and back, counted", &|| {
            // SAFETY: freed at once with the layout it was allocated with, and never read.
            unsafe { CountingAlloc.dealloc(black_box(CountingAlloc.alloc(layout)), layout) }
        });
        time("8 bytes and back, mimalloc alone", &|| {
            // SAFETY: as above.
            unsafe { mi_free(black_box(mi_malloc(layout.size()))) }
        });
    }
}
