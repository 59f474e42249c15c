//! Connections to the Raft port, from peers with and without the secret: invalid ones are refused
//! with an error and closed, and the cluster does not change.
#![allow(clippy::unwrap_used)]

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_cluster::protocol::message::{Request, Response, put_with_id};
use holdfast_raft::peers::versions::{OURS, Versions};
use holdfast_raft::transport::frame::{Connection, FRAME_LEN_MAX, open_socket};
use holdfast_raft::transport::handshake::{Hello, Purpose, Secret};
use holdfast_raft::transport::message as msg;
use holdfast_raft::transport::socket::{Encryption, Socket};
use holdfast_tests::cluster::{Cluster, Node, SECRET};
use holdfast_tests::wait::wait_until;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Time limit for closing a connection, also on a busy machine.
const SOON: Duration = Duration::from_secs(10);
const HELLO_LEN: usize = 67;
const GREETING_AND_PROOF_LEN: usize = 66;
const PURPOSES: [Purpose; 5] =
    [Purpose::Control, Purpose::Append, Purpose::Snapshot, Purpose::Forward, Purpose::Join];

fn secret() -> Secret {
    Secret::new(SECRET.as_bytes())
}

fn raft_addr(node: &Node) -> String {
    format!("127.0.0.1:{}", node.raft_port)
}

/// The greeting that another member would send to this node.
fn hello(node: &Node, purpose: Purpose) -> Hello {
    let cluster = u64::from_str_radix(&node.info("raft_cluster_id").unwrap(), 16).unwrap();
    let to = node.number("raft_node_id");
    Hello { purpose, cluster, group: 0, from: to % 3 + 1, to, versions: OURS }
}

/// The leader and term before a test, to check afterwards that they have not changed.
struct Before {
    leader: usize,
    term: u64,
}

impl Before {
    fn new(cluster: &mut Cluster) -> Self {
        let leader = cluster.leader();
        Self { leader, term: cluster.nodes[leader].number("raft_term") }
    }

    fn is_unchanged(&self, cluster: &mut Cluster) {
        assert!(cluster.client().line("SET still here").is_ok());
        assert_eq!(cluster.leader(), self.leader);
        assert_eq!(cluster.nodes[self.leader].number("raft_term"), self.term);
        for node in &mut cluster.nodes {
            assert!(node.is_alive());
            assert_eq!(node.info("raft_error").unwrap(), "");
            assert!(!node.log().contains("panicked"), "{}", node.log());
        }
        cluster.assert_alike();
    }
}

/// A connection without TLS.
async fn open_stream(addr: &str, hello: &Hello, secret: &Secret) -> io::Result<Socket> {
    open_socket(addr, hello, secret, &Encryption::default()).await.map(|(socket, _)| socket)
}

async fn open(addr: &str, hello: &Hello) -> Connection {
    Connection::open(addr, hello, &secret(), &Encryption::default()).await.unwrap()
}

/// Waits until the other end closes. Returns the bytes that it sent.
async fn until_closed(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut told = Vec::new();
    let read = tokio::time::timeout(SOON, stream.read_to_end(&mut told)).await;
    // A reset counts as closed.
    let _ = read.expect("the connection stays open");
    told
}

#[tokio::test]
async fn unknown_peers_are_refused_with_an_error_text() {
    let mut cluster = Cluster::new(3, &[]);
    let before = Before::new(&mut cluster);
    let (leader, follower) = (before.leader, (before.leader + 1) % 3);
    let node = &cluster.nodes[leader];
    let sound = hello(node, Purpose::Control);
    for (hello, told) in [
        (Hello { cluster: sound.cluster ^ 2, ..sound }, "this node belongs to another cluster"),
        (Hello { to: sound.to + 7, ..sound }, "this is node"),
        (Hello { group: 1, ..sound }, "there is no such Raft group here"),
        (hello(&cluster.nodes[follower], Purpose::Join), "this node does not lead the cluster"),
    ] {
        let place = if hello.purpose == Purpose::Join { follower } else { leader };
        let addr = raft_addr(&cluster.nodes[place]);
        let error = open_stream(&addr, &hello, &secret()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
        assert!(error.to_string().contains(told), "{error}");
    }
    // The node proves first that it knows the secret, so the peer can detect a wrong one.
    let wrong = Secret::new(b"another secret");
    let error = open_stream(&raft_addr(node), &sound, &wrong).await.unwrap_err();
    assert!(error.to_string().contains("does not know this node's raft-secret"), "{error}");
    // This peer ignores the node's proof and sends none of its own.
    let mut stream = TcpStream::connect(raft_addr(node)).await.unwrap();
    let mut bytes = [0; HELLO_LEN];
    bytes[..4].copy_from_slice(b"HFR\x02");
    bytes[5..13].copy_from_slice(&sound.cluster.to_le_bytes());
    stream.write_all(&bytes).await.unwrap();
    stream.read_exact(&mut [0; GREETING_AND_PROOF_LEN]).await.unwrap();
    stream.write_all(&[0; 32]).await.unwrap();
    assert_eq!(until_closed(stream).await, b"", "told nothing");
    let refusal = "refused a connection to the Raft port: it does not know this node's raft-secret";
    wait_until("the refusal is in the log", || node.log().contains(refusal));
    before.is_unchanged(&mut cluster);
}

/// A newer release that still speaks our version works with this one. One that does not is refused,
/// and both sides learn why.
#[tokio::test]
async fn a_peer_of_another_release_is_served_in_the_shared_version_or_refused() {
    let mut cluster = Cluster::new(3, &[]);
    let before = Before::new(&mut cluster);
    let node = &cluster.nodes[before.leader];
    let newer = OURS.newest + 1;
    // A cluster admits no older version than its entries have.
    let ours = OURS.since(node.number("raft_protocol") as u8);
    let known = hello(node, Purpose::Forward);
    for versions in [OURS, Versions { newest: newer, ..OURS }] {
        let mut connection = open(&raft_addr(node), &Hello { versions, ..known }).await;
        assert_eq!(connection.version, OURS.newest);
        let asked = connection.ask(msg::REQUEST, |out| {
            put_with_id(out, 7, |out| Request::Standing.put(out));
        });
        let (kind, answer) = asked.await.unwrap();
        assert_eq!((kind, &answer[..8]), (msg::ANSWER, &7_u64.to_le_bytes()[..]));
        assert!(matches!(Response::read(&answer[8..]), Ok(Response::Counts(_))), "{answer:?}");
    }
    for (versions, older) in [
        (Versions { oldest: newer, newest: newer }, "other one"),
        (Versions { oldest: 0, newest: OURS.oldest - 1 }, "connecting node"),
    ] {
        for purpose in PURPOSES {
            let hello = Hello { versions, ..hello(node, purpose) };
            let error = open_stream(&raft_addr(node), &hello, &secret()).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
            let told = format!("the connecting node speaks {versions} of the protocol");
            assert!(error.to_string().contains(&told), "{error}");
            let advice = format!("the other one {ours}: install a newer release on the {older}");
            assert!(error.to_string().contains(&advice), "{error}");
        }
    }
    let refusal = "refused a connection to the Raft port: the connecting node speaks version";
    wait_until("the refusal is in the log", || node.log().contains(refusal));
    before.is_unchanged(&mut cluster);
}

#[tokio::test]
async fn garbage_from_strangers_changes_nothing() {
    let mut cluster = Cluster::new(3, &[]);
    let before = Before::new(&mut cluster);
    let mut noise = 0x9e37_79b9_7f4a_7c15_u64;
    for round in 0..60_usize {
        let mut bytes = vec![0; 1 << (round % 14)];
        for byte in &mut bytes {
            noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            *byte = (noise >> 56) as u8;
        }
        if round % 3 == 0 {
            bytes.fill(0xff);
        }
        let addr = raft_addr(&cluster.nodes[before.leader]);
        let mut stream = TcpStream::connect(addr).await.unwrap();
        let _ = stream.write_all(&bytes).await;
        let _ = stream.shutdown().await;
        assert_eq!(until_closed(stream).await, b"", "told nothing");
    }
    before.is_unchanged(&mut cluster);
}

#[tokio::test]
async fn members_that_send_nonsense_are_hung_up_on() {
    let mut cluster = Cluster::new(3, &[]);
    let before = Before::new(&mut cluster);
    let node = &cluster.nodes[before.leader];
    let long = u32::try_from(FRAME_LEN_MAX).unwrap() + 1;
    let frame = |kind: u8, body: &[u8]| {
        let mut bytes = (body.len() as u32 + 1).to_le_bytes().to_vec();
        bytes.push(kind);
        bytes.extend(body);
        bytes
    };
    let mut nonsense = vec![
        ("nothing", Vec::new()),
        ("a frame that is too long", long.to_le_bytes().to_vec()),
        ("a frame of no length", vec![0; 4]),
        ("garbage", vec![0xff; 300]),
        ("a truncated frame", frame(msg::APPEND, &[7; 90])[..40].to_vec()),
        ("an unknown kind", frame(200, b"what is this")),
        // The frame announces a million entries and contains none.
        (
            "entries that are not there",
            frame(msg::APPEND, &{
                let mut body = vec![0; 17 + 2];
                body.extend(1_000_000_u32.to_le_bytes());
                body
            }),
        ),
    ];
    for kind in 1..=msg::ANSWER {
        nonsense.push(("a body that is none", frame(kind, &[0xee; 30])));
        nonsense.push(("no body", frame(kind, b"")));
    }
    for purpose in PURPOSES {
        let hello = hello(node, purpose);
        for (what, bytes) in &nonsense {
            let mut stream = open_stream(&raft_addr(node), &hello, &secret()).await.unwrap();
            // The node may close while we are still sending.
            let _ = stream.write_all(bytes).await;
            let _ = stream.shutdown().await;
            let told = until_closed(stream).await;
            assert!(told.len() < 1000, "{purpose:?}, {what}: {} bytes", told.len());
        }
    }
    before.is_unchanged(&mut cluster);
}

/// A snapshot with a wrong checksum is refused with an error and not installed.
#[tokio::test]
async fn an_invalid_snapshot_is_not_installed() {
    let mut cluster = Cluster::new(3, &[]);
    let before = Before::new(&mut cluster);
    let node = &cluster.nodes[(before.leader + 1) % 3];
    let keys = cluster.nodes[before.leader].client().line("DBSIZE").int();
    let bytes = vec![0x5a; 4_000];
    let mut announced = Vec::new();
    // The leader's vote, elected; no last entry; an empty membership; the length; a wrong checksum.
    announced.extend(before.term.to_le_bytes());
    announced.extend(cluster.nodes[before.leader].number("raft_node_id").to_le_bytes());
    announced.extend([1, 0, 0]);
    announced.extend(0_u32.to_le_bytes());
    announced.extend(0_u32.to_le_bytes());
    announced.extend((bytes.len() as u64).to_le_bytes());
    announced.extend(7_u32.to_le_bytes());
    let hello = hello(node, Purpose::Snapshot);
    let mut connection = open(&raft_addr(node), &hello).await;
    let (kind, _) = connection.ask(msg::SNAPSHOT, |out| out.extend(&announced)).await.unwrap();
    assert_eq!(kind, msg::SNAPSHOT_FROM);
    let (kind, told) = connection.ask(msg::SNAPSHOT_BYTES, |out| out.extend(&bytes)).await.unwrap();
    assert_eq!(kind, msg::FAILED, "{told:?}");
    // More bytes than announced.
    let mut connection = open(&raft_addr(node), &hello).await;
    connection.ask(msg::SNAPSHOT, |out| out.extend(&announced)).await.unwrap();
    let more = connection.ask(msg::SNAPSHOT_BYTES, |out| out.extend(vec![0; 5_000])).await;
    assert!(more.is_err(), "{more:?}");
    assert_eq!(cluster.client().line("DBSIZE").int(), keys);
    before.is_unchanged(&mut cluster);
}

#[tokio::test]
async fn a_node_whose_clock_is_far_off_does_not_join() {
    let mut cluster = Cluster::new(2, &[]);
    let before = Before::new(&mut cluster);
    let node = &cluster.nodes[before.leader];
    let (purpose, versions) = (Purpose::Join, OURS);
    let hello = Hello { purpose, cluster: 0, group: 0, from: 0, to: 0, versions };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    for (clock, told) in [
        (now + 3_600_000, "s ahead of the leader's"),
        (now - 3_600_000, "s behind the leader's"),
        (0, "s behind the leader's"),
    ] {
        let mut connection = open(&raft_addr(node), &hello).await;
        let asked = connection.ask(msg::JOIN, |out| {
            out.extend(0_u64.to_le_bytes());
            for addr in ["127.0.0.1:1", "127.0.0.1:2"] {
                out.extend((addr.len() as u32).to_le_bytes());
                out.extend(addr.as_bytes());
            }
            out.extend(clock.to_le_bytes());
        });
        let (kind, text) = asked.await.unwrap();
        let text = String::from_utf8_lossy(&text).into_owned();
        assert_eq!(kind, msg::FAILED, "{text}");
        assert!(text.contains("this node's clock is") && text.contains(told), "{text}");
        assert!(text.contains("NTP"), "{text}");
    }
    assert!(node.log().contains("a node could not join: "), "{}", node.log());
    assert_eq!(node.number("raft_members"), 2);
    before.is_unchanged(&mut cluster);
}

/// A copy of a member's disk asks for this if its original was silent while the copy looked for it.
#[tokio::test]
async fn a_member_that_still_answers_is_not_moved() {
    let mut cluster = Cluster::new(3, &[]);
    let before = Before::new(&mut cluster);
    let node = &cluster.nodes[before.leader];
    let elsewhere = Node::new(&[]);
    let hello = Hello { from: node.id() as u64, to: 0, ..hello(node, Purpose::Join) };
    let mut connection = open(&raft_addr(node), &hello).await;
    let asked = connection.ask(msg::MOVED, |out| {
        out.extend(hello.from.to_le_bytes());
        for addr in [raft_addr(&elsewhere), elsewhere.addr().to_string()] {
            out.extend((addr.len() as u32).to_le_bytes());
            out.extend(addr.as_bytes());
        }
        out.extend(0_u64.to_le_bytes());
    });
    let (kind, text) = asked.await.unwrap();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert_eq!(kind, msg::FAILED, "{text}");
    assert!(text.contains(&format!("still answers at {}", raft_addr(node))), "{text}");
    before.is_unchanged(&mut cluster);
}
