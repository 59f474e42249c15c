//! Blocked clients on any node.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, OUTAGE_ERRORS};
use holdfast_tests::followers::{
    followers, in_one_packet, insist, receive, send, until_blocked, until_parked, with_three,
};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until, wait_until_blocked};
use holdfast_tests::wire::Protocol;

fn blocked(cluster: &Cluster, place: usize, mut client: Client, line: &str) -> Client {
    let count: usize = client.info("clients", "blocked_clients").parse().unwrap();
    send(&mut client, line);
    until_blocked(&cluster.nodes[place], count + 1);
    client
}

/// For how many milliseconds the leader has not heard from the member at this place.
fn silence_ms(cluster: &Cluster, leader: usize, place: usize) -> u64 {
    let (info, addr) =
        (cluster.nodes[leader].client().line("INFO raft").text(), cluster.nodes[place].addr());
    let member = info.lines().find(|line| line.contains(&format!(":addr={addr},"))).unwrap();
    let field = member.split(',').find_map(|field| field.strip_prefix("last_contact_ms="));
    field.unwrap().parse().unwrap_or(0)
}

#[test]
fn a_waiter_gets_what_the_next_command_of_the_packet_would_take() {
    with_three(|cluster| {
        for place in [cluster.leader(), followers(cluster)[0]] {
            let mut pusher = cluster.nodes[place].client();
            for (waits, lines) in [
                ("BLPOP k 0", ["RPUSH k job", "LPOP k"]),
                ("BZPOPMIN k 0", ["ZADD k 1 job", "ZPOPMIN k"]),
                ("XREAD BLOCK 0 STREAMS k 0", ["XADD k * f job", "DEL k"]),
            ] {
                let mut waiter = blocked(cluster, place, cluster.nodes[place].client(), waits);
                in_one_packet(&mut pusher, &lines);
                let second = lines.map(|line| format!("{:?}", receive(&mut pusher, line)));
                let reply = format!("{:?}", receive(&mut waiter, waits));
                assert!(reply.contains("job") && !second[1].contains("job"), "{reply}, {second:?}");
            }
        }
    });
}

#[test]
fn clients_that_hang_up_without_a_majority_take_no_jobs() {
    let mut cluster = Cluster::new(3, &["--raft-wait-timeout", "60000"]);
    for stays_leader in [true, false] {
        cluster.settle();
        let place = if stays_leader { cluster.leader() } else { followers(&mut cluster)[0] };
        let mut client = cluster.nodes[place].client();
        assert!(!insist(&mut client, "DEL list set lock n").is_any_error());
        assert_eq!(client.line("RPUSH list 1 2 3 4 5").int(), 5);
        assert_eq!(client.line("ZADD set 1 job").int(), 1);
        let others = [1, 2].map(|nth| (place + nth) % 3);
        others.iter().for_each(|other| cluster.nodes[*other].kill());
        let pops = ["BRPOP list 0"; 5].into_iter();
        for line in pops.chain(["BZPOPMIN set 0", "LOCK.ACQUIRE lock gone 600000 BLOCK 0"]) {
            let mut gone = cluster.nodes[place].client();
            let id = gone.line("CLIENT ID").int();
            send(&mut gone, line);
            wait_until("the node has the command", || {
                let name = line.split(' ').next().unwrap().to_lowercase();
                client.line(&format!("CLIENT LIST ID {id}")).text().contains(&format!("cmd={name}"))
            });
        }
        let mut half_closed = cluster.nodes[place].client();
        in_one_packet(&mut half_closed, &["SET n 1", "INCR n"]);
        half_closed.finish_sending();
        others.iter().for_each(|other| cluster.nodes[*other].spawn());
        // It looks like a client that has left, so after a long outage its writes are dropped. It gets no reply for those.
        let replies = [(); 2].map(|()| half_closed.receive(TIME_LIMIT));
        let ran = replies.iter().take_while(|reply| **reply != Received::Closed).count();
        assert_eq!(
            insist(&mut client, "INCRBY n 0").int(),
            i64::try_from(ran).unwrap(),
            "{replies:?}"
        );
        wait_until("their connections have ended", || {
            client.info("clients", "connected_clients") == "1"
        });
        wait_until("nothing is taken", || {
            ["LLEN list", "ZCARD set", "EXISTS lock"].map(|line| insist(&mut client, line).int())
                == [5, 1, 0]
        });
    }
}

#[test]
fn a_frozen_follower_holds_up_no_queue() {
    with_three(|cluster| {
        // By default a node that is cut off or paused for long would disconnect the waiting clients.
        cluster.configure(OUTAGE_ERRORS);
        let (leader, places) = (cluster.leader(), followers(cluster));
        let [frozen, healthy] = [places[0], places[1]];
        let wait =
            |place: usize, line| blocked(cluster, place, cluster.nodes[place].client(), line);
        let mut stuck: Vec<_> = (0..25).map(|_| wait(frozen, "BLPOP mail 0")).collect();
        let (mut mail, mut video) = (wait(healthy, "BLPOP mail 0"), wait(healthy, "BLPOP video 0"));
        cluster.nodes[frozen].signal("STOP");
        wait_until("the leader misses the follower", || silence_ms(cluster, leader, frozen) > 1000);
        let mut pusher = cluster.nodes[leader].client();
        in_one_packet(&mut pusher, &["RPUSH mail a", "RPUSH video b"]);
        assert_eq!(receive(&mut video, "the other queue").texts(), ["video", "b"]);
        assert_eq!(receive(&mut mail, "a live waiter").texts(), ["mail", "a"]);
        assert_eq!((pusher.read().int(), pusher.read().int()), (1, 1));
        assert_eq!(cluster.nodes[leader].number("raft_waiting_clients_of_members"), 25);
        assert_eq!(pusher.line("RPUSH mail c").int(), 1);
        cluster.nodes[frozen].signal("CONT");
        assert_eq!(receive(&mut stuck[0], "the first waiter").texts(), ["mail", "c"]);
    });
}

#[test]
fn a_waiter_that_loses_its_permissions_takes_nothing() {
    with_three(|cluster| {
        let mut admin = cluster.client();
        for place in [cluster.leader(), followers(cluster)[0]] {
            assert!(admin.line("ACL SETUSER worker on nopass ~* +@all").is_ok());
            cluster.catch_up();
            let mut waiter = cluster.nodes[place].client();
            assert!(waiter.line("AUTH worker any").is_ok());
            let mut waiter = blocked(cluster, place, waiter, "BLMOVE k taken LEFT LEFT 0");
            assert!(admin.line("ACL SETUSER worker resetkeys ~other").is_ok());
            assert_eq!(admin.line("RPUSH k job").int(), 1);
            assert!(receive(&mut waiter, "the refusal").is_error("NOPERM"));
            assert_eq!(admin.line("LPOP k").text(), "job");
            assert!(!cluster.nodes[place].client().line("ACL LOG").elements().is_empty());
        }
    });
}

#[test]
fn a_tracking_waiter_gets_its_reply_before_its_own_invalidation() {
    with_three(|cluster| {
        let (mut pusher, place) = (cluster.client(), followers(cluster)[0]);
        let mut waiter = cluster.nodes[place].client();
        waiter.hello(Protocol::Resp3);
        assert!(waiter.line("CLIENT TRACKING on").is_ok());
        for round in 0..20 {
            assert_eq!(waiter.line("LLEN taken").int(), round);
            waiter = blocked(cluster, place, waiter, "BLMOVE k taken LEFT LEFT 0");
            until_parked(cluster, 1);
            assert_eq!(pusher.line("RPUSH k job").int(), 1);
            assert_eq!(receive(&mut waiter, "the reply").text(), "job");
            assert_eq!(receive(&mut waiter, "the invalidation").elements()[0].text(), "invalidate");
        }
    });
}

#[test]
fn one_server_keeps_the_job_of_a_waiter_that_has_just_left() {
    let server = Server::start(Kind::Ours, &[]);
    let mut pusher = server.client();
    for round in 0..60 {
        let (waits, pushes) = match round % 2 {
            0 => ("BRPOP k 0", "RPUSH k job"),
            _ => ("BZPOPMIN k 0", "ZADD k 1 job"),
        };
        let mut waiter = server.client();
        send(&mut waiter, waits);
        wait_until_blocked(&mut pusher, 1);
        // The server then finds the job and the end of the connection at once, and may look at either first.
        server.signal("STOP");
        let waiter = (round % 4 < 2).then_some(waiter);
        send(&mut pusher, pushes);
        drop(waiter);
        server.signal("CONT");
        assert_eq!(pusher.read().int(), 1);
        wait_until("the job is there", || pusher.line("DEL k").int() == 1);
    }
}

fn assert_tells_a_client_that_is_gone_from_one_that_still_reads(
    server: &Process,
    connect: impl Fn() -> Client,
) {
    let mut pusher = connect();
    // A long reply is sent while it is written.
    for job in ["b".to_owned(), "b".repeat(200_000)] {
        assert_eq!(pusher.line(&format!("RPUSH k a {job}")).int(), 2);
        let (mut gone, mut half_closed) = (connect(), connect());
        assert!(gone.line("SELECT 0").is_ok());
        server.signal("STOP");
        send(&mut gone, "BRPOP k 0");
        drop(gone);
        send(&mut half_closed, "BLPOP k 0");
        half_closed.finish_sending();
        server.signal("CONT");
        assert_eq!(half_closed.read().texts(), ["k", "a"]);
        wait_until("both have ended", || pusher.info("clients", "connected_clients") == "1");
        wait_until("the job is there", || pusher.line("LLEN k").int() == 1);
        assert_eq!(pusher.line("LPOP k").text(), job);
    }
}

#[test]
fn one_server_tells_a_client_that_is_gone_from_one_that_still_reads() {
    let server = Server::start(Kind::Ours, &[]);
    assert_tells_a_client_that_is_gone_from_one_that_still_reads(&server, || server.client());
}

#[test]
fn a_member_tells_a_client_that_is_gone_from_one_that_still_reads() {
    for node in &Cluster::new(2, &[]).nodes {
        assert_tells_a_client_that_is_gone_from_one_that_still_reads(node, || node.client());
    }
}
