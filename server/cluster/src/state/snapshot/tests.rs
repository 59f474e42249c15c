//! The directory of snapshots, used by several threads.

use holdfast_raft::sim::TempDir;
use holdfast_raft::types::LeaderId;

use super::*;

fn add(store: &Store, index: u64) {
    let last = Some(LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index });
    let (position, mut bytes) = (Position { last, ..Position::default() }, Vec::new());
    put_position(&mut bytes, &position);
    let head = [&MAGIC[..], &[VERSION], &(bytes.len() as u32).to_le_bytes(), &bytes];
    let path = store.part(&index.to_string());
    fs::write(&path, head.concat()).expect("written");
    store.keep(&path, &position).expect("kept");
}

/// An error of either would stop Raft.
#[test]
fn snapshots_may_be_built_installed_and_looked_up_at_once() {
    let dir = TempDir::in_memory();
    let (store, next) = (Store::open(dir.path()).expect("a store"), AtomicU64::new(1));
    add(&store, 0);
    std::thread::scope(|scope| {
        let work = || (0..2000).for_each(|_| add(&store, next.fetch_add(1, Relaxed)));
        let writers = [scope.spawn(work), scope.spawn(work)];
        while !writers.iter().all(|writer| writer.is_finished()) {
            assert!(store.current().expect("readable").is_some());
        }
    });
}
