//! What works in small and plain cases works at the edges too: many readers, users with few
//! permissions, URLs from templates. No error shows a part of a password.

use redlock_client::{RedLock, Retry};

use crate::common::server::{Server, binaries, nowhere, ours};
use crate::common::{BOUND, LONG};

fn client(urls: impl IntoIterator<Item = String>) -> RedLock {
    RedLock::builder().nodes(urls).node_timeout(BOUND).retry(Retry::none()).build().unwrap()
}

#[tokio::test]
async fn the_holder_of_a_lock_with_many_readers_is_found() {
    let servers = ours(1).await;
    let redlock = client([servers[0].url()]);
    let lock = redlock.lock("k", LONG).shared().describe("x".repeat(100));
    let mut readers = Vec::new();
    for _ in 0..1000 {
        readers.push(lock.acquire().await.unwrap());
    }
    let holder = redlock.holder("k").await.unwrap().unwrap();
    assert_eq!(holder.owner, readers[999].owner().as_str());
}

#[tokio::test]
async fn readers_are_found_whatever_their_order_on_each_node() {
    let servers = ours(3).await;
    for (server, order) in servers.iter().zip(["abc", "bca", "cab"]) {
        for owner in order.chars() {
            let reply = server.call(&format!("LOCK.ACQUIRE k {owner} 600000 SHARED")).await;
            assert!(reply.starts_with('*'), "{reply}");
        }
    }
    assert!(client(servers.iter().map(Server::url)).holder("k").await.unwrap().is_some());
}

#[tokio::test]
async fn a_user_without_command_locks_several_keys() {
    for (name, binary) in binaries() {
        let server = Server::start(&binary, &[]).await;
        assert_eq!(server.call("ACL SETUSER app on >pw ~* &* +@all -command").await, "+OK\r\n");
        let redlock = client([format!("redis://app:pw@127.0.0.1:{}", server.port)]);
        let mut guard = redlock.lock_many(["a", "b"], LONG).acquire().await.unwrap();
        assert_eq!(guard.token().is_some(), name == "holdfast-server");
        guard.extend(LONG).await.unwrap();
        guard.release().await.unwrap();
        nowhere(std::slice::from_ref(&server), "b").await;
    }
}

#[tokio::test]
async fn an_empty_password_is_none_and_spaces_do_not_count() {
    for (_, binary) in binaries() {
        let server = Server::start(&binary, &[]).await;
        let place = format!("127.0.0.1:{}", server.port);
        for url in [
            format!("redis://:@{place}"),
            format!("redis://{place}?pass="),
            format!(" redis://{place}\n"),
        ] {
            client([url]).lock("k", LONG).acquire().await.unwrap().release().await.unwrap();
        }
    }
}

#[test]
fn no_error_about_a_url_shows_a_part_of_its_password() {
    let places = [
        "redis://:PW@h:0",
        "redis://user:PW@h:0",
        "redis://user:12PW@h/x",
        "redis://user:PW",
        "user:PW@h",
        "redis://h:0?pass=PW",
        "redis://h?pass=PW&db=x",
        "unix:///s?pass=PW&db=x",
        "unix://:PW@s",
        "redis+sentinel://:PW@h:0",
        "redis+sentinel://user:12PW@h/main/x",
        "redis+sentinel://h:0/main?sentinel_pass=PW",
        "redis+cluster://:PW@h/3",
    ];
    for place in places {
        for odd in ["", "/", "?", "#", "@", "&", ":", ",", "%", "[", "://", "@QQ/", "?QQ="] {
            for password in [format!("QQ{odd}QQ"), format!("{odd}QQ")] {
                // Without a host, an @ makes the rest of the password one.
                if place.ends_with(":PW") && odd.contains('@') {
                    continue;
                }
                let url = place.replace("PW", &password);
                let builder = RedLock::builder().node(&url);
                let text = format!("{builder:?} {:?}", builder.clone().build().err());
                assert!(!text.contains("QQ"), "{url}: {text}");
            }
        }
    }
}

#[tokio::test]
async fn a_server_that_repeats_the_password_is_not_quoted() {
    let Some(binary) = holdfast_tests::server::find("redis-server") else {
        return holdfast_tests::skip::missing_tool(
            "no redis-server in PATH; no server repeats a password",
        );
    };
    let server = Server::start(&binary, &["--rename-command", "AUTH", "other"]).await;
    let redlock = client([format!("redis://:hunter2@127.0.0.1:{}", server.port)]);
    let text = redlock.lock("k", LONG).acquire().await.unwrap_err().to_string();
    assert!(text.contains("AUTH refused") && !text.contains("hunter2"), "{text}");
}

#[test]
fn empty_items_of_a_list_are_no_nodes() {
    let build = |list: &str| RedLock::builder().nodes(list.split(';')).build();
    assert_eq!(build("redis://a; redis://b; ;").unwrap().nodes(), 2);
    assert_eq!(build("redis+sentinel://a, b,/main;redis+cluster://,c, ,d,").unwrap().nodes(), 2);
    for (list, cause) in [(" ;", "no nodes"), ("redis+cluster://, ", "has no host")] {
        let error = build(list).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}
