//! The confirmation of a subscription may wait for the other nodes, but the client's next command does not.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::feeds::run;
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};
use holdfast_tests::wire::{Protocol, Reply};

use crate::operations::upgrade::make_leader;

/// What comes before `subscribe`, `unsubscribe` and `message` in each kind of subscription.
const KINDS: [&str; 3] = ["", "p", "s"];

fn send_lines(client: &mut Client, lines: impl IntoIterator<Item = impl AsRef<str>>) {
    let text: String = lines.into_iter().map(|line| format!("{}\r\n", line.as_ref())).collect();
    client.send_raw(text.as_bytes()).unwrap();
}

/// The kind and the name of a confirmation or a message.
fn head(reply: &Reply) -> String {
    format!("{} {}", reply.elements()[0].text(), reply.elements()[1].text())
}

fn publish_command(kind: &str) -> &'static str {
    if kind == "s" { "SPUBLISH" } else { "PUBLISH" }
}

/// Subscribes to many names and leaves them again, with a PING after each command.
fn come_and_go(node: &Node, other: &Node, protocol: Protocol) {
    const COUNT: usize = 600;
    /// A round trip for each of either kind of command takes over twice as long.
    const PROMPT: Duration = Duration::from_secs(5);
    let (mut client, mut counter) = (node.client(), other.client());
    client.hello(protocol);
    run(&mut client, "SUBSCRIBE stays");
    for (verb, receivers) in [("subscribe", 1), ("unsubscribe", 0)] {
        let lines: Vec<_> = (0..COUNT).map(|n| format!("{}{verb} c{n}", KINDS[n % 3])).collect();
        let began = Instant::now();
        let pinged = lines.iter().enumerate().map(|(n, line)| format!("{line}\r\nPING {n}"));
        match protocol {
            Protocol::Resp2 => send_lines(&mut client, pinged),
            Protocol::Resp3 => pinged.for_each(|lines| send_lines(&mut client, [lines])),
        }
        if receivers == 0 {
            client.finish_sending();
        }
        for (n, line) in lines.iter().enumerate() {
            assert_eq!(head(&client.read()), *line);
            match protocol {
                Protocol::Resp2 => assert_eq!(head(&client.read()), format!("pong {n}")),
                Protocol::Resp3 => assert_eq!(client.read().text(), n.to_string()),
            }
            assert!(began.elapsed() < PROMPT, "only {n} of {COUNT} are confirmed");
        }
        let script = format!("return redis.call('pubsub', 'shardnumsub', 'c{}')[2]", COUNT - 1);
        assert_eq!(counter.cmd(&["EVAL", &script, "0"]).int(), receivers);
    }
    assert_eq!(client.receive(TIME_LIMIT), Received::Closed);
}

#[test]
fn a_pipeline_of_subscriptions_takes_no_round_trip_for_each() {
    let mut net = match Net::new(3) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("slow links: {why}")),
    };
    let mut cluster = Cluster::at(&net.places(&Place::default()), &[]);
    make_leader(&mut cluster, 0);
    net.set_links(|from, to| if from.max(to) < 3 { Link::with_round_trip(20) } else { Link::UP });
    let (nodes, is_over) = (&cluster.nodes, AtomicBool::new(false));
    std::thread::scope(|scope| {
        // A follower whose clients write is nearly always behind them, and catches up before a subscription.
        for _ in 0..4 {
            scope.spawn(|| {
                let mut writer = nodes[1].client();
                while !is_over.load(Ordering::Relaxed) {
                    writer.line("INCR writes");
                }
            });
        }
        let subscriber = scope.spawn(|| {
            for protocol in [Protocol::Resp2, Protocol::Resp3] {
                come_and_go(&nodes[0], &nodes[1], protocol);
                come_and_go(&nodes[1], &nodes[0], protocol);
            }
        });
        let outcome = subscriber.join();
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

/// Whether a message arrives that is published while no command of the subscriber is confirmed yet.
fn hears_before_confirmation(kind: &str, [own, dead, other]: [&Node; 3]) -> bool {
    /// The node has this long to read a command. It waits for a silent one five times as long.
    const STEP: Duration = Duration::from_millis(20);
    let (mut client, mut publisher) = (own.client(), other.client());
    let publish = publish_command(kind);
    // A transaction does not let the node catch up, so the next subscription must.
    run(&mut client, &format!("MULTI;{kind}subscribe old;EXEC"));
    run(&mut publisher, "PUBLISH nobody x");
    dead.signal("STOP");
    let lines = [format!("{kind}unsubscribe old"), format!("{kind}subscribe new")];
    let mut early = Vec::new();
    for line in &lines {
        send_lines(&mut client, [line]);
        if let Received::Reply(confirmation) = client.receive(STEP) {
            early.push(confirmation);
        }
    }
    let is_unconfirmed = early.is_empty();
    send_lines(&mut publisher, [format!("{publish} new first")]);
    early.resize_with(2, || client.read());
    assert_eq!([head(&early[0]), head(&early[1])], lines);
    dead.signal("CONT");
    publisher.read();
    run(&mut publisher, &format!("{publish} new second"));
    client.read().texts().last().unwrap() == "first" && is_unconfirmed
}

#[test]
fn a_subscription_takes_effect_while_confirmations_wait_for_a_dead_node() {
    let mut cluster = Cluster::new(3, &["--raft-election-timeout", "2000"]);
    let leader = cluster.leader();
    let [leader, first, second] = [0, 1, 2].map(|nth| &cluster.nodes[(leader + nth) % 3]);
    // A dead leader comes first, because a node that has just caught up does not ask it.
    for nodes in [[first, leader, second], [first, second, leader], [leader, first, second]] {
        for kind in KINDS {
            // One round suffices, because the machine may stall.
            wait_until("the message arrives", || hears_before_confirmation(kind, nodes));
        }
    }
}

#[test]
fn commands_among_subscriptions_keep_their_order() {
    const PUBLISH: &str = "EVAL return(redis.call('publish',ARGV[1],'x')*0) 0";
    let cluster = Cluster::new(3, &[]);
    for node in &cluster.nodes {
        let mut client = node.client();
        client.hello(Protocol::Resp3);
        let lines = format!(
            "SUBSCRIBE a;{PUBLISH} b;SUBSCRIBE b;{PUBLISH} a;UNSUBSCRIBE a;RPUSH jobs 1;SUBSCRIBE c;BLPOP jobs 0;QUIT"
        );
        let commands = lines.split(';').map(|line| line.split(' ').collect::<Vec<_>>());
        let bytes: Vec<u8> =
            commands.flat_map(|args| holdfast_tests::client::encode(&args)).collect();
        client.send_raw(&bytes).unwrap();
        let expected = "subscribe a;0;subscribe b;0;message a;unsubscribe a;1;subscribe c;jobs 1";
        for expected in expected.split(';') {
            let reply = client.read();
            let found = if expected.contains(' ') { head(&reply) } else { reply.int().to_string() };
            assert_eq!(found, expected);
        }
        assert!(client.read().is_ok());
    }
}

#[test]
fn confirmations_that_wait_count_towards_the_output_limit() {
    let cluster = Cluster::new(3, &[]);
    let mut client = cluster.nodes[0].client();
    assert!(client.cmd(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 8kb 0 0"]).is_ok());
    cluster.nodes[2].signal("STOP");
    // The socket would accept all of it.
    client.send(&["SUBSCRIBE", &"x".repeat(10_000)]).unwrap();
    assert!(client.receive(TIME_LIMIT) == Received::Closed, "the client stays");
}

#[test]
fn a_subscription_of_a_restricted_user_does_not_cost_more_than_the_one_before() {
    const COUNT: usize = 20_000;
    let cluster = Cluster::new(1, &[]);
    run(&mut cluster.nodes[0].client(), "ACL SETUSER limited on nopass +@all &c*");
    let [unrestricted, restricted] = ["PING", "AUTH limited x"].map(|log_in| {
        let mut client = cluster.nodes[0].client();
        run(&mut client, log_in);
        let began = Instant::now();
        send_lines(&mut client, (0..COUNT).map(|n| format!("SUBSCRIBE c{n}")));
        (1..=COUNT as i64).for_each(|count| assert_eq!(client.read().elements()[2].int(), count));
        began.elapsed()
    });
    let limit = 3 * unrestricted + Duration::from_secs(1);
    assert!(restricted < limit, "{restricted:?} against {unrestricted:?}");
}
