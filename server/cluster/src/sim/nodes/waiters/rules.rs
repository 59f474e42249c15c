//! The rules for sending again, giving up and giving back hold at every node, and on both request paths.

use std::future::poll_fn;
use std::time::Duration;

use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::types::NodeId;
use tokio::time::{sleep, timeout};

use super::batches::batch;
use super::directed::{Three, play};
use crate::sim::nodes::server::ARGUMENTS;
use crate::{Access, CommandResult, Overlap, Pipeline, Position, Refusal};

/// Longer than any client waits for a result.
const OUTAGE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
enum Path {
    Lone,
    Pipeline,
}

/// Sends a command, and returns its result. In a pipeline another write follows it.
async fn send(three: &Three, id: NodeId, path: Path, line: &'static str) -> CommandResult {
    let node = three.nodes.node(id);
    let result = on(id, async move {
        if let Path::Lone = path {
            return node.router.run_one(Access::Write, batch(&[line])).await;
        }
        let mut pipeline = Pipeline::new(&node.router);
        pipeline.push(Access::Write, batch(&[line]), Overlap::MayBlock);
        pipeline.push(Access::Write, batch(&["incr later"]), Overlap::Free);
        let results = poll_fn(|context| pipeline.poll_results(context, &mut Position::default()));
        results.await.expect("results").remove(0)
    });
    timeout(OUTAGE, result).await.expect("the command is given up").expect("no crash")
}

fn stall_all_disks() {
    (1..=3).for_each(|id| executor::slow_down_disk(id, Duration::MAX));
}

async fn a_write_in_doubt_is_not_sent_again(three: Three, id: NodeId, path: Path) {
    stall_all_disks();
    assert_eq!(send(&three, id, path, "rpush k <job1>").await, CommandResult::Unknown);
    assert_eq!(three.jobs_left().await, [1]);
}

async fn a_write_without_a_majority_is_given_up(three: Three, id: NodeId, path: Path) {
    (1..=3).filter(|other| *other != id).for_each(|other| three.nodes.crash(other));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(send(&three, id, path, "rpush k <job1>").await, Refusal::NoQuorum.into());
    assert!(three.jobs_left().await.is_empty());
}

async fn a_job_without_a_reply_is_given_back(three: Three, id: NodeId, path: Path) {
    three.run(id, "rpush k <job1>").await;
    stall_all_disks();
    assert_eq!(send(&three, id, path, "blpop k 0").await, CommandResult::Unknown);
    assert_eq!(three.jobs_left().await, [1]);
}

fn play_at_leader<F: Future<Output = ()> + Send + 'static>(
    rule: fn(Three, NodeId, Path) -> F,
    path: Path,
) {
    play(move |three| {
        let id = three.leader;
        rule(three, id, path)
    });
}

fn play_at_follower<F: Future<Output = ()> + Send + 'static>(
    rule: fn(Three, NodeId, Path) -> F,
    path: Path,
) {
    play(move |three| {
        let id = three.followers[0];
        rule(three, id, path)
    });
}

#[test]
fn by_default_a_write_outlasts_a_stall_of_all_disks() {
    for (after_leader, path) in
        [0, 1].into_iter().flat_map(|nth| [(nth, Path::Lone), (nth, Path::Pipeline)])
    {
        executor::run(1, async move {
            ARGUMENTS.set("--raft-outage disconnect".into());
            let three = Three::form(1).await;
            let id = (three.leader + after_leader - 1) % 3 + 1;
            stall_all_disks();
            let recover = async {
                sleep(OUTAGE * 4 / 5).await;
                three.nodes.heal().await;
            };
            let (result, ()) = tokio::join!(send(&three, id, path, "rpush k <job1>"), recover);
            assert!(!result.is_given_up(), "{result:?}");
            assert_eq!(three.jobs_left().await, [1]);
        });
    }
}

#[test]
fn resending_lone_at_leader() {
    play_at_leader(a_write_in_doubt_is_not_sent_again, Path::Lone);
}

#[test]
fn resending_lone_at_follower() {
    play_at_follower(a_write_in_doubt_is_not_sent_again, Path::Lone);
}

#[test]
fn resending_pipeline_at_leader() {
    play_at_leader(a_write_in_doubt_is_not_sent_again, Path::Pipeline);
}

#[test]
fn resending_pipeline_at_follower() {
    play_at_follower(a_write_in_doubt_is_not_sent_again, Path::Pipeline);
}

#[test]
fn giving_up_lone_at_leader() {
    play_at_leader(a_write_without_a_majority_is_given_up, Path::Lone);
}

#[test]
fn giving_up_lone_at_follower() {
    play_at_follower(a_write_without_a_majority_is_given_up, Path::Lone);
}

#[test]
fn giving_up_pipeline_at_leader() {
    play_at_leader(a_write_without_a_majority_is_given_up, Path::Pipeline);
}

#[test]
fn giving_up_pipeline_at_follower() {
    play_at_follower(a_write_without_a_majority_is_given_up, Path::Pipeline);
}

#[test]
fn giving_back_lone_at_leader() {
    play_at_leader(a_job_without_a_reply_is_given_back, Path::Lone);
}

#[test]
fn giving_back_lone_at_follower() {
    play_at_follower(a_job_without_a_reply_is_given_back, Path::Lone);
}

#[test]
fn giving_back_pipeline_at_leader() {
    play_at_leader(a_job_without_a_reply_is_given_back, Path::Pipeline);
}

#[test]
fn giving_back_pipeline_at_follower() {
    play_at_follower(a_job_without_a_reply_is_given_back, Path::Pipeline);
}
