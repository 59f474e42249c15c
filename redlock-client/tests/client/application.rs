//! What an application needs around its locks: tests, events, the names of holders, its own URLs, and
//! passwords that rotate.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_client::{Builder, Credentials, Error, LockEvent, LockEventKind, RedLock, Retry};

use crate::common::server::{Server, binaries, defaults, our_binary};
use crate::common::{BOUND, LONG, eventually, eventually_async};

type Events = Arc<Mutex<Vec<LockEvent>>>;

fn observed(builder: Builder) -> (RedLock, Events) {
    let events = Events::default();
    let seen = Arc::clone(&events);
    (builder.on_event(move |event| seen.lock().unwrap().push(event)).build().unwrap(), events)
}

fn kinds(events: &Events) -> Vec<LockEventKind> {
    events.lock().unwrap().iter().map(|event| event.kind).collect()
}

#[tokio::test]
async fn a_simulator_occupies_a_lock_and_takes_it_away() {
    let redlock = RedLock::builder().in_memory().key_prefix("app:").build().unwrap();
    let simulator = redlock.simulator().unwrap();
    let lock = redlock.lock("k", LONG);
    let held = lock.hold().await.unwrap();
    simulator.occupy("k");
    assert!(!held.is_held());
    let refused = tokio::time::timeout(BOUND, lock.acquire_for(LONG)).await.unwrap();
    assert!(matches!(refused, Err(Error::Contended { .. })), "{refused:?}");
    simulator.take_away("k");
    assert!(lock.try_acquire().await.unwrap().token() > held.token());
    assert!(matches!(held.release().await, Err(Error::Lost)));
}

#[tokio::test]
async fn a_simulator_lets_time_pass() {
    let redlock = RedLock::builder().in_memory().build().unwrap();
    let simulator = redlock.simulator().unwrap();
    let delayed = redlock.lock("once", LONG).delay(LONG);
    let once = delayed.acquire().await.unwrap();
    let renewed = redlock.lock("renewed", LONG).hold().await.unwrap();
    simulator.advance(LONG * 2 / 3);
    assert!(once.is_held() && once.remaining() < LONG / 3);
    simulator.advance(LONG * 2 / 3);
    assert!(!once.is_held() && renewed.is_held());
    assert!(redlock.holder("renewed").await.unwrap().is_some());
    assert!(delayed.try_acquire().await.is_err());
    simulator.advance(LONG);
    assert!(!renewed.is_held() && delayed.try_acquire().await.is_ok());
}

#[tokio::test]
async fn each_wait_and_each_hold_is_reported_once() {
    use LockEventKind::{Acquired, Cancelled, Failed, Lost, Released};

    let pause = Duration::from_millis(50);
    let (redlock, events) = observed(RedLock::builder().in_memory().key_prefix("app:"));
    let lock = redlock.lock_many(["b", "a"], LONG).retry(Retry::forever(pause));
    let guard = lock.acquire().await.unwrap();
    assert!(lock.try_acquire().await.is_err());
    assert!(tokio::time::timeout(pause, lock.acquire()).await.is_err());
    drop(guard);
    let guard = lock.acquire().await.unwrap();
    redlock.break_lock("a").await.unwrap();
    assert!(guard.release().await.is_err());
    assert_eq!(kinds(&events), [Acquired, Failed, Cancelled, Released, Acquired, Lost]);
    let reported = std::mem::take(&mut *events.lock().unwrap());
    assert!(reported.iter().all(|event| event.name == "a,b"), "{reported:?}");
    assert!(matches!(reported[1].error, Some(Error::Contended { .. })));
    assert!(reported[2].wait > pause / 2 && reported[3].hold > pause / 2, "{reported:?}");

    let _limited = redlock.lock("c", pause * 10).max_hold(pause * 10).hold().await.unwrap();
    eventually("the end is reported before the release", || kinds(&events) == [Acquired, Lost])
        .await;
}

#[tokio::test]
async fn a_contention_error_names_the_holder_and_its_time() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let client = || defaults(&servers).node_timeout(BOUND).build().unwrap();
        let _held = client().lock("b", LONG).acquire().await.unwrap();
        let wanted = client().lock_many(["a", "b"], LONG);
        eventually_async("the nodes answer within the time of the look-up", async || {
            let error = wanted.try_acquire().await.unwrap_err();
            let Error::Contended { occupant, .. } = &error else { panic!("{name}: {error}") };
            let Some(remaining) = occupant.remaining else { return false };
            assert!(LONG / 2 < remaining && remaining <= LONG, "{name}: {error}");
            let names_us = error.to_string().contains(&format!(":{}\", for", std::process::id()));
            assert_eq!(names_us, name == "holdfast-server", "{name}: {error}");
            true
        })
        .await;
    }
}

#[tokio::test]
async fn an_expired_guard_does_not_keep_its_own_client_out() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        let redlock = defaults(&servers).node_timeout(BOUND).build().unwrap();
        let expiring = redlock.lock("k", Duration::from_millis(500));
        let expired = expiring.acquire_for(BOUND).await.unwrap();
        eventually_async("it expires", async || !servers[0].holds("k").await).await;
        let again = redlock.lock("k", LONG).try_acquire().await;
        assert!(again.is_ok() && !expired.is_held(), "{name}: {again:?}");
    }
}

#[tokio::test]
async fn one_server_serves_a_client_that_is_made_for_a_cluster() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 1).await;
        let url = servers[0].url().replace("redis", "valkey") + "?socket_timeout=10&keepAlive=1";
        let redlock = RedLock::builder().node(url).cluster().node_timeout(BOUND).build().unwrap();
        let guard = redlock.lock_many(["a", "b"], LONG).acquire().await.unwrap();
        assert_eq!(guard.token().is_some(), name == "holdfast-server");
        assert!(redlock.lock("b", LONG).try_acquire().await.is_err(), "{name}");
        guard.release().await.unwrap();
    }
}

#[test]
fn parameters_that_could_change_the_lock_are_not_ignored() {
    let url = |query| format!("redis://127.0.0.1?{query}");
    for (urls, cause) in [
        (vec![url("keyPrefix=app")], "unknown parameter"),
        (vec![url("ssl=true")], "unknown parameter"),
        (vec![url("ssl_cert_reqs=perhaps")], "unknown parameter"),
        (vec![url("ssl_ca_certs=/no/such/file")], "cannot be read"),
        (vec![url("ssl_cert_reqs=none"), "redis://127.0.0.2".to_owned()], "differ"),
    ] {
        let error = RedLock::builder().nodes(urls).build().unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_held_lock_outlasts_a_rotation_of_the_password() {
    let servers = [Server::start(&our_binary(), &[]).await];
    servers[0].call("ACL SETUSER app on >first ~* +@lock").await;
    let current = Arc::new(Mutex::new("first"));
    let provided = Arc::clone(&current);
    let builder = defaults(&servers).node_timeout(BOUND).credentials(move || {
        let password = provided.lock().unwrap().to_string();
        async { Ok::<_, Infallible>(Credentials { user: Some("app".to_owned()), password }) }
    });
    let mut guard = builder.build().unwrap().lock("k", LONG).acquire().await.unwrap();
    servers[0].call("ACL SETUSER app resetpass >second").await;
    *current.lock().unwrap() = "second";
    assert_eq!(servers[0].call("CLIENT KILL USER app").await.trim(), ":1");
    eventually_async("it is extended", async || guard.extend(LONG).await.is_ok()).await;
    guard.release().await.unwrap();
}
