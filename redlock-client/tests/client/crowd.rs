//! Many tasks and several clients want one lock: order, fairness, and what that costs the servers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redlock_client::{Error, RedLock, Retry};
use tokio::task::JoinSet;

use crate::common::fake::{Act, FakeNode};
use crate::common::server::{Server, binaries, everywhere, nowhere, ours};
use crate::common::{BOUND, LONG, all_clear, eventually, eventually_async, patient};

/// Connections that one client may have to one node.
const CONNECTIONS_MAX: usize = 4;

#[tokio::test]
async fn tasks_of_a_client_are_served_in_order_over_few_connections() {
    let nodes = FakeNode::native(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let guard = redlock.lock("k", LONG).acquire().await.unwrap();
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = JoinSet::new();
    for number in 0..300 {
        let (lock, order) = (redlock.lock("k", LONG), Arc::clone(&order));
        tasks.spawn(async move {
            let guard = lock.acquire_before(Instant::now() + BOUND).await.unwrap();
            order.lock().unwrap().push(number);
            guard.release().await.unwrap();
        });
    }
    // Long enough for the first of them to go to the servers' queues.
    eventually("it waits there", || nodes.iter().all(|node| node.connections() > 1)).await;
    guard.release().await.unwrap();
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    assert_eq!(*order.lock().unwrap(), (0..300).collect::<Vec<_>>());
    all_clear(&nodes).await;
    for node in &nodes {
        assert!(node.connections() <= CONNECTIONS_MAX, "{} connections", node.connections());
        // Each task asks about once. Without a queue in the client, all ask again and again.
        assert!(node.count("LOCK.ACQUIRE") < 1000, "{} requests", node.count("LOCK.ACQUIRE"));
    }
}

#[tokio::test]
async fn many_contended_locks_share_few_connections() {
    let nodes = FakeNode::native(3).await;
    let redlock = patient(&nodes).retry(Retry::forever(Duration::from_millis(20))).build().unwrap();
    let mut guards = Vec::new();
    let mut tasks = JoinSet::new();
    for number in 0..12 {
        let lock = redlock.lock(format!("k{number}"), LONG);
        guards.push(lock.acquire().await.unwrap());
        tasks.spawn(async move { drop(lock.acquire().await.unwrap()) });
    }
    eventually("some ask again", || redlock.stats().attempts > 40).await;
    drop(guards);
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    all_clear(&nodes).await;
    assert!(nodes.iter().all(|node| node.connections() <= CONNECTIONS_MAX));
}

#[tokio::test]
async fn a_task_that_gives_up_passes_its_turn_on() {
    let nodes = FakeNode::native(3).await;
    let redlock = patient(&nodes).build().unwrap();
    for in_servers_queue in [false, true] {
        // A node may grant the wait that was given up before it hears of that, and the client then
        // gives the lock back. The next case's single attempt would be refused meanwhile.
        let lock = redlock.lock(format!("k:{in_servers_queue}"), LONG);
        let guard = lock.acquire().await.unwrap();
        let wait = |lock: redlock_client::Lock| async move {
            lock.acquire_before(Instant::now() + BOUND).await.unwrap().release().await.unwrap();
        };
        let waiting = redlock.stats().queued + 1 + u64::from(in_servers_queue);
        let second = tokio::spawn(wait(lock.clone()));
        let third = tokio::spawn(wait(lock.clone()));
        eventually("the third waits", || redlock.stats().queued >= waiting).await;
        second.abort();
        guard.release().await.unwrap();
        third.await.unwrap();
        all_clear(&nodes).await;
    }
}

#[tokio::test]
async fn silent_nodes_are_not_mistaken_for_a_held_lock() {
    let nodes = FakeNode::native(3).await;
    let redlock = patient(&nodes).build().unwrap();
    let guard = redlock.lock("k", LONG).acquire().await.unwrap();
    let other = patient(&nodes).build().unwrap();
    let lock = other.lock("k", LONG);
    let held = lock.acquire_before(Instant::now() + Duration::from_millis(500)).await.unwrap_err();
    assert!(matches!(held, Error::Contended { .. }), "{held}");
    let waiting = [lock.clone(), lock].map(|lock| {
        tokio::spawn(async move {
            lock.acquire_before(Instant::now() + Duration::from_secs(3)).await.unwrap_err()
        })
    });
    eventually("they wait", || other.stats().queued >= 1).await;
    nodes[..2].iter().for_each(FakeNode::blackhole);
    for waiting in waiting {
        let error = waiting.await.unwrap();
        assert!(matches!(error, Error::Unreachable { answered: 0, .. }), "{error}");
        assert!(error.to_string().contains(&nodes[1].url()), "{error}");
    }
    drop(guard);
}

#[tokio::test]
async fn a_short_wait_notices_silent_nodes_too() {
    for nodes in [FakeNode::native(3).await, FakeNode::many(3).await] {
        let redlock = patient(&nodes).build().unwrap();
        let lock = redlock.lock("k", LONG);
        // The client itself holds the lock, so it knows without asking that others must wait.
        let guard = lock.acquire_for(BOUND).await.unwrap();
        let wait = |patience_ms| lock.acquire_for(Duration::from_millis(patience_ms));
        let held = wait(200).await.unwrap_err();
        assert!(matches!(held, Error::Contended { .. }), "{held}");
        nodes[..2].iter().for_each(FakeNode::blackhole);
        // The second one waits behind the first, and never asks for the lock.
        for patience_ms in [20, 50, 200] {
            let (first, second) = tokio::join!(wait(patience_ms), wait(patience_ms));
            for error in [first.unwrap_err(), second.unwrap_err()] {
                assert!(matches!(error, Error::Unreachable { .. }), "{patience_ms} ms: {error}");
                assert!(error.to_string().contains(&nodes[1].url()), "{error}");
            }
        }
        drop(guard);
    }
}

#[tokio::test]
async fn a_waiter_asks_when_the_queues_cannot_give_a_majority() {
    let servers = ours(3).await;
    // Two nodes without queues.
    let others = FakeNode::many(2).await;
    let client = || {
        let urls = servers.iter().map(Server::url).chain(others.iter().map(FakeNode::url));
        let builder = RedLock::builder().nodes(urls).node_timeout(Duration::from_millis(500));
        builder.retry(Retry::forever(Duration::from_millis(50))).build().unwrap()
    };
    let guard = client().lock("k", LONG).acquire().await.unwrap();
    everywhere(&servers, "k").await;
    let mut waiting = JoinSet::new();
    for _ in 0..3 {
        let lock = client().lock("k", LONG);
        waiting.spawn(async move {
            let guard = lock.acquire_before(Instant::now() + BOUND).await.unwrap();
            // The frozen node does not confirm it.
            let _ = guard.release().await;
        });
    }
    eventually_async("all wait", async || {
        servers[1].call("INFO locks").await.contains("locks_waiting:3\r\n")
    })
    .await;
    servers[0].signal("STOP");
    let _ = guard.release().await;
    while let Some(waiting) = waiting.join_next().await {
        waiting.unwrap();
    }
    servers[0].signal("CONT");
    nowhere(&servers, "k").await;
}

/// One figure of INFO.
pub(crate) async fn figure(server: &Server, section: &str, name: &str) -> usize {
    let info = server.call(&format!("INFO {section}")).await;
    let prefix = format!("{name}:");
    let figure = info.lines().find_map(|line| line.strip_prefix(&prefix));
    figure.unwrap().parse().unwrap()
}

#[tokio::test]
async fn clients_take_turns_however_many_tasks_they_have() {
    let servers = ours(3).await;
    let until = Instant::now() + Duration::from_secs(3);
    let mut tasks = JoinSet::new();
    let mut turns = Vec::new();
    for _ in 0..6 {
        let redlock = RedLock::builder()
            .nodes(servers.iter().map(Server::url))
            .node_timeout(Duration::from_secs(2))
            .build()
            .unwrap();
        let count = Arc::new(AtomicU64::new(0));
        turns.push(Arc::clone(&count));
        for _ in 0..16 {
            let (lock, count) = (redlock.lock("k", LONG), Arc::clone(&count));
            tasks.spawn(async move {
                while Instant::now() < until {
                    let Ok(guard) = lock.acquire_before(until).await else { return };
                    count.fetch_add(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                }
            });
        }
    }
    // By now all of them wait.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for server in &servers {
        let open = figure(server, "clients", "connected_clients").await;
        // One is this question.
        assert!(open <= turns.len() * CONNECTIONS_MAX + 1, "{open} connections at once");
    }
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    let turns: Vec<f64> = turns.iter().map(|count| count.load(Ordering::SeqCst) as f64).collect();
    let sum: f64 = turns.iter().sum();
    let squares: f64 = turns.iter().map(|count| count * count).sum();
    // Jain's index: 1 if all have the same share, 1/6 if one has everything.
    let fairness = sum * sum / (turns.len() as f64 * squares);
    assert!(fairness >= 0.99, "{fairness}: {turns:?}");
    nowhere(&servers, "k").await;
    for server in &servers {
        let count = figure(server, "stats", "total_connections_received").await;
        // Each look of this test is a connection too.
        assert!(count < 100, "{count} connections");
    }
}

/// Eight tasks try to get the lock `tries` times each, for 4 ms. Returns their successes.
async fn try_for_4_ms(redlock: &RedLock, tries: u32) -> u32 {
    // Connect first.
    redlock.lock("k", LONG).acquire().await.unwrap().release().await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..8 {
        let lock = redlock.lock("k", LONG);
        tasks.spawn(async move {
            let mut successes = 0;
            for _ in 0..tries {
                if let Ok(guard) = lock.acquire_for(Duration::from_millis(4)).await {
                    successes += 1;
                    guard.release().await.unwrap();
                }
            }
            successes
        });
    }
    tasks.join_all().await.into_iter().sum()
}

#[tokio::test]
async fn short_patience_gets_about_as_much_as_without_queues() {
    let kinds = [FakeNode::many(3).await, FakeNode::native(3).await];
    let clients = kinds.each_ref().map(|nodes| patient(nodes).build().unwrap());
    let mut successes = [0, 0];
    // Short rounds alternate, so that a busy machine slows both kinds alike.
    for _ in 0..10 {
        for (kind, nodes) in kinds.iter().enumerate() {
            successes[kind] += try_for_4_ms(&clients[kind], 20).await;
            all_clear(nodes).await;
        }
    }
    let [plain, native] = successes;
    assert!(native >= plain / 2, "{native} with queues, {plain} without");
}

#[tokio::test]
async fn a_waiter_joins_the_queue_of_a_node_that_connects_late() {
    let nodes = FakeNode::native(3).await;
    let guard = patient(&nodes).build().unwrap().lock("k", LONG).acquire().await.unwrap();
    let redlock = patient(&nodes).build().unwrap();
    redlock.ready().await.unwrap();
    // Waiting in a queue needs a connection of its own.
    nodes[0].rule(|name| if name == "COMMAND" { Act::HangUp } else { Act::Obey });
    let lock = redlock.lock("k", LONG);
    let waiting = tokio::spawn(async move { lock.acquire_for(2 * BOUND).await.map(drop) });
    // The holder's request, that of the waiter's first attempt, and the one that waits.
    let waits = |node: &FakeNode| node.count("LOCK.ACQUIRE") >= 3;
    eventually("it waits in two queues", || nodes[1..].iter().all(waits)).await;
    assert!(!waits(&nodes[0]));
    nodes[0].obey();
    eventually("it waits in the third queue too", || waits(&nodes[0])).await;
    drop(guard);
    waiting.await.unwrap().unwrap();
    all_clear(&nodes).await;
}

#[tokio::test]
async fn a_lane_that_breaks_leaves_no_lock_behind() {
    let nodes = FakeNode::native(3).await;
    let redlock = patient(&nodes).retry(Retry::forever(Duration::from_millis(10))).build().unwrap();
    let guard = redlock.lock("k", LONG).acquire().await.unwrap();
    let other = patient(&nodes).retry(Retry::forever(Duration::from_millis(10))).build().unwrap();
    for node in &nodes[..2] {
        // Grants over the lanes, but the client does not hear of it.
        let mut left = 3;
        node.rule(move |name| {
            left -= i32::from(name == "LOCK.ACQUIRE");
            if name == "LOCK.ACQUIRE" && left > 0 { Act::HangUp } else { Act::Obey }
        });
    }
    let waiting = tokio::spawn(async move {
        let lock = other.lock("k", LONG);
        lock.acquire_before(Instant::now() + BOUND).await.unwrap().release().await.unwrap();
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(guard);
    waiting.await.unwrap();
    all_clear(&nodes).await;
}

/// Serves each task once and returns how long that took.
async fn serve_once(servers: &[Server], clients: usize, tasks: usize) -> Duration {
    let mut running = JoinSet::new();
    let start = Instant::now();
    for _ in 0..clients {
        let redlock = RedLock::builder()
            .nodes(servers.iter().map(Server::url))
            .node_timeout(Duration::from_secs(2))
            .build()
            .unwrap();
        for _ in 0..tasks {
            let lock = redlock.lock("k", Duration::from_secs(10));
            running.spawn(async move {
                let guard = lock.acquire_before(Instant::now() + 3 * BOUND).await.unwrap();
                guard.release().await.unwrap();
            });
        }
    }
    while let Some(task) = running.join_next().await {
        task.unwrap();
    }
    start.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures; needs an optimised server and a quiet machine; run it alone, with --nocapture"]
async fn a_herd_is_served_as_fast_as_without_queues() {
    let mut slower = Vec::new();
    for (clients, tasks) in [(1, 64), (1, 200), (1, 500), (1, 1000), (16, 64)] {
        let mut servers = Vec::new();
        for (name, binary) in binaries() {
            servers.push((name, Server::many(&binary, 3).await, Vec::new()));
        }
        for _ in 0..3 {
            for (_, servers, times) in &mut servers {
                times.push(serve_once(servers, clients, tasks).await);
            }
        }
        let median = |(name, _, times): &mut (&'static str, Vec<Server>, Vec<Duration>)| {
            times.sort_unstable();
            println!("{clients} clients with {tasks} tasks each, {name}: {:?}", times[1]);
            (*name == "holdfast-server", times[1])
        };
        let medians: Vec<(bool, Duration)> = servers.iter_mut().map(median).collect();
        let (ours, others): (Vec<_>, Vec<_>) = medians.into_iter().partition(|(ours, _)| *ours);
        if ours.iter().any(|ours| others.iter().any(|other| ours.1 > other.1)) {
            slower.push((clients, tasks));
        }
    }
    assert!(slower.is_empty(), "slower with these clients and tasks: {slower:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "measures; needs an optimised server and a quiet machine; run it alone, with --nocapture"]
async fn short_patience_gets_at_least_as_much_as_on_redis() {
    let (mut ours, mut others) = (0, 0);
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 3).await;
        let builder = RedLock::builder().nodes(servers.iter().map(Server::url));
        let redlock = builder.node_timeout(Duration::from_secs(2)).build().unwrap();
        let successes = try_for_4_ms(&redlock, 100).await;
        println!("{name}: {successes} of 800");
        let best = if name == "holdfast-server" { &mut ours } else { &mut others };
        *best = successes.max(*best);
    }
    assert!(ours >= others, "{ours} of 800, and {others} without queues");
}
