//! Faults that overlap and last up to 30 s, while progress and time are judged besides the history.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_raft::sim::executor::{self, below};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep};

use super::clients::Clients;
use super::cluster::{Counts, Nodes};
use super::progress::{assert_hubs_serve, cut_at_random};
use super::rollback::{Restore, assert_repaired, back_up, roll_back};
use super::time::assert_lasts;

/// Number of seeds that a test run plays.
const SEEDS: u64 = 8;
const CHANGES: u64 = 8;
const FAULTS_MAX: usize = 3;
/// How much too fast or too slow a monotonic clock may be.
const DRIFT_PPM: u64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Graph,
    Distance(Duration),
    Loss,
    SlowDisks(Duration),
    StalledDisk(NodeId),
    Crash(NodeId),
    Hang(NodeId),
}

impl Fault {
    fn random(cluster: &Nodes) -> Self {
        let leader = cluster.leader_of(0).filter(|_| below(2) == 0);
        let id = leader.unwrap_or_else(|| cluster.any_id());
        match below(9) {
            0..3 => Self::Graph,
            3 => Self::Distance(Duration::from_millis(5 + below(71))),
            4 => Self::Loss,
            5 => Self::SlowDisks(Duration::from_millis(20 + below(181))),
            6 => Self::StalledDisk(id),
            7 => Self::Crash(id),
            _ => Self::Hang(id),
        }
    }

    /// The node that it keeps from working.
    fn victim(self) -> Option<NodeId> {
        match self {
            Self::StalledDisk(id) | Self::Crash(id) | Self::Hang(id) => Some(id),
            _ => None,
        }
    }

    /// How much longer than two seconds an election, a write and a read may take because of it.
    fn allowance(self) -> Duration {
        match self {
            // A relay doubles each round trip, and takes eight of them to connect.
            Self::Distance(one_way) => 2 * one_way * 40,
            Self::Loss => Duration::from_secs(3),
            Self::SlowDisks(sync) => 15 * sync,
            // The leader hands over after half a second, and a candidate may stall for as long.
            Self::StalledDisk(_) => Duration::from_secs(1),
            Self::Graph | Self::Crash(_) | Self::Hang(_) => Duration::ZERO,
        }
    }
}

/// Puts exactly these faults in force. The cut links stay as they are.
async fn impose(cluster: &Nodes, faults: &VecDeque<Fault>) {
    let longest = |time: fn(&Fault) -> Option<Duration>| faults.iter().filter_map(time).max();
    let delay = longest(|fault| if let Fault::Distance(time) = fault { Some(*time) } else { None });
    let sync = longest(|fault| if let Fault::SlowDisks(time) = fault { Some(*time) } else { None });
    network::with(|network| {
        network.cut.retain(|_| faults.contains(&Fault::Graph));
        network.delays = cluster.ids().into_iter().filter_map(|id| Some((id, delay?))).collect();
        network.is_lossy = faults.contains(&Fault::Loss);
    });
    for id in cluster.ids() {
        executor::resume(id);
        executor::slow_down_disk(id, sync.unwrap_or_default());
        if faults.contains(&Fault::Crash(id)) {
            cluster.crash(id);
        } else if !cluster.running().contains_key(&id) {
            cluster.start(id).await;
        }
        if faults.contains(&Fault::StalledDisk(id)) {
            executor::slow_down_disk(id, Duration::MAX);
        }
        if faults.contains(&Fault::Hang(id)) {
            executor::hang(id);
        }
    }
}

async fn play(cluster: &Arc<Nodes>) {
    for id in cluster.ids() {
        let drift_ppm = below(2 * DRIFT_PPM) as i64 - DRIFT_PPM as i64;
        cluster.drifts_ppm.lock().expect("the drifts").insert(id, drift_ppm);
    }
    let (views, forgetful) = (cluster.settle().await, cluster.any_id());
    back_up(cluster, forgetful);
    let (mut faults, mut allowance) = (VecDeque::<Fault>::new(), Duration::ZERO);
    for _ in 0..CHANGES {
        // What a fault has left behind, such as a late packet, outlasts it.
        let left_behind = std::mem::take(&mut allowance);
        while faults.len() >= FAULTS_MAX || !faults.is_empty() && below(3) == 0 {
            faults.pop_front();
        }
        faults.push_back(Fault::random(cluster));
        if faults.back() == Some(&Fault::Graph) {
            cut_at_random(cluster);
        }
        println!("{faults:?}");
        impose(cluster, &faults).await;
        cluster.count("faults");
        allowance = faults.iter().map(|fault| fault.allowance()).sum();
        let limit = Duration::from_secs(2) + allowance.max(left_behind);
        let victims: BTreeSet<NodeId> = faults.iter().filter_map(|fault| fault.victim()).collect();
        let working = &BTreeSet::from_iter(cluster.ids()) - &victims;
        let until = Instant::now()
            + Duration::from_millis(below(if below(8) == 0 { 10_000 } else { 2000 }));
        let judge = async {
            loop {
                let judged = assert_hubs_serve(cluster, &views, &working, limit).await;
                *cluster.counts().entry("hubs served").or_default() += judged as u64;
                if Instant::now() >= until {
                    return;
                }
                sleep(Duration::from_millis(500)).await;
            }
        };
        let view = &views[below(views.len() as u64) as usize];
        match victims.is_empty() && !faults.contains(&Fault::Graph) {
            true => drop(tokio::join!(judge, assert_lasts(cluster, view, DRIFT_PPM, async {}))),
            // The client might wait at a node that hangs.
            false => judge.await,
        }
    }
    cluster.heal().await;
    sleep(Duration::from_secs(2)).await;
    roll_back(cluster, forgetful, if below(2) == 0 { Restore::Files } else { Restore::Disk }).await;
    assert_repaired(cluster, forgetful).await;
}

#[test]
fn many_seeds() {
    let all = Mutex::new(Counts::new());
    let played = crate::sim::play_seeds(SEEDS, |seed| {
        let counts = executor::run(seed, async move {
            let (nodes, groups) = ([3, 5][seed as usize % 2], [1, 3][seed as usize / 2 % 2]);
            let cluster = Nodes::form(nodes, groups).await;
            let clients = Clients::begin(&cluster).await;
            play(&cluster).await;
            clients.end().await;
            cluster.counts().clone()
        });
        for (event, count) in counts {
            *all.lock().expect("the counts").entry(event).or_default() += count;
        }
    });
    let all = all.into_inner().expect("the counts");
    println!("{played} seeds: {all:?}");
    assert!(all["hubs served"] >= played * CHANGES, "too little was judged");
}
