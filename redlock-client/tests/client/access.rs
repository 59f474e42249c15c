//! Users, passwords, and names that lead to the wrong servers.

use std::time::Duration;

use redlock_client::{Error, Guarantee, RedLock, Retry};
use tokio::time::timeout;

use crate::common::fake::FakeNode;
use crate::common::relay::Relay;
use crate::common::server::{Server, binaries, cluster, operate, our_binary, ours};
use crate::common::{BOUND, LONG, eventually_async, patient};
use crate::refusals::refused;

/// The user of docs/operating/tls-and-users.md.
const WORKER: &str = "ACL SETUSER worker on >secret ~jobs:* +@list +@lock";
/// A user who may do nothing but take, renew and release locks.
const LOCKER: &str = "ACL SETUSER locker on >secret ~* +lock.acquire +lock.renew +lock.release";

fn url(login: &str, server: &Server) -> String {
    format!("redis://{login}127.0.0.1:{}", server.port)
}

fn members(login: &str, servers: &[Server]) -> RedLock {
    let urls = servers.iter().map(|server| url(login, server));
    RedLock::builder().nodes(urls).cluster().connect_timeout(BOUND).build().unwrap()
}

#[tokio::test]
async fn a_user_who_may_only_lock_can_lock_on_a_cluster() {
    let servers = cluster(3, 1).await;
    for server in &servers {
        operate(server, WORKER).await;
    }
    let redlock = members("worker:secret@", &servers);
    let mut guard = redlock.lock("jobs:a", LONG).acquire_for(BOUND).await.unwrap();
    assert_eq!(guard.guarantee(), Guarantee::Linearizable);
    guard.extend(LONG).await.unwrap();
    let both = redlock.lock_many(["jobs:a", "jobs:b"], LONG);
    assert!(matches!(both.try_acquire().await, Err(Error::Contended { .. })));
    guard.release().await.unwrap();
    both.try_acquire().await.unwrap().release().await.unwrap();

    assert!(refused(redlock.lock("other", LONG)).await.to_string().contains("NOPERM"));
    operate(&servers[0], LOCKER).await;
    let locker = members("locker:secret@", &servers);
    locker.lock("k", LONG).acquire_for(BOUND).await.unwrap().release().await.unwrap();
    let error = refused(members("worker:wrong@", &servers).lock("jobs:a", LONG)).await;
    assert!(error.to_string().contains("WRONGPASS"), "{error}");
}

#[tokio::test]
async fn members_of_two_clusters_are_named_and_refused() {
    let mut servers = cluster(1, 1).await;
    servers.extend(cluster(1, 1).await);
    for server in &servers {
        operate(server, WORKER).await;
        operate(server, LOCKER).await;
    }
    for login in ["", "worker:secret@", "locker:secret@"] {
        let error = refused(members(login, &servers).lock("jobs:a", LONG)).await;
        let Error::Config(text) = &error else { panic!("{error}") };
        assert!(servers.iter().all(|server| text.contains(&server.url())), "{text}");
    }

    // The second cluster is down at first, and must not take over later.
    servers[1].kill();
    let lock = members("locker:secret@", &servers).lock("k", LONG);
    let _guard = lock.acquire_for(BOUND).await.unwrap();
    servers[1].start_again().await;
    operate(&servers[1], "DBSIZE").await;
    servers[0].kill();
    let text = refused(lock).await.to_string();
    assert!(text.contains("different clusters"), "{text}");
}

#[tokio::test]
async fn a_user_who_may_only_lock_cannot_count_a_server_or_a_cluster_twice() {
    for servers in [ours(1).await, cluster(2, 1).await] {
        for server in &servers {
            operate(server, LOCKER).await;
        }
        let other = format!("redis://locker:secret@localhost:{}", servers.last().unwrap().port);
        let builder = RedLock::builder().nodes([url("locker:secret@", &servers[0]), other]);
        let redlock = builder.connect_timeout(BOUND).build().unwrap();
        let is_refused = async || matches!(redlock.ready().await, Err(Error::Config(_)));
        eventually_async("the two names are refused", is_refused).await;
    }
}

#[tokio::test]
async fn members_that_cannot_be_compared_are_refused() {
    let mut servers = Vec::new();
    for _ in 0..2 {
        let server = Server::start(&our_binary(), &["--rename-command", "RAFT.CLUSTER", "X"]).await;
        operate(&server, LOCKER).await;
        servers.push(server);
    }
    let text = refused(members("locker:secret@", &servers).lock("k", LONG)).await.to_string();
    assert!(servers.iter().all(|server| text.contains(&server.url())), "{text}");
    assert!(text.contains("+raft.status"), "{text}");
}

#[tokio::test]
async fn a_machine_that_has_not_joined_does_not_end_the_wait() {
    let servers = cluster(1, 1).await;
    operate(&servers[0], LOCKER).await;
    let fresh = Server::start(&our_binary(), &["--raft", "yes", "--requirepass", "admin"]).await;
    let anonymous = fresh.call("RAFT.CLUSTER IDENTIFY").await;
    assert!(anonymous.contains("unjoined") && !anonymous.contains("_id"), "{anonymous}");
    for options in ["", "?protocol=resp3"] {
        let name = Relay::start(fresh.port, Duration::ZERO).await;
        let url = name.url().replace("//", "//locker:secret@") + options;
        let redlock = RedLock::builder().node(url).cluster().connect_timeout(BOUND).build();
        let lock = redlock.unwrap().lock("k", LONG);
        let error = lock.try_acquire().await.unwrap_err();
        assert!(error.is_transient() && error.to_string().contains("WRONGPASS"), "{error}");
        name.move_to(servers[0].port);
        lock.acquire_for(BOUND).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn a_cluster_that_replaces_another_at_its_address_is_adopted() {
    let mut old = cluster(1, 1).await;
    let new = cluster(1, 1).await;
    let name = Relay::start(old[0].port, Duration::ZERO).await;
    let lock = RedLock::builder().node(name.url()).cluster().build().unwrap().lock("k", LONG);
    lock.acquire_for(BOUND).await.unwrap().release().await.unwrap();
    name.move_to(new[0].port);
    old[0].kill();
    let _guard = lock.acquire_for(BOUND).await.unwrap();
    assert!(new[0].holds("k").await);
}

#[tokio::test]
async fn what_waiting_cannot_mend_ends_the_wait() {
    for (name, binary) in binaries() {
        let server = Server::start(&binary, &["--requirepass", "secret"]).await;
        for (url, cause) in [
            (url("", &server), "NOAUTH"),
            (url(":wrong@", &server), "WRONGPASS"),
            (url(":wrong@", &server) + "?protocol=resp3", "WRONGPASS"),
            (url(":secret@", &server) + "/99", "SELECT"),
        ] {
            let redlock = RedLock::builder().node(url).build().unwrap();
            let error = refused(redlock.lock("k", LONG)).await;
            assert!(error.to_string().contains(cause), "{name}: {error}");
            assert!(timeout(BOUND, redlock.latch("l", 1, LONG).wait()).await.unwrap().is_err());
        }
    }
}

#[tokio::test]
async fn a_minority_that_refuses_the_password_does_not_end_the_wait_but_is_logged() {
    let strict = ours(1).await;
    let nodes = FakeNode::native(2).await;
    nodes[0].stop();
    let builder = patient(&nodes).node(url("nobody:wrong@", &strict[0]));
    let redlock = builder.retry(Retry::forever(Duration::from_millis(50))).build().unwrap();
    let (warn, mut warnings) = tokio::sync::mpsc::unbounded_channel();
    let lock = redlock.lock("k", LONG).on_warning(move |text| drop(warn.send(text)));
    let waiting = tokio::spawn(async move { lock.acquire().await });
    let warning = timeout(BOUND, warnings.recv()).await.unwrap().unwrap();
    assert!(warning.contains("WRONGPASS") && warning.contains(&nodes[0].url()), "{warning}");
    nodes[0].restart().await;
    drop(timeout(BOUND, waiting).await.unwrap().unwrap().unwrap());
}

#[tokio::test]
async fn a_client_recovers_when_two_names_no_longer_lead_to_one_server() {
    let servers = ours(2).await;
    // The near name connects first and is admitted. Either may be the wrong one.
    for wrong in 0..2 {
        let near = Relay::start(servers[0].port, Duration::ZERO).await;
        let far = Relay::start(servers[0].port, Duration::from_millis(10)).await;
        let redlock = RedLock::builder().nodes([near.url(), far.url()]).build().unwrap();
        let lock = redlock.lock(format!("k{wrong}"), LONG);
        assert!(matches!(refused(lock.clone()).await, Error::Config(_)));
        [near, far][wrong].move_to(servers[1].port);
        eventually_async("it locks", async || lock.try_acquire().await.is_ok()).await;
    }
}
