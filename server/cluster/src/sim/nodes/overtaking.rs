//! Jobs across groups while no program gets its turn.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_raft::sim::executor::{self, on};
use tokio::time::sleep;

use super::clients::{Clients, insist, numbers, send_to};
use super::cluster::Nodes;
use super::progress::key_in;

const SECOND: Duration = Duration::from_secs(1);

/// Four nodes whose queue of programs stays stalled, and a key of each of their three groups.
async fn stalled() -> (Arc<Nodes>, [String; 3]) {
    let cluster = Nodes::form(4, 3).await;
    let (views, node) = (cluster.settle().await, cluster.node(1));
    drop(on(1, async move {
        let _driver = node.multi.programs.hold_programs().await.expect("a turn");
        std::future::pending::<()>().await;
    }));
    sleep(2 * SECOND).await;
    (cluster, [0, 1, 2].map(|nth| key_in(&views[nth], "key")))
}

/// Scripts and transactions on the same few keys.
#[test]
fn jobs_that_overtake_a_stalled_program_are_serializable() {
    let (played, all) = super::count_seeds(4, |seed| {
        executor::run(seed, async {
            let cluster = Nodes::form(4, 3).await;
            let node = cluster.node(1);
            let held = on(1, async move {
                let driver = node.multi.programs.hold_programs().await.expect("a turn");
                sleep(8 * SECOND).await;
                driver.end().await;
            });
            sleep(2 * SECOND).await;
            let clients = Clients::begin_with_lists(&cluster).await;
            sleep(2 * SECOND).await;
            assert_eq!(cluster.counts().keys().collect::<Vec<_>>(), [&"answered"]);
            super::faults::crash_coordinator(&cluster).await;
            sleep(SECOND).await;
            cluster.heal().await;
            let counts = cluster.counts().clone();
            let _ = held.await;
            clients.end().await;
            counts
        })
    });
    assert!(all["answered"] >= 50 * played);
}

#[test]
fn a_script_gets_past_busy_writers_of_its_keys() {
    executor::run(1, async {
        let (cluster, [_, busy, list]) = &stalled().await;
        let writers = join_all((0..8).map(|_| async {
            loop {
                send_to(cluster, 1, &format!("incr {busy}")).await.expect("written");
            }
        }));
        let script =
            format!("eval return(redis.call('rpush','{list}',redis.call('incr','{busy}'))) 0");
        let scripts = join_all((1..=4).map(async |id| {
            for _ in 0..5 {
                send_to(cluster, id, &script).await.expect("its turn");
            }
        }));
        tokio::select! {
            biased;
            _ = scripts => {}
            _ = writers => {}
        }
        let counts = numbers(&insist(cluster, &format!("lrange {list} 0 -1")).await);
        assert!(counts.len() == 20 && counts.is_sorted_by(|one, next| one < next), "{counts:?}");
    });
}

/// The script's node hangs at each moment of its run, for so long that the groups give up on its locks.
#[test]
fn a_script_and_another_consumer_never_get_the_same_entry() {
    executor::run(1, async {
        const ROUNDS: usize = 50;
        let (cluster, [_, stream, list]) = &stalled().await;
        insist(cluster, &format!("xgroup create {stream} g 0 mkstream")).await;
        for nth in 0..2 * ROUNDS {
            insist(cluster, &format!("xadd {stream} * f {nth}")).await;
        }
        let read = "redis.call('xreadgroup','group','g','c','count',1,'streams',KEYS[1],'>')[1][2][1][2][2]";
        let script = format!("eval return(redis.call('rpush','{list}',{read})) 2 {stream} {list}");
        let mut taken = Vec::new();
        for round in 0..ROUNDS {
            let other = async {
                sleep(Duration::from_millis(round as u64)).await;
                executor::hang(4);
                let reply = send_to(cluster, 1, &format!("eval return({read}) 1 {stream}")).await;
                taken.extend(numbers(&reply.expect("an entry")));
                sleep(SECOND / 10).await;
                executor::resume(4);
            };
            let _ = tokio::join!(send_to(cluster, 4, &script), other);
            sleep(SECOND).await;
        }
        taken.extend(numbers(&insist(cluster, &format!("lrange {list} 0 -1")).await));
        taken.sort_unstable();
        assert_eq!(taken, Vec::from_iter(0..2 * ROUNDS));
    });
}
