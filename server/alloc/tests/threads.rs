//! This test has a process of its own, because any other would move the count.

use holdfast_alloc::{CountingAlloc, FLUSH_BYTES, used_memory};

#[global_allocator]
static ALLOC: CountingAlloc = CountingAlloc;

/// Each snapshot has such a thread.
#[test]
fn threads_that_come_and_go_do_not_move_the_count() {
    let before = used_memory();
    for _ in 0..150 {
        let work = std::hint::black_box(vec![0_u8; 18 << 10]);
        std::thread::spawn(move || drop(work)).join().expect("no panic");
    }
    let drift = used_memory().abs_diff(before);
    assert!(drift <= 2 * FLUSH_BYTES.unsigned_abs(), "{drift} bytes");
}
