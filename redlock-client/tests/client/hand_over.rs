//! What it costs the servers to pass a lock from one client to the next.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::common::fake::FakeNode;
use crate::common::server::{Server, binaries, defaults};
use crate::common::{BOUND, LONG, eventually, patient};
use crate::crowd::figure;

const CLIENTS: usize = 8;
const GRANTS: usize = 400;
/// Long enough for a busy machine, and short enough for Redis to become older.
const REDIS_TTL: Duration = Duration::from_secs(6);

#[tokio::test]
async fn eight_clients_take_turns_with_few_commands() {
    for (name, binary) in binaries() {
        let servers = Server::many(&binary, 5).await;
        let ttl = if name == "holdfast-server" { LONG } else { REDIS_TTL };
        if ttl == REDIS_TTL {
            // Until then every server must grant, which takes more requests.
            tokio::time::sleep(ttl + Duration::from_secs(2)).await;
        }
        let grants = Arc::new(Mutex::new(Vec::new()));
        let mut running = JoinSet::new();
        for client in 0..CLIENTS {
            let lock = defaults(&servers).node_timeout(BOUND).build().unwrap().lock("k", ttl);
            let grants = Arc::clone(&grants);
            running.spawn(async move {
                while grants.lock().unwrap().len() < GRANTS {
                    let guard = lock.acquire_for(3 * BOUND).await.unwrap();
                    grants.lock().unwrap().push((client, guard.token()));
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    guard.release().await.unwrap();
                }
            });
        }
        running.join_all().await;
        let mut commands = 0;
        for server in &servers {
            commands += figure(server, "stats", "total_commands_processed").await;
        }
        let limit = if name == "holdfast-server" { 6 } else { 9 };
        assert!(commands <= limit * GRANTS * servers.len(), "{name}: {commands} commands");
        let grants = grants.lock().unwrap();
        assert!(grants.iter().filter_map(|(_, token)| *token).is_sorted_by(|one, next| one < next));
        for client in 0..CLIENTS {
            let turns = grants.iter().filter(|(holder, _)| *holder == client).count();
            assert!(turns >= GRANTS / CLIENTS / 2, "{name}: {turns} turns");
        }
    }
}

#[tokio::test]
async fn a_grant_in_the_queues_counts_from_the_request_and_unequal_tokens_are_fenced() {
    for lead in [0, 5] {
        let nodes = FakeNode::native(2).await;
        nodes[1].set_counter(lead);
        nodes.iter().for_each(|node| node.occupy("k", "other"));
        let lock = patient(&nodes).build().unwrap().lock("k", LONG);
        let waiting = tokio::spawn(async move { lock.acquire_for(BOUND).await.unwrap() });
        eventually("it waits", || nodes.iter().all(|node| node.count("LOCK.ACQUIRE") >= 2)).await;
        nodes.iter().for_each(|node| node.vacate("k"));
        let guard = waiting.await.unwrap();
        for node in &nodes {
            assert_eq!(guard.token(), Some(node.counter()));
            assert!(node.ttl("k").unwrap() >= guard.remaining() + LONG / 100);
        }
    }
}
