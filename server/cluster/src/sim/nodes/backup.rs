//! A backup that runs through faults, splits and merges. No moment of it has half a transaction, and its end has
//! the data of the cluster.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use holdfast_commands::table;
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{LockMode, Plan, View};
use holdfast_engine::time::{ClockMillis, Date};
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::clients::{Clients, ELEMENTS, numbers};
use super::cluster::{Counts, Nodes};
use super::server::{ARGUMENTS, Process};
use super::{count_seeds, faults};
use crate::archive::{Collected, Halt, Passes, is_own};
use crate::cluster::Cluster;
use crate::host::Environment;

struct Chain {
    time: Date,
    position: Vec<u8>,
    fingerprint: Vec<u8>,
    files: Vec<Vec<u8>>,
    segments: Vec<Collected>,
}

async fn begin_chain(node: Arc<Cluster>) -> Option<Chain> {
    let snapshots = crate::archive::Snapshots::begin(&node.backups, &node.collector).await.ok()?;
    let mut files = vec![Vec::new(); snapshots.count()];
    for (nth, file) in files.iter_mut().enumerate() {
        while let piece = snapshots.next_piece(nth).await.ok()?
            && !piece.is_empty()
        {
            file.extend(piece);
        }
    }
    Some(Chain {
        time: snapshots.time,
        position: snapshots.position,
        fingerprint: snapshots.fingerprint,
        files,
        segments: Vec::new(),
    })
}

/// Each step runs on another node. After `end`, it goes on until it has everything.
async fn back_up(cluster: Arc<Nodes>, mut end: oneshot::Receiver<()>) -> Vec<Chain> {
    let (mut chains, mut position, limit) =
        (Vec::<Chain>::new(), None::<(Vec<u8>, Vec<u8>)>, Duration::from_secs(3));
    loop {
        sleep_below(200).await;
        let is_last = end.try_recv() == Err(oneshot::error::TryRecvError::Closed);
        let Some((id, node)) = cluster.any() else { continue };
        let (Some((from, fingerprint)), Some(chain)) = (position.clone(), chains.last_mut()) else {
            let begun =
                timeout(limit, on(id, begin_chain(node))).await.ok().and_then(Result::ok).flatten();
            position =
                begun.as_ref().map(|chain| (chain.position.clone(), chain.fingerprint.clone()));
            chains.extend(begun);
            continue;
        };
        let step = async move {
            assert_ne!(
                is_own(&node.collector, &from, &fingerprint).await?,
                Some(false),
                "a fork without a copy"
            );
            node.collector.collect(&from, &fingerprint).await
        };
        match timeout(limit, on(id, step)).await {
            Ok(Ok(Ok(collected))) => {
                position = Some((collected.position.clone(), collected.fingerprint.clone()));
                chain.segments.push(collected);
                if is_last {
                    return chains;
                }
            }
            Ok(Ok(Err(Halt::Gap(_)))) => position = None,
            _ => {}
        }
    }
}

fn restore(chain: &Chain, segments: usize, until: Date) -> Vec<Arc<Environment>> {
    let process = Arc::new(Process {
        began: (Instant::now(), Arc::default()),
        drift_ppm: 0,
        states: Arc::default(),
        pause: Arc::default(),
    });
    let new_group = |_, _| process.environment().0;
    let mut passes = Passes::new(&chain.position).expect("a position");
    let mut groups = Vec::new();
    while !passes.is_done() {
        let files = &mut chain.files.iter().map(|file| Box::new(&file[..]) as Box<dyn Read>);
        let mut replay = passes.begin(files, &new_group).expect("snapshots");
        replay.compares = segments == chain.segments.len();
        for segment in &chain.segments[..segments] {
            replay.take(&segment.records, until).expect("entries");
        }
        groups.extend(passes.end(replay).expect("a group"));
    }
    groups
}

fn assert_whole(groups: &[Arc<Environment>]) {
    let read = |command: &str, key: &str| -> usize {
        let args = [command.as_bytes(), key.as_bytes()];
        let (row, context) =
            (table().row_of(&args).expect("a command"), Context::at(ClockMillis(1), 0));
        groups
            .iter()
            .flat_map(|group| {
                numbers(
                    &group
                        .engine()
                        .run(row, &args, context, &Alone, &mut Effects::new(EventClass::NONE))
                        .reply,
                )
            })
            .sum()
    };
    assert_eq!(["b", "c"].map(|key| read("get", key)), [read("get", "a"); 2], "half of an MSET");
    assert_eq!(
        (0..4).map(|pile| read("llen", &format!("pile{pile}"))).sum::<usize>(),
        ELEMENTS,
        "half of an LMOVE"
    );
}

fn digest(groups: &[Arc<Environment>], now: ClockMillis) -> u64 {
    let views = groups.iter().map(|group| {
        View::lock(
            group.engine().keyspace(),
            &Plan::Nothing,
            LockMode::Read,
            Context::at(now, 0),
            &Alone,
        )
        .expect("a view")
    });
    views
        .flat_map(|view| {
            View::all_shards().map(move |shard| view.shard_digest(shard).expect("a digest"))
        })
        .fold(0, u64::wrapping_add)
}

fn run(seed: u64) -> Counts {
    executor::run(seed, async {
        ARGUMENTS.set("--backup-url file:///unused".into());
        let cluster = Nodes::form_with_logs(4, 3, [4 << 10, 1 << 20][below(2) as usize]).await;
        let (clients, (end, ended)) = (Clients::begin(&cluster).await, oneshot::channel());
        let chains = on(OUTSIDE, back_up(Arc::clone(&cluster), ended));
        sleep_below(3000).await;
        faults::play(&cluster).await;
        clients.end().await;
        drop(end);
        let chains = timeout(Duration::from_secs(60), chains)
            .await
            .expect("a backup in time")
            .expect("no crash");
        for chain in &chains {
            cluster.count("chains");
            let mut before = chain.time;
            for (nth, segment) in chain.segments.iter().enumerate() {
                let time = segment.time.expect("a whole round");
                let inside = Date(before.0 + below((time.0 - before.0).max(1) as u64) as i64);
                if segment.records.windows(4).any(|word| word == b"pile" || word == b"mset") {
                    [inside, Date(i64::MAX)]
                        .into_iter()
                        .for_each(|until| assert_whole(&restore(chain, nth + 1, until)));
                    cluster.count("restores");
                }
                before = time;
            }
        }
        let (views, last) = (cluster.settle().await, chains.last().expect("a chain"));
        let live: Vec<_> = views
            .iter()
            .map(|view| {
                Arc::clone(
                    cluster.node(view.leader).groups.replica(view.id).expect("a replica").env(),
                )
            })
            .collect();
        let now = ClockMillis(cluster.node(1).home().clock().0 + 60_000);
        assert_eq!(
            digest(&restore(last, last.segments.len(), Date(i64::MAX)), now),
            digest(&live, now)
        );
        cluster.counts().clone()
    })
}

#[test]
fn every_moment_is_whole() {
    let (played, all) = count_seeds(6, run);
    assert!(all["restores"] > 5 * played, "too few restores");
}
