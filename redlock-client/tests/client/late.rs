//! Requests that reach the server after the client has given their connection up.

use std::time::Duration;

use redlock_client::{Builder, RedLock};

use crate::common::server::{Server, binaries, cluster, nowhere, operate, ours};
use crate::common::stall::StallingProxy;
use crate::common::{BOUND, LONG, eventually_async};

const TIMEOUT: Duration = Duration::from_millis(700);

/// A client that gives a silent connection up before its request times out.
fn behind(proxy: &StallingProxy) -> Builder {
    let url = format!("redis://127.0.0.1:{}", proxy.port);
    RedLock::builder().node(url).connect_timeout(BOUND).node_timeout(BOUND).silence_timeout(TIMEOUT)
}

fn direct(login: &str, port: u16) -> RedLock {
    let builder = RedLock::builder().node(format!("redis://{login}127.0.0.1:{port}"));
    builder.connect_timeout(BOUND).node_timeout(TIMEOUT).build().unwrap()
}

#[tokio::test]
async fn a_late_acquisition_brings_its_own_release() {
    for (name, binary) in binaries() {
        let server = Server::start(&binary, &[]).await;
        let mut proxy = StallingProxy::start(server.port, "stalled").await;
        behind(&proxy).build().unwrap().lock("stalled", LONG).try_acquire().await.unwrap_err();
        let stalled = proxy.given_up().await;
        assert!(stalled.was_reset, "{name}");
        stalled.deliver().await;
        assert!(!server.holds("stalled").await, "{name}");
    }
}

#[tokio::test]
async fn a_late_wait_brings_its_own_release() {
    let server = ours(1).await.remove(0);
    let holder = direct("", server.port).lock("k", LONG).acquire_for(BOUND).await.unwrap();
    let mut proxy = StallingProxy::start(server.port, "BLOCK").await;
    let redlock = behind(&proxy).build().unwrap();
    redlock.ready().await.unwrap();
    redlock.lock("k", LONG).acquire_for(TIMEOUT).await.unwrap_err();
    let stalled = proxy.given_up().await;
    assert!(stalled.was_reset);
    holder.release().await.unwrap();
    stalled.deliver().await;
    assert!(!server.holds("k").await);
}

#[tokio::test]
async fn a_release_is_repeated_while_an_acquisition_may_arrive() {
    let servers = cluster(1, 1).await;
    let mut proxy = StallingProxy::start(servers[0].port, "stalled").await;
    let redlock = behind(&proxy).cluster().build().unwrap();
    redlock.lock("stalled", LONG).try_acquire().await.unwrap_err();
    let mut stalled = proxy.given_up().await;
    // The client also sends one release as a probe for a member that serves.
    eventually_async("the release has been repeated twice", async || {
        let stats = servers[0].call("INFO commandstats").await;
        let calls = stats.split_once("lock.release:calls=").and_then(|(_, it)| it.split_once(','));
        calls.is_some_and(|(calls, _)| calls.parse::<u32>().unwrap() >= 4)
    })
    .await;
    stalled.pieces.truncate(1);
    stalled.deliver().await;
    nowhere(&servers, "stalled").await;
}

#[tokio::test]
async fn a_connection_with_only_a_release_is_not_reset() {
    let server = ours(1).await.remove(0);
    let mut proxy = StallingProxy::start(server.port, "LOCK.RELEASE").await;
    drop(behind(&proxy).build().unwrap().lock("k", LONG).acquire_for(BOUND).await.unwrap());
    assert!(!proxy.given_up().await.was_reset);
}

#[tokio::test]
async fn a_late_break_spares_the_next_holder() {
    for (name, binary) in binaries() {
        let server = Server::start(&binary, &[]).await;
        operate(&server, "ACL SETUSER plain on >secret ~* +@all -watch").await;
        operate(&server, "ACL SETUSER fast on >secret ~* +@all -exec").await;
        let by_owner = if name == "holdfast-server" { "LOCK.RELEASE" } else { "EVAL" };
        for (login, word) in
            [("", "DEL"), ("", "EXEC"), ("plain:secret@", by_owner), ("fast:secret@", by_owner)]
        {
            let lock = direct("", server.port).lock("k", LONG);
            let first = lock.acquire_for(BOUND).await.unwrap();
            let mut proxy = StallingProxy::start(server.port, word).await;
            direct(login, proxy.port).break_lock("k").await.unwrap_err();
            first.release().await.unwrap();
            let next = lock.acquire_for(BOUND).await.unwrap();
            proxy.given_up().await.deliver().await;
            assert!(server.holds("k").await, "{name}: {word}");
            next.release().await.unwrap();
        }
    }
}

#[tokio::test]
async fn every_user_who_may_see_and_delete_a_lock_can_break_it_and_no_other() {
    let server = cluster(1, 1).await.remove(0);
    for (rules, sees_native, sees_classic) in [
        ("+@all", true, true),
        ("+del +@lock", true, false),
        ("+del +@lock +@fast", true, true),
        ("+del +watch +multi +lock.info +get +pttl", true, true),
        ("+del +lock.info", true, false),
        ("+del +get +pttl", false, true),
        ("+del +get", false, false),
        ("+del", false, false),
    ] {
        operate(&server, &format!("ACL SETUSER operator reset on >secret ~* {rules}")).await;
        let operator = direct("operator:secret@", server.port);
        for commands in [
            &["LOCK.ACQUIRE k a 600000 SHARED", "LOCK.ACQUIRE k b 600000 SHARED"][..],
            &["LOCK.ACQUIRE k a 1 DELAY 600000"],
            &["SET k a NX PX 600000"],
        ] {
            for command in commands {
                operate(&server, command).await;
            }
            if commands[0].contains("DELAY") {
                let is_delayed = async || server.call("LOCK.INFO k").await.contains("delayed");
                eventually_async("its holder has expired", is_delayed).await;
            }
            let may_see = if commands[0].starts_with("SET") { sees_classic } else { sees_native };
            match operator.break_lock("k").await {
                Ok(is_broken) => assert!(is_broken && may_see, "{rules}: {commands:?}"),
                Err(error) => assert!(!may_see && error.to_string().contains("NOPERM"), "{error}"),
            }
            assert_eq!(server.holds("k").await, !may_see, "{rules}: {commands:?}");
            operate(&server, "DEL k").await;
        }
    }
}
