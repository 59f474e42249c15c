//! Fencing: a former holder cannot spoil what its successor does, in a value of this process and in
//! a transaction on Holdfast.

use std::time::{Duration, Instant};

use redlock_client::fence::{Fenced, Stale};
use redlock_client::{Guard, RedLock, Retry};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::fake::FakeNode;
use crate::common::server::{Server, ours};
use crate::common::{BOUND, LONG, patient};

/// Two holders each add 1 to the value. The first is paused past its lease between its read and its
/// write. Returns the value and the number of accepted writes.
async fn two_increments(
    redlock: &RedLock,
    read: impl Fn(&mut Fenced<u32>, &Guard) -> u32,
) -> (u32, u32) {
    let mut value = Fenced::new(0);
    let lock = redlock.lock("k", Duration::from_secs(1));
    let first = lock.acquire_before(Instant::now() + BOUND).await.unwrap();
    let seen_by_first = read(&mut value, &first);
    first.lost().await;
    let second = redlock.lock("k", LONG).acquire_before(Instant::now() + BOUND).await.unwrap();
    let seen_by_second = read(&mut value, &second);
    let mut accepted = 0;
    for (holder, seen) in [(&first, seen_by_first), (&second, seen_by_second)] {
        match value.access(holder.token()) {
            Ok(value) => (*value, accepted) = (seen + 1, accepted + 1),
            Err(Stale { token, newest, .. }) => {
                assert_eq!((token, Some(newest)), (first.token(), second.token()));
            }
        }
    }
    (*value.peek(), accepted)
}

#[tokio::test]
async fn an_update_is_lost_unless_reads_send_the_token_too() {
    let nodes = FakeNode::native(3).await;
    let retry = Retry::forever(Duration::from_millis(20));
    let redlock = patient(&nodes).retry(retry).build().unwrap();
    let (value, accepted) = two_increments(&redlock, |value, _| *value.peek()).await;
    assert_eq!((value, accepted), (1, 2), "the control must lose an accepted update");
    let (value, accepted) =
        two_increments(&redlock, |value, holder| *value.access(holder.token()).unwrap()).await;
    assert_eq!((value, accepted), (1, 1));
}

/// Runs SET in a transaction, on condition that `holder` has the lock. Returns the reply of EXEC.
async fn set_while_held(server: &Server, holder: &Guard, key: &str, value: &str) -> String {
    let mut commands = "MULTI\r\n".to_owned();
    for (resource, token) in holder.check() {
        let resource = String::from_utf8_lossy(resource);
        commands.push_str(&format!("LOCK.CHECK {resource} {token}\r\n"));
    }
    commands.push_str(&format!("SET {key} {value}\r\nEXEC\r\nQUIT\r\n"));
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
    stream.write_all(commands.as_bytes()).await.unwrap();
    let mut replies = String::new();
    tokio::time::timeout(BOUND, stream.read_to_string(&mut replies)).await.unwrap().unwrap();
    let (_, replies) = replies.rsplit_once("+QUEUED\r\n").unwrap();
    replies.strip_suffix("+OK\r\n").unwrap().to_owned()
}

#[tokio::test]
async fn a_transaction_runs_only_while_the_lock_is_held() {
    let servers = ours(1).await;
    let server = &servers[0];
    let redlock = RedLock::builder()
        .node(server.url())
        .node_timeout(Duration::from_secs(2))
        .retry(Retry::forever(Duration::from_millis(20)))
        .build()
        .unwrap();
    for resources in [vec!["k"], vec!["k", "l"]] {
        let ttl = Duration::from_secs(2);
        let first = redlock.lock_many(resources.clone(), ttl).acquire().await.unwrap();
        let done = set_while_held(server, &first, "data", "first").await;
        let steps = resources.len() + 1;
        assert_eq!(done, format!("*{steps}\r\n{}", "+OK\r\n".repeat(steps)));
        first.lost().await;
        let lock = redlock.lock_many(resources, LONG);
        let second = lock.acquire_before(Instant::now() + BOUND).await.unwrap();
        // The successor has accessed nothing yet, and the former holder is refused all the same.
        assert_eq!(set_while_held(server, &first, "data", "late").await, "*-1\r\n");
        assert_eq!(server.call("GET data").await, "$5\r\nfirst\r\n");
        let done = set_while_held(server, &second, "data", "second").await;
        assert!(done.ends_with("+OK\r\n"), "{done}");
        second.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_lock_without_a_token_fails_every_check() {
    let nodes = FakeNode::many(1).await;
    let guard = patient(&nodes).build().unwrap().lock("k", LONG).acquire().await.unwrap();
    assert_eq!(guard.check().collect::<Vec<_>>(), [(&b"k"[..], 0)]);
    assert!(Fenced::new(()).access(guard.token()).is_err());
}

/// An object store with conditional writes. Each write gives the object a new version.
#[derive(Default)]
struct ObjectStore {
    version: u64,
    object: (u64, u32),
}

impl ObjectStore {
    /// Reads the object as the holder with this token, which refuses earlier holders from then on.
    /// Returns the value, and the version that the holder's write must name.
    fn claim(&mut self, token: u64) -> Result<(u32, u64), Stale> {
        loop {
            let (version, (newest, value)) = (self.version, self.object);
            let mut object = Fenced::from_parts(newest, value);
            let value = *object.access(Some(token))?;
            if self.write_if(version, object.into_parts()) {
                return Ok((value, self.version));
            }
        }
    }

    fn write_if(&mut self, version: u64, object: (u64, u32)) -> bool {
        let is_current = self.version == version;
        if is_current {
            (self.version, self.object) = (version + 1, object);
        }
        is_current
    }
}

#[test]
fn an_object_store_refuses_a_former_holder() {
    let mut store = ObjectStore::default();
    let (seen_by_first, version_of_first) = store.claim(7).unwrap();
    let (seen_by_second, version_of_second) = store.claim(8).unwrap();
    assert!(!store.write_if(version_of_first, (7, seen_by_first + 1)));
    assert!(store.write_if(version_of_second, (8, seen_by_second + 1)));
    assert_eq!(store.claim(7).unwrap_err().newest, 8);
    assert_eq!(store.claim(9).unwrap().0, 1);
}
