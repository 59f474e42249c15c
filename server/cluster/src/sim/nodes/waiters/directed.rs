//! One case for each rule by which a leader serves waiters.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_blocking::{BlockedClient, Progress};
use holdfast_engine::command::Args;
use holdfast_engine::slots::slot_of;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::sim::executor::{self, on};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::super::cluster::Nodes;
use super::super::server::{ATTEMPTS, RUNS};
use super::batches::{batch, blocked, jobs};
use crate::entry::outcome::Refusal;
use crate::peers::links::Target;
use crate::request::blocked::KeyWait;
use crate::{Access, CommandResult, Completion, Position};

pub(super) const ONE_WAY: Duration = Duration::from_millis(20);
/// With the millisecond that the simulated network adds on average.
const ROUND_TRIP: Duration = Duration::from_millis(42);
/// Longer than an election, and far shorter than the turns of a frozen node would take.
const SOON: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Client(AtomicBool);

impl BlockedClient for Client {
    fn is_waiting(&self) -> bool {
        true
    }

    fn check_permissions(&self, _: Args<'_>) -> Result<(), CommandError> {
        Ok(())
    }

    fn notify(&self, progress: Progress<'_>) {
        self.0.fetch_or(matches!(progress, Progress::Queued), Relaxed);
    }
}

#[derive(Debug)]
pub(super) enum Leave {
    TimesOut,
    HangsUp,
}

/// A client whose command has its place.
pub(super) struct Waiter {
    end: oneshot::Receiver<Option<Reply>>,
    leave: Option<oneshot::Sender<Leave>>,
}

impl Waiter {
    pub(super) fn leave(&mut self, how: Leave) {
        self.leave.take().expect("it leaves once").send(how).expect("it waits");
    }

    pub(super) async fn end(&mut self) -> Option<Reply> {
        timeout(SOON, &mut self.end).await.expect("the wait ends").expect("no crash")
    }

    pub(super) async fn jobs(&mut self) -> Vec<usize> {
        jobs(&self.end().await.expect("a reply"))
    }

    pub(super) fn is_waiting(&mut self) -> bool {
        self.end.try_recv().is_err()
    }
}

pub(super) struct Three {
    pub(super) nodes: Arc<Nodes>,
    pub(super) leader: NodeId,
    pub(super) followers: [NodeId; 2],
}

impl Three {
    /// The leader is that of the keys with the tag `{k}`.
    pub(super) async fn form(groups: usize) -> Self {
        let nodes = Nodes::form_with_logs(3, groups, 1 << 20).await;
        nodes.settle().await;
        network::with(|network| network.delays.extend([1, 2, 3].map(|id| (id, ONE_WAY))));
        sleep(Duration::from_secs(2)).await;
        let owner = nodes.node(1).groups.owner_of(&[slot_of(b"k")]).expect("a group");
        let leader = nodes.leader_of(owner.client().group()).expect("a leader");
        let three = Self { nodes, leader, followers: [leader % 3 + 1, (leader + 1) % 3 + 1] };
        for id in [1, 2, 3] {
            three.run(id, "set connected 1").await;
        }
        three
    }

    /// Starts one batch of the commands between `;`.
    pub(super) fn send(&self, id: NodeId, lines: &str) -> oneshot::Receiver<Vec<Reply>> {
        let (node, items) = (self.nodes.node(id), batch(&lines.split(';').collect::<Vec<_>>()));
        on(id, async move {
            let ends = node.router.run(&mut Position::default(), Access::Write, &items).await;
            let reply = |end| match end {
                CommandResult::Done(Completion::Command { reply, .. }) => reply,
                other => panic!("{other:?}"),
            };
            ends.into_iter().map(reply).collect()
        })
    }

    /// Returns the last reply.
    pub(super) async fn run(&self, id: NodeId, lines: &str) -> Reply {
        self.send(id, lines).await.expect("no crash").pop().expect("a reply")
    }

    pub(super) fn cut_off(&self, id: NodeId) {
        let ways = self.nodes.ids().into_iter().flat_map(|other| [(id, other), (other, id)]);
        network::with(|network| network.cut.extend(ways));
    }

    /// The jobs in the list `k`, once all faults are over and all old packets have arrived.
    pub(super) async fn jobs_left(&self) -> Vec<usize> {
        self.nodes.heal().await;
        sleep(Duration::from_secs(30)).await;
        jobs(&self.run(self.leader, "lrange k 0 -1").await)
    }

    pub(super) async fn block(&self, id: NodeId, line: &str) -> Waiter {
        let (node, client) = (self.nodes.node(id), Arc::<Client>::default());
        let (blocked, (leave, leaves)) =
            (blocked(line, Arc::clone(&client) as _, ""), oneshot::channel());
        let end = on(id, async move {
            let mut wait = KeyWait::new(&node.router, blocked);
            tokio::select! {
                biased;
                end = wait.end() => end.reply,
                Ok(how) = leaves => match how {
                    Leave::TimesOut => {
                        wait.stop();
                        wait.end().await.reply
                    }
                    Leave::HangsUp => {
                        wait.abandon();
                        None
                    }
                },
            }
        });
        while !client.0.load(Relaxed) {
            sleep(Duration::from_millis(1)).await;
        }
        Waiter { end, leave: Some(leave) }
    }
}

pub(super) fn play<F: Future<Output = ()> + Send + 'static>(
    case: impl FnOnce(Three) -> F + Send + 'static,
) {
    executor::run(1, async { case(Three::form(1).await).await });
}

#[test]
fn a_waiter_is_served_before_the_next_command_of_the_batch() {
    play(|three| async move {
        let cases = [
            ("del k", "blpop k 0", "rpush k <job1>;lpop k"),
            ("del k", "blmove k l left left 0", "del l;rpush k <job1>;lpop k"),
            ("del k", "bzpopmin k 0", "zadd k 1 <job1>;zpopmin k"),
            ("del k", "xread block 0 streams k $", "xadd k * f <job1>;del k"),
            (
                "del k;xgroup create k g $ mkstream",
                "xreadgroup group g a block 0 streams k >",
                "xadd k * f <job1>;xreadgroup group g b streams k >",
            ),
        ];
        let [leader, follower] = [three.leader, three.followers[0]];
        for (at, by) in
            [(leader, leader), (leader, follower), (follower, leader), (follower, follower)]
        {
            for (before, waits, pushes) in cases {
                three.run(by, before).await;
                let mut waiter = three.block(at, waits).await;
                assert_eq!(jobs(&three.run(by, pushes).await), [], "{waits} at {at}");
                assert_eq!(waiter.jobs().await, [1], "{waits} at {at}");
            }
            three.run(by, "del k;lock.acquire k a 60000").await;
            let mut reader = three.block(at, "lock.acquire k b 60000 shared block 0").await;
            let second = three.run(by, "lock.release k a;lock.acquire k c 60000 shared").await;
            let [first, second] = [reader.end().await.expect("a grant"), second]
                .map(|grant| super::super::clients::numbers(&grant)[0]);
            assert!(first < second, "the waiter has the earlier token");
        }
    });
}

#[test]
fn waiters_are_served_in_one_round_trip_at_the_leader_and_in_two_through_a_follower() {
    const ROUNDS: u32 = 10;
    play(|three| async move {
        let ten = "lpush k 0 1 2 3 4 5 6 7 8 9";
        let cases = [
            ("del k", "brpop k 0", 1, "lpush k 0"),
            ("del k", "brpop k 0", 10, ten),
            (
                "del k;lock.acquire k a 60000",
                "lock.acquire k b 60000 block 0",
                1,
                "lock.release k a",
            ),
        ];
        for (id, wanted) in [(three.leader, 1.0), (three.followers[0], 2.0)] {
            for (before, waits, count, wakes) in cases {
                let mut took = Duration::ZERO;
                for _ in 0..ROUNDS {
                    three.run(id, before).await;
                    let mut waiters = join_all((0..count).map(|_| three.block(id, waits))).await;
                    sleep(3 * ROUND_TRIP).await;
                    let (began, sent) = (Instant::now(), three.send(id, wakes));
                    for reply in join_all(waiters.iter_mut().map(Waiter::end)).await {
                        assert!(
                            matches!(reply, Some(Reply::Array(_) | Reply::Record(_))),
                            "{reply:?}"
                        );
                    }
                    took += began.elapsed();
                    sent.await.expect("no crash");
                }
                let round_trips = took.div_duration_f64(ROUND_TRIP * ROUNDS);
                println!("{wakes}: {round_trips:.2} round trips, {wanted} wanted");
                assert!((round_trips - wanted).abs() < 0.4, "{wakes}: {round_trips}, not {wanted}");
            }
        }
    });
}

#[test]
fn the_first_request_queues_a_command_and_an_unclaimed_place_gives_its_job_back() {
    play(|three| async move {
        let node = three.nodes.node(three.followers[0]);
        let ((sent, has_sent), (leave, leaves)) = (oneshot::channel(), oneshot::channel());
        drop(on(three.followers[0], async move {
            let (end, _queued) = super::send_blocking(&node, "blpop k 0", "").await;
            sent.send(end).expect("the test");
            leaves.await
        }));
        assert!(matches!(has_sent.await, Ok(CommandResult::Blocked(_))));
        assert_eq!(jobs(&three.run(three.leader, "rpush k <job1>;lpop k").await), []);
        leave.send(()).expect("it waits");
        assert_eq!(three.jobs_left().await, [1]);
    });
}

#[test]
fn the_waiters_of_a_frozen_node_are_passed_over_and_keep_their_places() {
    play(|three| async move {
        let (leader, [frozen, healthy]) = (three.leader, three.followers);
        three.run(leader, "lock.acquire lock a 60000").await;
        let mut first = three.block(frozen, "blpop mail 0").await;
        let _more = join_all((0..24).map(|_| three.block(frozen, "blpop mail 0"))).await;
        let mut next_holder = three.block(frozen, "lock.acquire lock b 60000 block 0").await;
        let mut live = three.block(healthy, "blpop mail 0").await;
        let mut later = three.block(healthy, "blpop mail 0").await;
        let mut video = three.block(healthy, "blpop video 0").await;
        executor::hang(frozen);
        sleep(Duration::from_millis(400)).await;
        three.run(leader, "rpush mail <job1>;rpush video <job2>").await;
        assert_eq!((live.jobs().await, video.jobs().await), (vec![1], vec![2]));
        let newcomer = three.run(leader, "lock.release lock a;lock.acquire lock c 60000").await;
        assert!(matches!(newcomer, Reply::Record(_)), "{newcomer:?}");
        three.run(leader, "lock.release lock c").await;
        executor::resume(frozen);
        assert!(matches!(next_holder.end().await, Some(Reply::Record(_))));
        three.run(leader, "rpush mail <job3>").await;
        assert_eq!(first.jobs().await, [3]);
        assert!(later.is_waiting());
    });
}

#[test]
fn a_waiter_keeps_its_place_over_a_broken_connection() {
    play(|three| async move {
        let (leader, [broken, other]) = (three.leader, three.followers);
        let mut first = three.block(broken, "blpop k 0").await;
        let (mut second, mut third) =
            (three.block(other, "blpop k 0").await, three.block(other, "blpop k 0").await);
        let node = three.nodes.node(broken);
        let closed = on(broken, async move {
            let link = node.home().peers().link(Target::Replica(leader, 0), 0).await;
            link.expect("a connection").close();
        });
        closed.await.expect("no crash");
        sleep(ONE_WAY / 2).await;
        three.run(leader, "rpush k <job1>").await;
        assert_eq!(second.jobs().await, [1], "a waiter without a connection is passed over");
        sleep(Duration::from_secs(1)).await;
        three.run(leader, "rpush k <job2>").await;
        assert_eq!(first.jobs().await, [2]);
        assert!(third.is_waiting());
    });
}

#[test]
fn an_entry_runs_one_consumer_more_than_it_serves() {
    play(|three| async move {
        let follower = three.followers[0];
        for (key, option) in [("plain", "count 1"), ("claimed", "claim 60000")] {
            three.run(follower, &format!("xgroup create {key} g $ mkstream")).await;
            let lines: Vec<_> = (0..300)
                .map(|nth| format!("xreadgroup group g c{nth} {option} block 0 streams {key} >"))
                .collect();
            ATTEMPTS.take();
            let mut waiters = join_all(lines.iter().map(|line| three.block(follower, line))).await;
            assert!(ATTEMPTS.take().len() <= lines.len(), "an arrival runs one consumer");
            three.run(follower, &format!("xadd {key} * f <job1>")).await;
            sleep(SOON).await;
            waiters.retain_mut(Waiter::is_waiting);
            assert_eq!((waiters.len(), ATTEMPTS.take().len()), (lines.len() - 1, 2));
        }
    });
}

#[test]
fn the_cost_of_the_readers_of_a_stream_grows_only_with_their_number() {
    const READERS: usize = 100;
    for groups in [1, 2] {
        executor::run(1, async move {
            let three = Three::form(groups).await;
            three.run(three.leader, "xadd {k}s 1-1 f <job1>").await;
            RUNS.take();
            let blocking =
                (0..READERS).map(|_| three.block(three.leader, "xread block 0 streams {k}s 1-1"));
            let readers = join_all(blocking).await;
            // Each of these finds the readers running.
            let adding =
                (2..6).map(|nth| three.send(three.leader, &format!("xadd {{k}}s * f <job{nth}>")));
            join_all(adding).await;
            for mut reader in readers {
                assert!(reader.jobs().await[0] > 1);
            }
            let runs = RUNS.take();
            assert!((READERS..4 * READERS).contains(&runs), "{runs} runs with {groups} groups");
        });
    }
}

#[test]
fn a_job_that_comes_while_a_waiter_is_on_its_way_serves_it() {
    play(|three| async move {
        for id in [three.leader, three.followers[0]] {
            three.run(id, "rpush k <job1>").await;
            assert_eq!(three.block(id, "blpop k 0").await.jobs().await, [1]);
        }
    });
}

#[test]
fn the_leader_decides_between_a_timeout_and_a_job() {
    play(|three| async move {
        let (leader, follower) = (three.leader, three.followers[0]);
        let mut served = three.block(follower, "blpop k 0").await;
        served.leave(Leave::TimesOut);
        three.run(leader, "rpush k <job1>").await;
        assert_eq!(served.jobs().await, [1], "the job has come before the cancellation");
        let mut cancelled = three.block(follower, "blpop k 0").await;
        cancelled.leave(Leave::TimesOut);
        assert_eq!(cancelled.end().await, None);
        assert_eq!(jobs(&three.run(leader, "rpush k <job2>;lpop k").await), [2]);
    });
}

#[test]
fn what_a_client_takes_as_it_leaves_is_given_back() {
    play(|three| async move {
        for id in [three.leader, three.followers[0]] {
            for (before, waits, wakes, after) in [
                ("del k", "brpop k 0", "rpush k <job1> <job2>", "lrange k 0 -1"),
                ("del k", "blmpop 0 1 k left count 2", "rpush k <job1> <job2>", "lrange k 0 -1"),
                ("del k", "bzpopmin k 0", "zadd k 1 <job1> 2 <job2>", "zrange k 0 -1"),
                (
                    "del k;lock.acquire k a 60000",
                    "lock.acquire k b 60000 block 0",
                    "lock.release k a",
                    "exists k",
                ),
            ] {
                three.run(id, before).await;
                let mut waiter = three.block(id, waits).await;
                let sent = three.send(three.leader, &format!("{wakes};{after}"));
                sleep(ONE_WAY / 2).await;
                waiter.leave(Leave::HangsUp);
                let meanwhile = sent.await.expect("no crash").pop().expect("a reply");
                sleep(SOON).await;
                let after = three.run(id, after).await;
                assert_ne!(meanwhile, after, "{waits} has taken something");
                assert!(after == Reply::Integer(0) || jobs(&after) == [1, 2], "{waits}: {after:?}");
            }
        }
    });
}

#[test]
fn a_reply_that_is_lost_with_the_leader_is_found_in_the_log() {
    play(|three| async move {
        let (leader, [follower, other]) = (three.leader, three.followers);
        three.run(leader, "xgroup create s g $ mkstream").await;
        let mut popper = three.block(follower, "blpop k 0").await;
        // Its first run at the leader creates its consumer, and so has a record without a reply.
        let mut consumer = three.block(follower, "xreadgroup group g c block 0 streams s >").await;
        let mut idle = three.block(follower, "blpop other 0").await;
        network::with(|network| network.stalled.insert((leader, follower)));
        three.run(leader, "rpush k <job1>;xadd s * f <job2>").await;
        three.nodes.crash(leader);
        assert_eq!((popper.jobs().await, consumer.jobs().await), (vec![1], vec![2]));
        three.run(other, "rpush other <job3>").await;
        assert_eq!(idle.jobs().await, [3]);
    });
}

#[test]
fn a_reply_waits_for_the_commit() {
    play(|three| async move {
        let mut waiter = three.block(three.followers[0], "blpop k 0").await;
        network::with(|network| {
            network.stalled.extend(three.followers.map(|id| (id, three.leader)))
        });
        let _sent = three.send(three.leader, "rpush k <job1>");
        sleep(2 * ROUND_TRIP).await;
        assert!(waiter.is_waiting());
        network::with(|network| network.stalled.clear());
        assert_eq!(waiter.jobs().await, [1]);
    });
}

#[test]
fn waiters_from_before_a_split_take_turns() {
    play(|three| async move {
        let (leader, follower) = (three.leader, three.followers[0]);
        // One of the keys stays in its group.
        let mut waiters =
            join_all(["blpop a 0", "blpop b 0"].map(|line| three.block(follower, line))).await;
        let node = three.nodes.node(leader);
        let divided = on(leader, async move { node.operator().divide(2).await });
        divided.await.expect("no crash").expect("two groups");
        three.nodes.settle().await;
        three.run(leader, "rpush a <job1>;rpush b <job2>").await;
        assert_eq!(join_all(waiters.iter_mut().map(Waiter::jobs)).await, [[1], [2]]);
    });
}

#[test]
fn with_several_groups_a_key_that_becomes_ready_during_a_turn_is_served() {
    executor::run(1, async {
        let three = Three::form(2).await;
        for step in 0..12 {
            let mut far = three.block(three.followers[0], "blpop {k}1 0").await;
            let mut near = three.block(three.leader, "blpop {k}2 0").await;
            let _first = three.send(three.leader, "rpush {k}1 <job1>");
            sleep(ONE_WAY * step / 2).await;
            three.run(three.leader, "rpush {k}2 <job2>").await;
            assert_eq!((far.jobs().await, near.jobs().await), (vec![1], vec![2]));
        }
    });
}

#[test]
fn the_waiters_of_a_node_that_has_lost_power_take_nothing_after_its_start() {
    for off_for in [Duration::from_millis(500), SOON] {
        play(move |three| async move {
            let _waiter = three.block(three.followers[0], "blpop k 0").await;
            three.nodes.cut_power(three.followers[0]);
            sleep(off_for).await;
            three.run(three.leader, "rpush k <job1>").await;
            assert_eq!(three.jobs_left().await, [1], "after {off_for:?}");
        });
    }
}

#[test]
fn a_pop_that_outlives_its_node_in_the_network_takes_nothing() {
    play(|three| async move {
        network::hold_back(b"lpop", 2 * SOON);
        drop(three.send(three.followers[0], "lpop k"));
        sleep(ONE_WAY).await;
        three.nodes.crash(three.followers[0]);
        three.run(three.leader, "rpush k <job1>").await;
        sleep(3 * SOON).await;
        assert_eq!(three.jobs_left().await, [1]);
    });
}

#[test]
fn what_a_wait_with_an_unknown_outcome_has_taken_is_given_back() {
    play(|three| async move {
        let mut waiter = three.block(three.followers[0], "blpop k 0").await;
        three.run(three.leader, "rpush k2 <job2>").await;
        let node = three.nodes.node(three.followers[0]);
        let pop = on(three.followers[0], async move {
            node.router.run_one(Access::Write, batch(&["blpop k2 0"])).await
        });
        sleep(ONE_WAY / 2).await;
        three.cut_off(three.followers[0]);
        assert_eq!(three.run(three.leader, "rpush k <job1>;llen k").await, Reply::Integer(0));
        assert_eq!(three.run(three.leader, "llen k2").await, Reply::Integer(0));
        waiter.leave(Leave::TimesOut);
        assert_eq!(pop.await, Ok(CommandResult::Unknown));
        assert_eq!(waiter.end().await, Some(Reply::error(Refusal::Unknown.into())));
        assert_eq!(three.jobs_left().await, [1]);
        assert_eq!(jobs(&three.run(three.leader, "lpop k2").await), [2]);
    });
}
