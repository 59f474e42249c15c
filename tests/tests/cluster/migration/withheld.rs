//! From one Holdfast to another: locks and delayed messages stay at the source, and the promotion regards that.
#![allow(clippy::unwrap_used)]

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::samples::catch_up;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use super::cut_over::{cut_over, expect, intercept, run, spawn};

fn source() -> Server {
    Server::start(Kind::Ours, &["--repl-ping-replica-period", "1"])
}

fn follow(replica: &mut Client, source: &mut Client, port: u16) {
    assert!(replica.line(&format!("REPLICAOF 127.0.0.1 {port}")).is_ok());
    wait_until("the link is up", || replica.info("replication", "master_link_status") == "up");
    catch_up(source, replica);
}

fn token(client: &mut Client, key: &str, ttl_ms: u64) -> i64 {
    client.line(&format!("LOCK.ACQUIRE {key} first {ttl_ms}")).elements()[0].int()
}

/// For how long the server refuses locks.
#[track_caller]
fn quarantine_ms(client: &mut Client) -> u64 {
    let reply = client.line("LOCK.ACQUIRE job second 1000");
    assert!(reply.is_error("QUARANTINE"), "{reply:?}");
    reply.text().split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn a_promoted_replica_waits_for_the_last_renewal_also_after_a_restart() {
    let mut source = Cluster::new(2, &[]);
    let mut replica = Server::start(Kind::Ours, &[]);
    let (mut theirs, mut ours) = (source.nodes[1].client(), replica.client());
    follow(&mut ours, &mut theirs, source.nodes[1].addr().port());
    let held = token(&mut theirs, "job", 60_000);
    assert_eq!(theirs.line("LOCK.RENEW job first 600000").int(), held);
    assert!(theirs.line("SET last write").is_ok());
    wait_until("the last write arrives", || ours.line("EXISTS last").int() == 1);
    source.nodes.clear();
    assert!(ours.line("REPLICAOF NO ONE").is_ok() && ours.line("SET k v").is_ok());
    assert!((500_000..=602_000).contains(&quarantine_ms(&mut ours)));
    replica.start_again(&[]).unwrap();
    let mut ours = replica.client();
    assert!(quarantine_ms(&mut ours) > 500_000);
    assert!(ours.line("CONFIG SET lock-quarantine no").is_ok());
    assert!(token(&mut ours, "job", 1000) > held);
}

#[test]
fn a_cut_over_waits_for_the_locks_in_the_snapshot_and_passes_their_tokens() {
    let (source, mut target) = (source(), Cluster::new(2, &[]));
    // This counter is ahead of the clock.
    assert!(source.client().line("CONFIG SET lock-token-floor 4000000000000000").is_ok());
    let held = token(&mut source.client(), "job", 600_000);
    run(&cut_over(source.addr(), target.nodes[1].addr()), 0, "It refuses native locks for");
    let mut client = target.nodes[1].client();
    assert!(quarantine_ms(&mut client) > 500_000);
    crate::backup::end_quarantine(&mut client);
    assert!(token(&mut client, "job", 600_000) > held);
    target.assert_alike();
}

#[test]
fn the_wait_and_the_end_of_a_feed_are_told_before_anything_changes() {
    let (source, mut target) = (source(), Cluster::new(1, &[]));
    let (mut theirs, check) = (source.client(), format!("--check-migration {}", source.addr()));
    assert!(theirs.line("SET k v").is_ok());
    run(&check, 0, "Nothing was found");
    token(&mut theirs, "brief", 600_000);
    assert!(theirs.line("SELECT 3").is_ok());
    token(&mut theirs, "report", 3_600_000);
    assert!(theirs.line("FEED.CREATE changes PREFIX order: MAXLEN 9").is_ok());
    let told =
        ["refuses ALL locks", "'report', in 3", "feed 'changes' ends", "restart it as a member"];
    for text in told {
        run(&check, 0, text);
    }

    let (address, orders) = intercept(target.nodes[0].addr(), "replica-priority");
    let migration = spawn(&cut_over(source.addr(), address), &[]);
    let order = orders.recv_timeout(TIME_LIMIT).unwrap();
    drop(orders);
    assert!(told.iter().all(|text| migration.log().contains(text)), "{}", migration.log());
    assert_eq!(target.client().info("replication", "role"), "master");
    order.send(()).unwrap();
    expect(migration, 0, "It refuses native locks for");
}

#[test]
fn the_wait_ends_with_the_last_lock() {
    let (source, mut target) = (source(), Cluster::new(1, &[]));
    let (mut theirs, mut ours) = (source.client(), target.client());
    follow(&mut ours, &mut theirs, source.addr().port());
    let held = token(&mut theirs, "job", 3000);
    catch_up(&mut theirs, &mut ours);
    assert!(ours.line("REPLICAOF NO ONE").is_ok());
    wait_until("locks are granted", || !ours.line("LOCK.ACQUIRE job first 9000").is_any_error());
    assert!(theirs.line(&format!("LOCK.CHECK job {held}")).is_error("FENCED"));
    assert!(token(&mut ours, "job", 9000) > held);
}

#[test]
fn a_cut_over_is_refused_until_the_delayed_messages_have_arrived() {
    let (source, mut target) = (source(), Cluster::new(1, &[]));
    let (mut theirs, mut ours) = (source.client(), target.client());
    let id = theirs.line("XADD jobs DELAY 600000 * n 1").text();
    let line = cut_over(source.addr(), target.nodes[0].addr());
    run(&line, 1, "the master has delayed messages");
    assert_eq!(theirs.line(&format!("XDEL jobs {id}")).int(), 1);
    assert!(ours.line("CONFIG SET source-messages-due 0").is_ok());

    assert!(!theirs.line("XADD jobs DELAY 1000 * n 2").is_any_error());
    catch_up(&mut theirs, &mut ours);
    wait_until("it is promoted", || ours.line("REPLICAOF NO ONE").is_ok());
    assert_eq!(ours.line("XLEN jobs").int(), 1);
}

#[test]
fn only_an_operator_gives_up_the_delayed_messages_of_a_dead_source() {
    let (mut source, mut replica) = (source(), Server::start(Kind::Ours, &[]));
    let (mut theirs, mut ours) = (source.client(), replica.client());
    follow(&mut ours, &mut theirs, source.addr().port());
    assert_eq!(ours.info("replication", "slave_priority"), "100");
    assert!(!theirs.line("XADD jobs DELAY 600000 * n 1").is_any_error());
    catch_up(&mut theirs, &mut ours);
    source.kill();
    assert_eq!(ours.info("replication", "slave_priority"), "0");
    replica.start_again(&["--replicaof", "127.0.0.1", &source.addr().port().to_string()]).unwrap();
    let mut ours = replica.client();
    assert!(ours.line("REPLICAOF NO ONE").is_error("ERR the master has delayed messages"));
    assert!(ours.line("CONFIG SET source-messages-due 0").is_ok());
    assert!(ours.line("REPLICAOF NO ONE").is_ok());
    assert!(token(&mut ours, "job", 1000) > 0);
}
