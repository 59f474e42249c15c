//! Locks in memory, for tests of programs that use this crate. These tests also show how a program
//! can use them.

use std::time::{Duration, SystemTime};

use redlock_client::{Error, Guarantee, RedLock, Retry};

use crate::common::{LONG, eventually};

fn client() -> RedLock {
    let retry = Retry::jittered(20, Duration::from_millis(1));
    RedLock::builder().in_memory().retry(retry).key_prefix("app:").build().unwrap()
}

#[tokio::test]
async fn locks_in_memory_behave_like_others() {
    let redlock = client();
    let lock = redlock.lock("k", LONG);
    let first = lock.acquire().await.unwrap();
    assert_eq!(first.guarantee(), Guarantee::FencedQuorum);
    assert!(matches!(lock.acquire().await, Err(Error::Contended { .. })));
    assert!(redlock.lock_many(["k", "l"], LONG).try_acquire().await.is_err());
    let token = first.token();
    first.release().await.unwrap();
    let mut both = redlock.lock_many(["k", "l"], LONG).try_acquire().await.unwrap();
    assert!(both.token() > token);
    both.extend(2 * LONG).await.unwrap();
    assert!(both.remaining() > LONG);
    drop(both);

    let readers = [lock.clone().shared(), lock.clone().shared()];
    let (one, two) = tokio::join!(readers[0].acquire(), readers[1].acquire());
    assert!(lock.try_acquire().await.is_err());
    drop((one.unwrap(), two.unwrap()));
    let permits = lock.clone().permits(1, 2);
    let (one, _two) = tokio::join!(permits.acquire(), permits.acquire());
    assert!(matches!(permits.try_acquire().await, Err(Error::Contended { .. })));
    let other_limit = lock.clone().permits(1, 3).try_acquire().await;
    assert!(matches!(other_limit, Err(Error::Unsupported { .. })), "{other_limit:?}");
    drop(one);
    permits.try_acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_lock_in_memory_expires_and_can_be_taken_away() {
    let redlock = client();
    let short = redlock.lock("k", Duration::from_millis(50)).acquire().await.unwrap();
    short.lost().await;
    drop(short);
    let lock = redlock.lock("k", Duration::from_millis(300));
    let before = SystemTime::now();
    let held = lock.acquire_for(crate::common::BOUND).await.unwrap().keep();
    let after = SystemTime::now();
    held.describe("me").await.unwrap();
    let holder = redlock.holder("k").await.unwrap().unwrap();
    let since = holder.since.unwrap();
    assert!(before <= since && since <= after, "{since:?}");
    assert_eq!((holder.owner.as_str(), holder.token), (held.owner().as_str(), held.token()));
    assert!(redlock.break_lock("k").await.unwrap());
    assert!(!redlock.break_lock("k").await.unwrap());
    assert_eq!(redlock.holder("k").await.unwrap(), None);
    held.lost().await;
    assert!(matches!(held.release().await, Err(Error::Lost)));
    eventually("the loss is counted", || redlock.stats().lost == 2).await;
}

#[tokio::test]
async fn a_delay_follows_an_expiry_but_not_a_release() {
    let redlock = client();
    let next = redlock.lock("k", LONG);
    next.clone().delay(LONG).acquire().await.unwrap().release().await.unwrap();
    let _expiring =
        redlock.lock("k", Duration::from_millis(50)).delay(LONG).acquire().await.unwrap();
    let has_expired = async || redlock.holder("k").await.unwrap().is_none();
    crate::common::eventually_async("it has expired", has_expired).await;
    assert!(matches!(next.try_acquire().await, Err(Error::Contended { .. })));
    assert!(redlock.break_lock("k").await.unwrap());
    next.try_acquire().await.unwrap().release().await.unwrap();
}
