//! Under `redeliver-keys` no fault loses a popped job, and nothing but a fault repeats one.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all};
use holdfast_blocking::PauseScope;
use holdfast_engine::Reply;
use holdfast_raft::sim::executor::{self, below, on, sleep_below};
use holdfast_raft::types::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::batches::{blocked, jobs};
use super::directed::{Client, Three};
use super::send_blocking;
use crate::sim::nodes::clients::send;
use crate::sim::nodes::cluster::{Counts, Nodes};
use crate::sim::nodes::count_seeds;
use crate::sim::nodes::faults::strike;
use crate::sim::nodes::server::ARGUMENTS;
use crate::{BlockedCommand, Cluster, Delivery, DeliveryEnd, KeyWait};

const POPS: [&str; 6] = [
    "brpop k 0",
    "lpop k 2",
    "blmpop 0 1 k left count 2",
    "bzpopmin z 0",
    "zpopmax z 2",
    "zmpop 1 z min",
];
const ENDS: [DeliveryEnd; 5] = [
    DeliveryEnd::Confirmed,
    DeliveryEnd::Confirmed,
    DeliveryEnd::Presumed,
    DeliveryEnd::Closed,
    DeliveryEnd::Failed,
];
/// Longer than a job waits for its confirmation.
const LONG: Duration = Duration::from_secs(13);

fn run<T: Send + 'static>(seed: u64, case: impl Future<Output = T> + Send + 'static) -> T {
    ARGUMENTS.set("--redeliver-keys k z".into());
    executor::run(seed, case)
}

/// Pops as a connection does, whose client may leave while it waits.
async fn pop(node: &Cluster, line: &str) -> Option<Reply> {
    let (result, queued) = send_blocking(node, line, "").await;
    if !result.is_blocked() {
        return result.into_reply().ok();
    }
    let command = BlockedCommand { queued, ..blocked(line, Arc::<Client>::default(), "") };
    let mut wait = KeyWait::new(&node.router, command);
    let Ok(end) = timeout(Duration::from_millis(below(400)), wait.end()).await else {
        wait.abandon();
        return None;
    };
    end.reply
}

#[derive(Default)]
struct Workers {
    ran: Mutex<Vec<usize>>,
    is_over: AtomicBool,
}

impl Workers {
    async fn work(self: &Arc<Self>, nodes: &Nodes) {
        while !self.is_over.load(Relaxed) {
            if let Some((id, node)) = nodes.any() {
                // It fails if the node crashes.
                let _ = on(id, Arc::clone(self).fetch(node)).await;
            }
            sleep_below(150).await;
        }
    }

    async fn fetch(self: Arc<Self>, node: Arc<Cluster>) -> Option<()> {
        let mut reply = pop(&node, POPS[below(POPS.len() as u64) as usize]).await?;
        let delivery = node.router.deliveries.begin(&mut reply)?;
        sleep(if below(60) == 0 { LONG } else { Duration::from_millis(below(100)) }).await;
        let end = ENDS[below(ENDS.len() as u64) as usize];
        if end != DeliveryEnd::Failed {
            self.ran.lock().extend(jobs(&reply));
        }
        delivery.end(end);
        Some(())
    }
}

/// Returns the jobs that were acknowledged.
async fn produce(nodes: &Nodes) -> Vec<usize> {
    let mut acknowledged = Vec::new();
    for job in 0..60 {
        let push = if job % 2 == 0 { "lpush k" } else { "zadd z 1" };
        if send(nodes, &format!("{push} <job{job}>")).await.is_ok() {
            acknowledged.push(job);
        }
        sleep_below(200).await;
    }
    acknowledged
}

async fn fail(nodes: &Nodes) {
    strike(nodes).await;
    sleep_below(if below(5) == 0 { 14_000 } else { 2000 }).await;
    nodes.heal().await;
}

async fn operate(nodes: &Nodes) {
    let [id, heir] = [nodes.any_id(), nodes.any_id()];
    let node = nodes.node(id);
    if below(4) == 0 {
        node.home().env().pause.begin(LONG, PauseScope::Writes);
    } else {
        let _ = on(id, async move { node.orders.transfer(0, heir).await }).await;
    }
}

/// Disturbs busy workers, and waits until each acknowledged job has run and none is kept. Returns those that have run.
async fn play(nodes: &Nodes, disturb: impl Future<Output = ()>) -> Vec<usize> {
    let workers = Arc::<Workers>::default();
    let is_kept = |node: &Arc<Cluster>| node.home().engine().keyspace().unconfirmed().count() > 0;
    let director = async {
        let (mut missing, ()) = join(produce(nodes), disturb).await;
        let began = Instant::now();
        while !missing.is_empty() || nodes.running().values().any(is_kept) {
            assert!(
                began.elapsed() < 10 * LONG,
                "{missing:?} never run, or a job stays unconfirmed"
            );
            sleep(Duration::from_secs(1)).await;
            missing.retain(|job| !workers.ran.lock().contains(job));
        }
        workers.is_over.store(true, Relaxed);
    };
    join(join_all((0..6).map(|_| workers.work(nodes))), director).await;
    nodes.settle().await;
    std::mem::take(&mut workers.ran.lock())
}

async fn play_with_faults() -> Counts {
    let nodes = Nodes::form(3, 1).await;
    let faults = async {
        for _ in 0..4 {
            sleep_below(1500).await;
            fail(&nodes).await;
        }
    };
    play(&nodes, faults).await;
    nodes.counts().clone()
}

#[test]
fn no_fault_loses_a_job() {
    let (played, all) = count_seeds(12, |seed| run(seed, play_with_faults()));
    assert!(all.get("crashes").copied().unwrap_or(0) >= played / 2);
}

#[test]
fn transfers_pauses_and_slow_clients_repeat_none() {
    let calm = async || {
        let nodes = Nodes::form_with_logs(3, 1, 1 << 20).await;
        let operator = async {
            for _ in 0..6 {
                sleep_below(4000).await;
                operate(&nodes).await;
            }
        };
        let mut all = play(&nodes, operator).await;
        all.extend(jobs(&send(&nodes, "lrange k 0 -1;zrange z 0 -1").await.expect("no fault")));
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(0..60));
        Counts::new()
    };
    count_seeds(6, |seed| run(seed, calm()));
}

async fn take_job(three: &Three, id: NodeId) -> Delivery {
    let mut reply = three.run(id, "rpush k <job1>;lpop k").await;
    let node = three.nodes.node(id);
    on(id, async move { node.router.deliveries.begin(&mut reply) })
        .await
        .expect("no crash")
        .expect("it is kept")
}

#[test]
fn a_node_that_was_cut_off_presumes_no_delivery() {
    for (end, left) in [(DeliveryEnd::Presumed, vec![1]), (DeliveryEnd::Confirmed, vec![])] {
        for after_leader in [0, 1] {
            let found = run(1, async move {
                let three = Three::form(1).await;
                let id = (three.leader + after_leader - 1) % 3 + 1;
                // The link for reports is open, so that one can get stuck in it.
                take_job(&three, id).await.end(DeliveryEnd::Confirmed);
                let delivery = take_job(&three, id).await;
                three.cut_off(id);
                delivery.end(end);
                sleep(Duration::from_secs(3)).await;
                three.jobs_left().await
            });
            assert_eq!(found, left, "{end:?} at {after_leader}");
        }
    }
}

#[test]
fn a_close_returns_its_job_only_if_another_member_fails_then() {
    for (is_cut, is_planned, left) in
        [(false, false, vec![]), (true, false, vec![1]), (true, true, vec![])]
    {
        let found = run(1, async move {
            let three = Three::form(1).await;
            let [own, other] = three.followers;
            // That task measures the silence of the others, and only the server starts it.
            let subscribers = Arc::clone(&three.nodes.node(own).subscribers);
            let _watch = on(own, subscribers.watch_for_missed_messages());
            if is_planned {
                three.nodes.node(other).home().running().expect("a member").end();
                sleep(Duration::from_secs(1)).await;
            }
            let delivery = take_job(&three, own).await;
            if is_cut {
                three.cut_off(other);
            }
            delivery.end(DeliveryEnd::Closed);
            sleep(Duration::from_secs(3)).await;
            three.jobs_left().await
        });
        assert_eq!(found, left, "cut: {is_cut}, planned: {is_planned}");
    }
}

#[test]
fn a_new_leader_waits_for_the_report_of_an_old_delivery() {
    run(1, async {
        let three = Three::form(1).await;
        let delivery = take_job(&three, three.followers[0]).await;
        for heir in [three.followers[1], three.leader].repeat(3) {
            sleep(LONG + Duration::from_millis(below(1000))).await;
            let node = three.nodes.node(heir);
            on(heir, async move { node.orders.transfer(0, heir).await })
                .await
                .expect("no crash")
                .expect("it leads");
        }
        delivery.end(DeliveryEnd::Confirmed);
        assert_eq!(three.jobs_left().await, []);
    });
}
