//! Commands on all of many groups, whose members are far apart.

use holdfast_raft::sim::{executor, network};
use tokio::time::{Instant, sleep};

use std::time::Duration;

use super::clients::{numbers, send_to};
use super::cluster::Nodes;

#[test]
fn leases_and_flushall_take_a_few_round_trips_with_64_groups() {
    executor::run(1, async {
        let cluster = &Nodes::form(3, 64).await;
        network::with(|network| {
            network.delays.extend([1, 2, 3].map(|id| (id, Duration::from_millis(25))))
        });
        sleep(Duration::from_secs(2)).await;
        let quickly = |line: String| async move {
            let began = Instant::now();
            let reply = send_to(cluster, 2, &line).await.expect("a reply");
            assert!(began.elapsed() < Duration::from_secs(1), "{line}: {:?}", began.elapsed());
            reply
        };
        let id = numbers(&quickly("lease.grant 3000".into()).await)[0];
        for key in ["a", "b", "c", "d", "e", "f"] {
            quickly(format!("set {key} 1 lease {id}")).await;
            assert_eq!(numbers(&quickly(format!("lease.renew {id}")).await), [3000]);
        }
        assert_eq!(numbers(&quickly("dbsize".into()).await), [6]);
        quickly("flushall".into()).await;
        assert_eq!(numbers(&quickly("dbsize".into()).await), [0]);
    });
}
