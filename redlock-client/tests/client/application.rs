//! What an application needs around its locks: tests, events, the names of holders, its own URLs, and
//! passwords that rotate.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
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
async fn a_simulated_pause_warns_before_the_lock_is_renewed() {
    let redlock = RedLock::builder().in_memory().build().unwrap();
    let simulator = redlock.simulator().unwrap();
    let held = redlock.lock("k", LONG).hold().await.unwrap();
    let ending = held.ending(LONG / 3);
    simulator.advance(held.remaining() - BOUND / 4);
    assert!(ending.now_or_never().is_some() && held.is_held());
    eventually("it is renewed", || held.remaining() > LONG / 2).await;
}

#[tokio::test]
async fn a_simulated_outage_fails_requests_and_renewals() {
    let redlock = RedLock::builder().in_memory().build().unwrap();
    let simulator = redlock.simulator().unwrap();
    let held = redlock.lock("held", LONG).hold().await.unwrap();
    let lock = redlock.lock("k", 10 * LONG);
    let released = lock.acquire().await.unwrap();
    simulator.disconnect();
    let other = redlock.lock("other", LONG);
    let refused = tokio::time::timeout(BOUND, other.acquire_for(LONG)).await.unwrap();
    assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
    assert!(matches!(redlock.break_lock("held").await, Err(Error::Unreachable { .. })));
    assert!(matches!(released.release().await, Err(Error::Unreachable { .. })));
    simulator.advance(LONG * 2 / 3);
    simulator.reconnect();
    drop(lock.try_acquire().await.unwrap());

    simulator.disconnect();
    simulator.advance(LONG * 2 / 3);
    assert!(held.is_held(), "it was renewed between the outages");
    simulator.advance(LONG * 2 / 3);
    assert!(!held.is_held());
}

#[tokio::test]
async fn a_hold_of_a_hundred_ttls_is_logged_once() {
    let redlock = RedLock::builder().in_memory().build().unwrap();
    // A busy machine loses a lock with so short a TTL, and then gets a longer one.
    for ttl in [15, 30, 60, 120, 240, 480].map(Duration::from_millis) {
        let (warn, mut warnings) = tokio::sync::mpsc::unbounded_channel();
        let began = std::time::Instant::now();
        let lock = redlock.lock("k", ttl).on_warning(move |text| warn.send(text).unwrap());
        let watching = lock.run(async |_| {
            let warning = warnings.recv().await.unwrap();
            assert!(warning.contains("\"k\" has been held") && began.elapsed() > 100 * ttl);
            let renewals = redlock.stats().extended;
            eventually("it is renewed again", || redlock.stats().extended > renewals + 1).await;
        });
        if tokio::time::timeout(100 * ttl + BOUND, watching).await.unwrap().is_ok() {
            return assert!(warnings.is_empty());
        }
    }
    panic!("every lock was lost");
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
fn parameters_that_tune_another_library_are_ignored() {
    let go_redis = "pool_fifo min_retry_backoff max_active_conns max_conn_age conn_max_lifetime_jitter \
        read_buffer_size dialer_retries max_concurrent_dials disable_identity max_redirects";
    let others = "enableAutoPipelining autoResubscribe maxLoadingRetryTime disableClientInfo \
        maintNotifications showFriendlyErrorStack legacy_responses";
    for name in go_redis.split(' ').chain(others.split(' ')) {
        let built = RedLock::builder().node(format!("redis://127.0.0.1?{name}=1")).build();
        assert!(built.is_ok(), "{name}");
    }
}

#[test]
fn parameters_that_could_change_the_lock_are_not_ignored() {
    let url = |query| format!("redis://127.0.0.1?{query}");
    for (urls, cause) in [
        (vec![url("keyPrefix=app")], "unknown parameter"),
        (vec![url("addr=other:6379")], "unknown parameter"),
        (vec![url("database=2")], "unknown parameter"),
        (vec![url("connection_class=SSLConnection")], "unknown parameter"),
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
        async { Ok::<_, String>(Credentials { user: Some("app".to_owned()), password }) }
    });
    let mut guard = builder.build().unwrap().lock("k", LONG).acquire().await.unwrap();
    servers[0].call("ACL SETUSER app resetpass >second").await;
    *current.lock().unwrap() = "second";
    assert_eq!(servers[0].call("CLIENT KILL USER app").await.trim(), ":1");
    eventually_async("it is extended", async || guard.extend(LONG).await.is_ok()).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn the_last_answer_of_a_provider_serves_until_the_server_refuses_it() {
    let servers = [Server::start(&our_binary(), &[]).await];
    servers[0].call("ACL SETUSER app on >first ~* +@lock").await;
    // It has the provider's delay, and then its answer.
    let next = Arc::new(Mutex::new((Duration::ZERO, Ok("first"))));
    let provided = Arc::clone(&next);
    let builder =
        defaults(&servers).node_timeout(BOUND).connect_timeout(BOUND).credentials(move || {
            let (delay, answer) = *provided.lock().unwrap();
            async move {
                tokio::time::sleep(delay).await;
                let password = answer?.to_owned();
                Ok::<_, &str>(Credentials { user: Some("app".to_owned()), password })
            }
        });
    let redlock = builder.build().unwrap();
    let mut guard = redlock.lock("k", LONG).acquire().await.unwrap();
    for (accepted, provider) in [
        ("first", (Duration::ZERO, Err("sealed"))),
        ("first", (LONG, Ok("first"))),
        ("second", (Duration::from_millis(300), Ok("second"))),
    ] {
        *next.lock().unwrap() = provider;
        servers[0].call(&format!("ACL SETUSER app resetpass >{accepted}")).await;
        assert_eq!(servers[0].call("CLIENT KILL USER app").await.trim(), ":1");
        eventually_async("it is extended", async || guard.extend(LONG).await.is_ok()).await;
    }
    assert_eq!(redlock.stats().connect_failed, 0);

    *next.lock().unwrap() = (Duration::ZERO, Err("sealed"));
    servers[0].call("ACL SETUSER app resetpass >third").await;
    servers[0].call("CLIENT KILL USER app").await;
    eventually_async("the provider is named, and may recover", async || {
        let error = redlock.holder("k").await.unwrap_err();
        error.is_transient() && error.to_string().contains("sealed")
    })
    .await;
}
