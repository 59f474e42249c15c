//! Locks in a program without async code.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use redlock_client::blocking::Blocking;
use redlock_client::{Error, RedLock, Retry};

#[test]
fn threads_exclude_one_another_and_locks_are_renewed() {
    let retry = Retry::forever(Duration::from_millis(2));
    let redlock = RedLock::builder().in_memory().retry(retry).build().unwrap();
    let blocking = Blocking::new().unwrap();
    let lock = redlock.lock("k", Duration::from_secs(1));
    let inside = Arc::new(AtomicU32::new(0));
    let threads: Vec<_> = (0..3)
        .map(|_| {
            let (blocking, lock) = (blocking.clone(), lock.clone());
            let inside = Arc::clone(&inside);
            std::thread::spawn(move || {
                let guard = blocking.acquire(&lock).unwrap();
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                // Longer than the TTL.
                std::thread::sleep(Duration::from_millis(1100));
                assert!(matches!(blocking.try_acquire(&lock), Err(Error::Contended { .. })));
                inside.fetch_sub(1, Ordering::SeqCst);
                guard.release().unwrap();
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    drop(blocking.acquire_for(&lock, Duration::MAX).unwrap());
}

#[test]
fn everything_else_can_be_waited_for() {
    let redlock = RedLock::builder().in_memory().build().unwrap();
    let blocking = Blocking::new().unwrap();
    let ttl = Duration::from_secs(1);
    let leadership = blocking.wait(redlock.election("office", ttl).campaign("ann")).unwrap();
    let session = blocking.wait(redlock.session(ttl)).unwrap();
    let guard = blocking.wait(redlock.lock("k", ttl).acquire()).unwrap();
    let shard = blocking.wait(session.keep(guard)).unwrap();
    // They are renewed, though no thread of the program waits for them.
    std::thread::sleep(3 * ttl);
    assert!(leadership.is_held() && shard.is_held());
    let holder = blocking.wait(redlock.holder("office")).unwrap().unwrap();
    assert_eq!((&holder.description[..], holder.token), (&b"ann"[..], leadership.token()));
    blocking.wait(leadership.resign()).unwrap();
    assert_eq!(blocking.wait(redlock.holder("office")).unwrap(), None);
    blocking.wait(session.close()).unwrap();
    assert_eq!(blocking.wait(redlock.holder("k")).unwrap(), None);
}
