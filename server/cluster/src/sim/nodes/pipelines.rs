//! Connections with many batches in flight: what they cost in round trips, and that they keep their order under faults.
//!
//! Each connection appends rising numbers to a list of its own, and asks for its length. So the final list tells exactly
//! what each reply must have been.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_raft::sim::executor::{self, OUTSIDE, below, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::transport::message::REVOKE;
use holdfast_raft::types::NodeId;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{insist, numbers, send, send_to};
use super::cluster::{Counts, Nodes};
use super::deposals::strike_leader;
use crate::cluster::Cluster;
use crate::entry::batch::Items;
use crate::{Access, CommandResult, Completion, Overlap, Pipeline, Position, Reason, Refusal};

const SEEDS: u64 = 100;
const ONE_WAY: Duration = Duration::from_millis(20);
/// With the millisecond that the simulated network adds to each packet on average.
const ROUND_TRIP: Duration = Duration::from_millis(42);

/// What a server keeps of a client.
struct Connection<T> {
    pipeline: Pipeline,
    position: Position,
    /// What the test wants to know of each command without an end.
    unanswered: VecDeque<T>,
}

impl<T> Connection<T> {
    fn new(node: &Cluster) -> Self {
        Self {
            pipeline: Pipeline::new(&node.router),
            position: Position::default(),
            unanswered: VecDeque::new(),
        }
    }

    /// Pushes a batch. Commands that are separated by `;` are a transaction.
    fn push(&mut self, access: Access, commands: impl IntoIterator<Item = (String, T)>) {
        let (mut items, mut overlap) = (Items::default(), Overlap::Free);
        for (lines, note) in commands {
            let commands: Vec<Vec<&[u8]>> =
                lines.split(';').map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
            let steps: Vec<_> = commands.iter().map(|args| (DbIndex(0), &args[..])).collect();
            match steps[..] {
                [(db, args)] => items.command(db, Touch::No, args),
                _ => items.transaction(DbIndex(0), Touch::No, &steps, &[]),
            }
            overlap = if lines.starts_with("blpop") { Overlap::MayBlock } else { Overlap::Free };
            self.unanswered.push_back(note);
        }
        self.pipeline.push(access, items, overlap);
    }

    /// The next ends, unless `until` comes first and there is room for another batch. Without it, `None` means that all
    /// commands have ended.
    async fn next(&mut self, until: Option<Instant>) -> Option<Vec<(T, CommandResult)>> {
        let has_room = self.pipeline.has_room();
        let ends = poll_fn(|context| self.pipeline.poll_results(context, &mut self.position));
        let ends = match until {
            Some(until) => tokio::select! {
                biased;
                Some(ends) = ends => ends,
                () = sleep_until(until), if has_room => return None,
            },
            None => ends.await?,
        };
        Some(self.unanswered.drain(..ends.len()).zip(ends).collect())
    }
}

/// Sends these batches one after the other, `gap` apart. Returns the mean latency in round trips.
async fn latency(node: Arc<Cluster>, gap: Duration, batches: Vec<(Access, Vec<String>)>) -> f64 {
    let (mut connection, mut latencies) = (Connection::new(&node), Vec::new());
    let mut note = |ended: Vec<(Instant, CommandResult)>| {
        for (sent, end) in ended {
            let is_done = match &end {
                CommandResult::Done(Completion::Command { reply, .. }) => !reply.is_error(),
                end => matches!(end, CommandResult::Done(Completion::Transaction(Some(_)))),
            };
            assert!(is_done, "{end:?}");
            latencies.push(sent.elapsed());
        }
    };
    let mut due = Instant::now();
    for (access, lines) in batches {
        connection.push(access, lines.into_iter().map(|line| (line, due)));
        due += gap;
        while let Some(ended) = connection.next(Some(due)).await {
            note(ended);
        }
    }
    while let Some(ended) = connection.next(None).await {
        note(ended);
    }
    latencies.iter().sum::<Duration>().div_duration_f64(ROUND_TRIP) / latencies.len() as f64
}

#[test]
fn a_connection_waits_for_no_earlier_round_trip() {
    executor::run(1, async {
        let nodes = Nodes::form_with_logs(3, 1, 1 << 30).await;
        network::with(|network| network.delays.extend([1, 2, 3].map(|id| (id, ONE_WAY))));
        sleep(Duration::from_secs(3)).await;
        let leader = nodes.leader_of(0).expect("a leader");
        let (rarely, often) = (ROUND_TRIP * 4, Duration::from_micros(3333));
        let batches = |access, count: usize, lines: &[&[&str]]| -> Vec<(Access, Vec<String>)> {
            let batch =
                |lines: &&[&str]| (access, lines.iter().map(|line| line.to_string()).collect());
            lines.iter().cycle().take(count).map(batch).collect()
        };
        let writes = |count, lines: &[&[&str]]| batches(Access::Write, count, lines);
        let rows = [
            ("SET", 1, rarely, writes(10, &[&["set a 1"]])),
            ("SET beside 12 other writers", 13, ROUND_TRIP * 5 / 2, writes(10, &[&["set a 1"]])),
            ("ten transactions", 1, rarely, writes(5, &[&["incr n;pexpire n 9000"; 10]])),
            (
                "ten times SET and PUBLISH",
                1,
                rarely,
                writes(5, &[&["set a 1", "publish c m"].repeat(10)]),
            ),
            ("300 SETs a second", 1, often, writes(300, &[&["set a 1"]])),
            ("every second one PUBLISH", 1, often, writes(300, &[&["set a 1"], &["publish c m"]])),
            ("every second one refused", 1, often, writes(300, &[&["set a 1"], &["set a 1 nx"]])),
            ("300 GETs a second", 1, often, batches(Access::Read, 300, &[&["get a"]])),
        ];
        let mut off = Vec::new();
        for (name, clients, gap, batches) in rows {
            let hops = if batches[0].0 == Access::Read { 1.0 } else { 2.0 };
            for (id, right) in [(leader, 1.0), (leader % 3 + 1, hops)] {
                // Opens the links.
                send_to(&nodes, id, "set a 1").await.expect("a reply");
                let mut running = Vec::new();
                for _ in 0..clients {
                    running.push(on(id, latency(nodes.node(id), gap, batches.clone())));
                    sleep_below(12).await;
                }
                let all = futures_util::future::try_join_all(running).await.expect("no crash");
                let found = all.iter().sum::<f64>() / all.len() as f64;
                println!(
                    "{name}, {}: {found:.2}",
                    if id == leader { "leader" } else { "follower" }
                );
                off.extend(((found - right).abs() > 0.4).then_some((name, id == leader, found)));
            }
        }
        assert!(off.is_empty(), "{off:?}");
    });
}

/// A command of a judged connection, with its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asked {
    Append(usize),
    Length(usize),
    /// Reads a counter that another client raises.
    Counter,
    /// Finds nothing.
    Block(usize),
}

/// Sends random batches for some time, or until an outcome is unknown. Returns the ends.
async fn converse(nodes: Arc<Nodes>, id: NodeId, list: String) -> Vec<(Asked, CommandResult)> {
    let node = nodes.node(id);
    let (mut connection, mut ended, mut number) = (Connection::new(&node), Vec::new(), 0);
    let mut batches_left = 40;
    loop {
        let is_told = ended.iter().any(|(_, end)| *end == CommandResult::Unknown);
        let until = (batches_left > 0 && !is_told)
            .then(|| Instant::now() + Duration::from_millis(below(4)));
        match connection.next(until).await {
            Some(ends) => {
                let blocked = ends.iter().find(|(_, end)| matches!(end, CommandResult::Blocked(_)));
                if let Some((Asked::Block(number), _)) = blocked {
                    // Whatever was in flight behind it has had time to run.
                    if let Ok(all) = send_to(&nodes, id, &format!("lrange {list} 0 -1")).await {
                        assert!(
                            numbers(&all).iter().all(|other| other < number),
                            "a blocked command was overtaken"
                        );
                        nodes.count("blocked");
                    }
                }
                ended.extend(ends);
            }
            None if until.is_none() => return ended,
            None => {
                batches_left -= 1;
                let (reads_only, mut batch) = (below(3) == 0 || batches_left % 16 < 5, Vec::new());
                for _ in 0..=below(3) {
                    number += 1;
                    batch.push(match below(if reads_only { 2 } else { 4 }) {
                        0 => (format!("llen {list}"), Asked::Length(number)),
                        1 => ("get counter".to_owned(), Asked::Counter),
                        _ => (format!("rpush {list} {number}"), Asked::Append(number)),
                    });
                }
                let blocks = !reads_only && below(12) == 0;
                number += 1;
                batch.extend(blocks.then(|| ("blpop nothing 0".to_owned(), Asked::Block(number))));
                // Reads that go as a write stand for commands that change nothing.
                connection.push(
                    if reads_only && below(8) > 0 { Access::Read } else { Access::Write },
                    batch,
                );
            }
        }
    }
}

fn check(nodes: &Nodes, ended: &[(Asked, CommandResult)], list: &[usize]) {
    assert!(list.is_sorted_by(|a, b| a < b), "a command ran twice, or out of order: {list:?}");
    let mut counter = 0;
    for (asked, end) in ended {
        let told = match end {
            CommandResult::Done(Completion::Command { reply: Reply::Error(error), .. }) => {
                assert!(error.text().starts_with("TRYAGAIN"), "{asked:?}: {error}");
                None
            }
            CommandResult::NotExecuted(Reason::Refused(Refusal::NoQuorum)) => None,
            CommandResult::Done(Completion::Command { reply, .. }) => Some(numbers(reply)[0]),
            CommandResult::Blocked(_) | CommandResult::Unknown => continue,
            end => panic!("{asked:?}: {end:?}"),
        };
        nodes.count(if told.is_some() { "replies" } else { "errors" });
        let is_true = match *asked {
            Asked::Append(number) => list.binary_search(&number).ok().map(|at| at + 1) == told,
            Asked::Length(number) => {
                told.is_none_or(|len| len == list.partition_point(|other| *other < number))
            }
            Asked::Counter => told.is_none_or(|now| std::mem::replace(&mut counter, now) <= now),
            Asked::Block(_) => told.is_none(),
        };
        assert!(
            is_true,
            "{asked:?} was told {end:?}, but the list is {list:?}, after a counter of {counter}"
        );
    }
}

/// Lets connections on all nodes talk while `strike` happens twice.
async fn play(strike: fn(&Nodes)) -> Counts {
    let (nodes, mut clients) = (Nodes::form(3, 1).await, Vec::new());
    insist(&nodes, "set counter 0").await;
    sleep(Duration::from_secs(1)).await;
    for round in 0..2 {
        for id in nodes.ids() {
            let list = format!("list{round}{id}");
            clients.push((list.clone(), on(id, converse(Arc::clone(&nodes), id, list))));
        }
        let counting = Arc::clone(&nodes);
        on(OUTSIDE, async move {
            for _ in 0..20 {
                let _ = send(&counting, "incr counter").await;
            }
        });
        sleep_below(80).await;
        strike(&nodes);
        sleep_below(1200).await;
        nodes.heal().await;
        sleep_below(400).await;
    }
    for (list, ended) in clients {
        // The order in the list holds even if the node has crashed.
        let ended = ended.await.unwrap_or_default();
        let all = insist(&nodes, &format!("set last 1;lrange {list} 0 -1")).await;
        check(&nodes, &ended, &numbers(&all));
    }
    nodes.settle().await;
    nodes.counts().clone()
}

#[test]
fn commands_in_flight_run_once_and_in_order_over_elections() {
    let strike = |nodes: &Nodes| match below(6) {
        0 => network::with(|network| network.is_flaky = true),
        _ => strike_leader(nodes),
    };
    let (played, counts) = super::count_seeds(SEEDS, |seed| executor::run(seed, play(strike)));
    let count = |event| counts.get(event).copied().unwrap_or(0);
    assert!(count("blocked") >= played && count("replies") >= 10 * count("errors"), "{counts:?}");
}

#[test]
fn a_hand_over_fails_no_command_in_flight() {
    let hand_over = |nodes: &Nodes| {
        let Some(id) = nodes.leader_of(0) else { return };
        let raft = Arc::clone(nodes.node(id).home());
        on(id, async move { raft.succession.hand_over(None).await });
    };
    let (_, counts) = super::count_seeds(SEEDS / 4, |seed| executor::run(seed, play(hand_over)));
    assert_eq!(counts.get("errors"), None);
}

#[test]
fn a_write_of_unknown_outcome_does_not_run_after_the_next_command() {
    for (access, line, last) in [(Access::Write, "incr k", 2), (Access::Read, "strlen k", 1)] {
        executor::run(1, async move {
            let nodes = Nodes::form_with_logs(3, 1, 1 << 30).await;
            nodes.settle().await;
            let follower = nodes.leader_of(0).expect("a leader") % 3 + 1;
            let node = nodes.node(follower);
            let ended = on(follower, async move {
                let mut connection = Connection::new(&node);
                connection.push(Access::Write, [("set k 1".to_owned(), ())]);
                connection.next(None).await;
                network::hold_back(b"777777", Duration::from_secs(8));
                // The head of the frame that revokes its ticket.
                network::hold_back(&[17, 0, 0, 0, REVOKE], Duration::from_secs(9));
                connection.push(Access::Write, [("set k 777777".to_owned(), ())]);
                assert_eq!(connection.next(None).await, Some(vec![((), CommandResult::Unknown)]));
                connection.push(access, [(line.to_owned(), ())]);
                connection.next(None).await.expect("an end").remove(0).1
            });
            let Ok(CommandResult::Done(Completion::Command { reply, .. })) = ended.await else {
                panic!("{line} has failed")
            };
            sleep(Duration::from_secs(10)).await;
            let value = numbers(&insist(&nodes, "incrby k 0").await)[0];
            assert_eq!(
                value == last,
                numbers(&reply)[0] == last,
                "{line}: {reply:?}, and later {value}"
            );
        });
    }
}
