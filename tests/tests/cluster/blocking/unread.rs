//! Clients that close without the reply to their pop.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::in_one_packet;
use holdfast_tests::process::Process;
use holdfast_tests::rig::Rig;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::slow_disk;
use holdfast_tests::wait::wait_until;

/// The beginning of the year 2100, in Unix seconds.
const LATE: i64 = 4_102_444_800;
/// A server has run what it was sent within this time.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// No usual client gives up sooner.
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

fn with_slow_disks(nodes: usize) -> Option<Cluster> {
    let place = Place { slow_disk: true, ..Place::default() };
    Some(Rig::on_loopback(nodes, 1, &place)?.cluster)
}

fn run(client: &mut Client, lines: &[&str]) {
    lines.iter().for_each(|line| assert!(!client.line(line).is_any_error(), "{line}"));
}

#[test]
fn a_plain_pop_is_final_although_its_client_closes_at_once() {
    let mut cluster = Cluster::new(2, &[]);
    let client = &mut cluster.client();
    let pops = [
        &["LPOP queue:list"][..],
        &["ZPOPMIN queue:set"],
        &["PING", "RPOP queue:list", "LMPOP 1 queue:list LEFT"],
    ];
    for node in &cluster.nodes {
        // A busy machine can delay a close, which then counts as a timeout.
        wait_until("no element comes back", || {
            run(client, &["RPUSH queue:list a b c", "ZADD queue:set 1 a"]);
            let returned = client.info("stats", "returned_jobs");
            pops.iter().for_each(|lines| in_one_packet(&mut node.client(), lines));
            let is_empty = |client: &mut Client| client.line("DBSIZE").int() == 0;
            wait_until("the deliveries have ended", || {
                is_empty(client) && client.info("stats", "unconfirmed_jobs") == "0"
                    || client.info("stats", "returned_jobs") != returned
            });
            let is_final = client.info("stats", "returned_jobs") == returned;
            run(client, &["FLUSHALL"]);
            is_final
        });
    }
}

#[test]
fn a_job_returns_if_its_worker_gives_up_a_plain_pop_while_the_disks_stall() {
    let Some(mut cluster) = with_slow_disks(2) else { return };
    let client = &mut cluster.client();
    for node in &cluster.nodes {
        run(client, &["FLUSHALL", "SET other 1", "RPUSH queue:mail job"]);
        let mut worker = node.client();
        cluster.nodes.iter().for_each(|node| slow_disk::stall(node.dir()));
        worker.send(&["LPOP", "queue:mail"]).unwrap();
        // INFO waits for no commit.
        wait_until("the pop has run", || client.info("keyspace", "db0").starts_with("keys=1,"));
        sleep(SHORT_TIMEOUT);
        drop(worker);
        cluster.nodes.iter().for_each(|node| slow_disk::set_delay(node.dir(), 0));
        wait_until("the job is back", || client.line("LLEN queue:mail").int() == 1);
    }
}

#[test]
fn a_job_returns_if_its_worker_gives_up_a_plain_pop_while_its_node_is_paused() {
    let mut cluster = Cluster::new(2, &[]);
    let client = &mut cluster.client();
    for node in &cluster.nodes {
        run(client, &["FLUSHALL", "RPUSH queue:mail job"]);
        let mut worker = node.client();
        run(&mut worker, &["PING"]);
        node.signal("STOP");
        worker.send(&["LPOP", "queue:mail"]).unwrap();
        sleep(SHORT_TIMEOUT);
        drop(worker);
        node.signal("CONT");
        // Nothing shows that the pop has run, because after a pause of seconds it does not.
        sleep(SETTLE_TIME);
        wait_until("the job is back", || client.line("LLEN queue:mail").int() == 1);
    }
}

#[test]
fn the_job_of_a_dead_node_returns_although_another_disk_is_slow_and_its_key_had_an_expiry() {
    let Some(mut cluster) = with_slow_disks(3) else { return };
    let leader = cluster.leader();
    let (dead, slow) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = &mut cluster.nodes[leader].client();
    // The worker does not read, and its socket cannot hold the job, so nothing confirms it.
    assert_eq!(client.cmd(&["RPUSH", "queue:mail", &"j".repeat(8 << 20)]).int(), 1);
    let mut worker = cluster.nodes[dead].client();
    worker.send(&["LPOP", "queue:mail"]).unwrap();
    wait_until("the job is popped", || client.line("LLEN queue:mail").int() == 0);
    cluster.nodes[dead].signal("KILL");
    run(client, &["MULTI", "EXPIRE queue:mail 1", "PERSIST queue:mail", "EXEC"]);
    slow_disk::set_delay(cluster.nodes[slow].dir(), 600);
    wait_until("the job is back", || {
        run(client, &["INCR load"]);
        client.line("LLEN queue:mail").int() == 1
    });
}

/// `client` is at the server that runs writes, and `connect` makes the clients that give up.
fn assert_follows_its_key(client: &mut Client, connect: impl Fn() -> Client, disks: &[&Path]) {
    let names = ["deleted", "expired", "brief", "timed-later", "plain"];
    run(client, &["FLUSHALL", "SET other 1"]);
    for name in names {
        run(client, &[&format!("RPUSH list:{name} a"), &format!("ZADD set:{name} 1 a")]);
    }
    run(client, &[&format!("EXPIREAT list:brief {LATE}"), &format!("EXPIREAT set:brief {LATE}")]);
    let pops = names.iter().enumerate().flat_map(|(nth, name)| match nth % 2 {
        0 => [format!("BLPOP none list:{name} 0"), format!("BZMPOP 0 1 set:{name} MIN")],
        _ => [format!("BLMPOP 0 1 list:{name} LEFT"), format!("BZPOPMAX set:{name} 0")],
    });
    let mut waiters: Vec<_> = pops.map(|line| (connect(), line)).collect();
    let mut writer = connect();
    disks.iter().for_each(|dir| slow_disk::stall(dir));
    waiters.iter_mut().for_each(|(waiter, line)| in_one_packet(waiter, &[line]));
    // One server answers nothing that shows these writes. The results are the same in any order, so on a slow machine
    // the test only gets weaker.
    sleep(SETTLE_TIME);
    drop(waiters);
    let changes = [
        "DEL list:deleted set:deleted",
        "PEXPIRE list:expired 0",
        "PEXPIREAT set:expired 1",
        &format!("EXPIREAT list:timed-later {LATE}"),
        &format!("EXPIREAT set:timed-later {LATE}"),
    ];
    in_one_packet(&mut writer, &changes);
    sleep(SETTLE_TIME);
    disks.iter().for_each(|dir| slow_disk::set_delay(dir, 0));
    wait_until("the elements are back", || client.line("DBSIZE").int() >= 7);
    // Nothing shows that the others were dropped.
    sleep(SETTLE_TIME);
    for kind in ["list", "set"] {
        let found = names.map(|name| client.line(&format!("EXPIRETIME {kind}:{name}")).int());
        assert_eq!(found, [-2, -2, LATE, LATE, -1], "{kind}");
    }
}

#[test]
fn what_a_blocking_pop_gives_back_follows_its_key_in_a_cluster() {
    let Some(mut cluster) = with_slow_disks(2) else { return };
    let client = &mut cluster.client();
    let disks: Vec<_> = cluster.nodes.iter().map(|node| node.dir()).collect();
    for node in &cluster.nodes {
        assert_follows_its_key(client, || node.client(), &disks);
    }
    cluster.assert_alike();
}

#[test]
fn what_a_blocking_pop_gives_back_follows_its_key_on_one_server() {
    if !(Place { slow_disk: true, ..Place::default() }).is_possible() {
        return;
    }
    let disk = Process::new("the disk");
    let environment = slow_disk::environment(disk.dir()).unwrap();
    let args = ["--appendonly", "yes"];
    let mut server = Server::start_in(Kind::Ours, &args, &environment);
    assert_follows_its_key(&mut server.client(), || server.client(), &[disk.dir()]);
    server.crash();
    server.start_again(&args).unwrap();
    assert_eq!(server.client().line("EXPIRETIME list:brief").int(), LATE);
}
