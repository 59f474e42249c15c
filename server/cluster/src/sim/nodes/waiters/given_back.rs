//! A job whose reply cannot be delivered returns to its list exactly once.

use std::time::Duration;

use holdfast_blocking::BlockingCommand;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::time::sleep;

use super::batches::{batch, jobs};
use super::directed::{Leave, ONE_WAY, Three, play};
use super::send_blocking;
use crate::Access;
use crate::request::give_back::give_back;

/// Longer than any client waits for an outcome.
const OUTAGE: Duration = Duration::from_secs(15);

/// Sends a pop in a sequence and one in a lone batch. Their replies must not arrive.
fn pop_twice(three: &Three, id: NodeId) {
    let node = three.nodes.node(id);
    on(id, async move {
        let lone = node.router.run_one(Access::Write, batch(&["blpop k 0"]));
        let ((sequenced, _), lone) = tokio::join!(send_blocking(&node, "blpop k 0", ""), lone);
        assert!(sequenced.is_given_up() && lone.is_given_up(), "{sequenced:?}, {lone:?}");
    });
}

async fn assert_all_return(three: &Three) {
    let mut left = three.jobs_left().await;
    left.extend(jobs(&three.run(three.leader, "lrange awaited 0 -1").await));
    left.sort_unstable();
    assert_eq!(left, [1, 2, 3]);
}

#[test]
fn after_all_disks_have_stalled() {
    for after_leader in [0, 1] {
        play(move |three| async move {
            let id = (three.leader + after_leader - 1) % 3 + 1;
            three.run(id, "rpush k <job1> <job2>").await;
            let mut waiter = three.block(id, "blpop awaited 0").await;
            (1..=3).for_each(|id| executor::slow_down_disk(id, Duration::MAX));
            pop_twice(&three, id);
            let node = three.nodes.node(id);
            on(id, async move {
                node.router.run_one(Access::Write, batch(&["rpush awaited <job3>"])).await
            });
            sleep(4 * ONE_WAY).await;
            waiter.leave(Leave::TimesOut);
            sleep(OUTAGE).await;
            assert_all_return(&three).await;
        });
    }
}

#[test]
fn although_the_outcome_of_giving_it_back_is_unknown() {
    // The push either never arrives, or only its reply does not.
    for is_deaf in [false, true] {
        play(move |three| async move {
            let id = three.followers[0];
            let way = |other| if is_deaf { (other, id) } else { (id, other) };
            network::with(|network| {
                network.cut.extend([three.leader, three.followers[1]].map(way))
            });
            let node = three.nodes.node(id);
            on(id, async move {
                let row = holdfast_commands::table().find(b"lpush").expect("a command");
                let args = ["lpush", "k", "<job1>"].map(Vec::from).into();
                give_back(
                    &node.router,
                    BlockingCommand { row, args, db: DbIndex(0), touch: Touch::No },
                );
            });
            sleep(OUTAGE).await;
            assert_eq!(three.jobs_left().await, [1]);
        });
    }
}
