//! Power failures: every acknowledged write survives, even if the disk loses all unsynced data.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use holdfast_raft::peers::versions::OURS;
use holdfast_raft::transport::frame::Connection;
use holdfast_raft::transport::handshake::{Hello, Purpose, Secret};
use holdfast_raft::transport::message as msg;
use holdfast_raft::transport::socket::Encryption;
use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place, SECRET};
use holdfast_tests::wait::wait_until;
use holdfast_tests::{power, skip};

use crate::storage::large_files::fill;

/// Number of clients that write when the power fails.
const WRITERS: usize = 4;
/// How long they write.
const TIME: Duration = Duration::from_millis(900);

/// A place where power failures can be simulated; `None` if this machine does not allow it.
pub(crate) fn place() -> Option<Place> {
    static WORKS: OnceLock<Result<(), String>> = OnceLock::new();
    let works = WORKS.get_or_init(|| {
        let probe = tempfile::tempdir().unwrap();
        power::environment(&probe.path().join("node")).map(drop)
    });
    if let Err(why) = works {
        skip::unsupported(&format!("power failures: {why}"));
    }
    works.as_ref().ok().map(|()| Place { loses_unsynced_writes: true, ..Place::default() })
}

/// Writes numbered keys until the server dies. Records the acknowledged ones.
fn write_until_it_dies(addr: SocketAddr, told: &Mutex<Vec<String>>, stop: &AtomicBool) {
    // A key of an earlier round would hide the loss of a write with the same name.
    static NEXT_WRITER: AtomicUsize = AtomicUsize::new(0);
    let writer = NEXT_WRITER.fetch_add(1, Relaxed);
    let Ok(mut client) = Client::connect(addr) else { return };
    for number in 0.. {
        let key = format!("key:{writer}:{number}");
        if stop.load(Relaxed) || client.send(&["SET", &key, "v"]).is_err() {
            return;
        }
        match client.receive(Duration::from_secs(8)) {
            Received::Reply(reply) if reply.is_ok() => told.lock().unwrap().push(key),
            Received::Reply(_) => {}
            Received::Nothing | Received::Closed => return,
        }
    }
}

/// Cuts the power of all `nodes` at once while clients write to `addr`. Returns the acknowledged
/// keys.
fn fail_amid_writes(nodes: &mut [Node], addr: SocketAddr, slow: bool) -> Vec<String> {
    let (told, stop) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    for node in &*nodes {
        power::slow(node.dir(), slow);
    }
    let mut undone = 0;
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            let (told, stop) = (&told, &stop);
            scope.spawn(move || write_until_it_dies(addr, told, stop));
        }
        // The clients write for a while.
        std::thread::sleep(TIME);
        // Kill all nodes before undoing any writes, as if everything happened at one moment.
        for node in &mut *nodes {
            node.kill();
        }
        stop.store(true, Relaxed);
        undone = nodes.iter_mut().map(Node::fail_power).sum();
    });
    for node in &*nodes {
        power::slow(node.dir(), false);
    }
    let told = told.into_inner().unwrap();
    println!("{} acknowledged, {undone} writes taken back, slow: {slow}", told.len());
    assert!(!told.is_empty(), "nothing was acknowledged");
    // With slow syncs the power certainly fails during one, so there must be writes to undo.
    assert!(undone > 0 || !slow, "nothing was under way");
    told
}

fn holds(client: &mut Client, keys: &[String]) {
    for key in keys {
        assert_eq!(
            client.line(&format!("EXISTS {key}")).int(),
            1,
            "{key} was acknowledged, and is gone"
        );
    }
}

#[test]
fn a_journal_synced_always_loses_nothing_acknowledged() {
    let Some(place) = place() else { return };
    let args = ["--raft", "no", "--appendonly", "yes", "--appendfsync", "always"];
    let mut node = Node::at(&place, &args);
    for slow in [false, true, false] {
        let addr = node.addr();
        let told = fail_amid_writes(std::slice::from_mut(&mut node), addr, slow);
        node.start();
        holds(&mut node.client(), &told);
    }
}

#[test]
fn a_cluster_whose_power_fails_everywhere_loses_nothing_acknowledged() {
    let Some(place) = place() else { return };
    let mut cluster = Cluster::at(&[place.clone(), place.clone(), place], &[]);
    for slow in [false, true] {
        let leader = cluster.leader();
        let addr = cluster.nodes[leader].addr();
        let told = fail_amid_writes(&mut cluster.nodes, addr, slow);
        for node in &mut cluster.nodes {
            node.spawn();
        }
        cluster.settle();
        holds(&mut cluster.client(), &told);
        cluster.assert_alike();
    }
}

fn last_segment(node: &Node) -> PathBuf {
    let paths =
        fs::read_dir(node.dir().join("raft/log")).unwrap().flatten().map(|file| file.path());
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "log")).max().unwrap()
}

#[test]
fn a_reused_segment_brings_no_old_record_back_and_hides_no_damage() {
    let Some(place) = place() else { return };
    let mut cluster = Cluster::at(&[place], &["--raft-snapshot-log-size", "4mb"]);
    let node = &mut cluster.nodes[0];
    if !holdfast_os::is_open_only_here(&fs::File::create(node.dir().join("probe")).unwrap()) {
        return skip::unsupported("reusing segments: it needs ext4, XFS or Btrfs");
    }
    // A new file can get the number of a deleted one, but not its time of birth.
    let identity =
        |path: &PathBuf| fs::metadata(path).map(|file| (file.ino(), file.created().ok())).unwrap();
    let first = last_segment(node);
    let first_identity = identity(&first);
    for round in 0.. {
        assert!(round < 400, "the first segment is never reused");
        fill(node, 20, 50_000);
        if !first.exists() && identity(&last_segment(node)) == first_identity {
            break;
        }
    }
    assert!(node.client().line("FLUSHALL").is_ok());
    let addr = node.addr();
    let told = fail_amid_writes(std::slice::from_mut(node), addr, true);
    let reused = last_segment(node);
    assert!(
        fs::read(&reused).unwrap()[4 << 20..].iter().all(|byte| *byte == 0),
        "old records remain"
    );
    node.start();
    holds(&mut node.client(), &told);
    assert!(node.client().line("KEYS {b}*").elements().is_empty());

    node.kill();
    fs::File::options().write(true).open(reused).unwrap().write_all_at(b"rot", 50).unwrap();
    node.spawn();
    node.wait_logged("is damaged");
}

/// Asks `node` for its vote for the member `candidate` in `term`. Returns whether it votes for it.
async fn ask_for_vote(node: &Node, candidate: u64, term: u64) -> std::io::Result<bool> {
    let cluster = node.info("raft_cluster_id").unwrap_or_default();
    let hello = Hello {
        purpose: Purpose::Control,
        cluster: u64::from_str_radix(&cluster, 16).unwrap(),
        group: 0,
        from: candidate,
        to: node.number("raft_node_id"),
        versions: OURS,
    };
    let addr = format!("127.0.0.1:{}", node.raft_port);
    let secret = Secret::new(SECRET.as_bytes());
    let mut connection = Connection::open(&addr, &hello, &secret, &Encryption::default()).await?;
    // Term and candidate, not yet elected. Then a last log entry that is newer than any existing
    // one.
    let mut body = Vec::new();
    body.extend([term, candidate].iter().flat_map(|number| number.to_le_bytes()));
    body.extend([0, 1]);
    body.extend([term, candidate, 1 << 40].iter().flat_map(|number| number.to_le_bytes()));
    body.push(0);
    let (kind, answer) = connection.ask(msg::VOTE, |out| out.extend(body)).await?;
    assert_eq!(kind, msg::VOTED);
    // The answer starts with the node's present vote; this byte follows it.
    Ok(answer[17] == 1)
}

#[test]
fn a_vote_that_was_given_is_not_given_again() {
    let Some(place) = place() else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut cluster = Cluster::at(&[place.clone(), place.clone(), place], &[]);
    let ids: Vec<u64> = cluster.nodes.iter().map(|node| node.number("raft_node_id")).collect();
    let term = cluster.nodes[0].number("raft_term") + 5;
    for place in [1, 2] {
        cluster.nodes[place].kill();
    }
    let voter = &mut cluster.nodes[0];
    power::slow(voter.dir(), true);
    // A node votes for nobody while it believes that there is a leader. Among candidates of one
    // term openraft prefers the greater id, so ask for that one first.
    wait_until("the node votes", || {
        runtime.block_on(ask_for_vote(voter, ids[2], term)).unwrap_or(false)
    });
    let undone = voter.fail_power();
    power::slow(voter.dir(), false);
    println!("{undone} writes taken back");
    voter.start();
    for _ in 0..20 {
        let again = runtime.block_on(ask_for_vote(voter, ids[1], term)).unwrap();
        assert!(!again, "it has voted twice in term {term}");
        // It must not vote later either.
        std::thread::sleep(Duration::from_millis(20));
    }
    for place in [1, 2] {
        cluster.nodes[place].start();
    }
    assert!(cluster.client().line("SET k v").is_ok());
    cluster.assert_alike();
}
