//! Short runs in which leaders are deposed in the middle of pipelines. Each is cheap, so that many
//! seeds can be played.
//!
//! Clients append unique numbers to one list, and look at its last one. The final list must explain
//! every reply. A neighbour keeps records of other keys in flight, for which the looks do not wait.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use holdfast_raft::sim::network;

use super::clients::{insist, numbers, send};
use super::cluster::{Counts, Nodes};
use crate::entry::batch::Items;
use crate::{Access, CommandResult, Completion, Position};

const SEEDS: u64 = 200;

/// What a client was told.
#[derive(Debug)]
enum Told {
    Appended { number: usize, len: usize },
    Refused { number: usize },
    Last { number: usize },
}

/// The replies so far, each with those that were known before its command took its turn.
#[derive(Default)]
struct History {
    numbers: usize,
    told: Vec<(Told, Vec<usize>)>,
}

type Shared = Arc<Mutex<History>>;

async fn send_pipeline(nodes: Arc<Nodes>, history: Shared) {
    let Some((id, node)) = nodes.any() else { return };
    let (mut items, mut appended) = (Items::default(), Vec::new());
    let mut earlier: Vec<usize> = {
        let mut history = history.lock().expect("the history");
        for _ in 0..=below(4) {
            history.numbers += 1;
            let number = (below(2) == 0).then_some(history.numbers);
            let line =
                number.map_or("lindex list -1".to_owned(), |number| format!("rpush list {number}"));
            items.command(
                DbIndex(0),
                Touch::No,
                &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
            );
            appended.push(number);
        }
        (0..history.told.len()).collect()
    };
    // Reads that go as a write stand for commands that change nothing.
    let is_read = appended.iter().all(Option::is_none) && below(3) > 0;
    let access = if is_read { Access::Read } else { Access::Write };
    let ends =
        on(id, async move { node.router.run(&mut Position::default(), access, &items).await })
            .await;
    let mut history = history.lock().expect("the history");
    for (number, end) in appended.into_iter().zip(ends.unwrap_or_default()) {
        let told = match (number, end) {
            (_, CommandResult::Unknown) => continue,
            (Some(number), CommandResult::Done(Completion::Command { reply, .. }))
                if !reply.is_error() =>
            {
                Told::Appended { number, len: numbers(&reply)[0] }
            }
            (None, CommandResult::Done(Completion::Command { reply, .. })) if !reply.is_error() => {
                Told::Last { number: numbers(&reply)[0] }
            }
            (Some(number), _) => Told::Refused { number },
            (None, _) => continue,
        };
        history.told.push((told, earlier.clone()));
        earlier.push(history.told.len() - 1);
        nodes.count("replies");
    }
}

fn check(history: &History, list: &[usize]) {
    assert_eq!(BTreeSet::from_iter(list).len(), list.len(), "a command ran twice: {list:?}");
    let mut lens: Vec<Option<usize>> = Vec::new();
    for (told, earlier) in &history.told {
        let (Told::Appended { number, .. } | Told::Refused { number } | Told::Last { number }) =
            told;
        let found = list.iter().position(|other| other == number).map(|at| at + 1);
        let known = earlier.iter().filter_map(|nth| lens[*nth]).max();
        let is_true = match told {
            Told::Appended { len, .. } => found == Some(*len) && found > known,
            Told::Refused { .. } => found.is_none(),
            Told::Last { .. } => found.is_some() && found >= known,
        };
        assert!(is_true, "{told:?} after a length of {known:?}, but the list is {list:?}");
        lens.push(found);
    }
}

pub(super) fn strike_leader(nodes: &Nodes) {
    let Some(id) = nodes.leader_of(0) else { return };
    let (raft, others) = (Arc::clone(nodes.node(id).home()), [id % 3 + 1, (id + 1) % 3 + 1]);
    if below(3) == 0 {
        let raft = Arc::clone(&raft);
        on(id, async move { raft.snapshots.begin_snapshot().await });
    }
    let cut = |ways: &[_]| network::with(|network| network.cut.extend(ways));
    match below(9) {
        0 => nodes.crash(id),
        1 => executor::hang(id),
        2 => drop(on(id, async move { raft.succession.hand_over(None).await })),
        // As after a command that has panicked.
        3 => raft.applied().access.tenure().iter().for_each(|tenure| tenure.mark_diverged()),
        4 => cut(&others.map(|other| (other, id))),
        5 => cut(&others.map(|other| (id, other))),
        6 => nodes.cut_power(id),
        _ => cut(&others.map(|other| [(id, other), (other, id)]).concat()),
    }
}

async fn play() -> Counts {
    let (nodes, history, mut clients) = (Nodes::form(3, 1).await, Shared::default(), Vec::new());
    insist(&nodes, "del list;rpush list 0").await;
    let mut burst = async || {
        for _ in 0..4 {
            clients.push(on(OUTSIDE, send_pipeline(Arc::clone(&nodes), Arc::clone(&history))));
            let neighbour = Arc::clone(&nodes);
            on(OUTSIDE, async move { _ = send(&neighbour, "incr other;del other").await });
            sleep_below(4).await;
        }
    };
    for _ in 0..2 {
        burst().await;
        strike_leader(&nodes);
        burst().await;
        sleep_below(800).await;
        burst().await;
        nodes.heal().await;
        sleep_below(200).await;
    }
    futures_util::future::join_all(clients).await;
    let list = numbers(&insist(&nodes, "set last 1;lrange list 0 -1").await);
    nodes.settle().await;
    check(&history.lock().expect("the history"), &list);
    for id in nodes.ids() {
        let counts = nodes.node(id).groups.data_counts();
        assert_eq!(counts.differences, 0, "at node {id}");
        (0..counts.reloads).for_each(|_| nodes.count("reloads"));
    }
    nodes.counts().clone()
}

#[test]
fn every_reply_is_true_whenever_the_leader_is_deposed() {
    let (played, counts) = super::count_seeds(SEEDS, |seed| executor::run(seed, play()));
    assert!(counts.get("reloads").copied().unwrap_or(0) >= played / 10, "too few reloads");
}
