//! Migrations that cannot succeed as asked: what the operator is told, and how both sides are left.
#![allow(clippy::unwrap_used)]

use std::net::TcpListener;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server, free_port, is_available};
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use super::cut_over::{REDIS, cut_over, expect, intercept, redis, run, spawn};

fn redis_with(args: &[&str]) -> Option<Server> {
    is_available(Kind::Oracle).then(|| Server::start(Kind::Oracle, &[REDIS, args].concat()))
}

fn fill(client: &mut Client, megabytes: usize) {
    let script = "for i = 1, ARGV[1] * 64 do redis.call('SET', i, string.rep('x', 16000)) end";
    assert!(!client.cmd(&["EVAL", script, "0", &megabytes.to_string()]).is_any_error());
}

#[test]
fn one_of_several_shards_needs_its_flag() {
    let buses = [free_port().to_string(), free_port().to_string()];
    let shard = |bus: &str| redis_with(&["--cluster-enabled", "yes", "--cluster-port", bus]);
    let (Some(first), Some(second)) = (shard(&buses[0]), shard(&buses[1])) else { return };
    let target = Server::start(Kind::Ours, &[]);
    assert!(first.client().line("CLUSTER ADDSLOTS 0").is_ok());
    let copy = format!("--migrate {} {}", first.addr(), target.addr());
    run(&copy, 0, "has caught up");

    assert!(second.client().line("CLUSTER ADDSLOTS 1").is_ok());
    first.client().line(&format!("CLUSTER MEET 127.0.0.1 {} {}", second.addr().port(), buses[1]));
    wait_until("the shards have met", || {
        first.client().line("CLUSTER INFO").text().contains("cluster_size:2")
    });
    run(&copy, 1, "add --one-shard");
    run(&format!("{copy} --cut-over"), 1, "add --one-shard");
    run(&format!("{copy} --cut-over --one-shard"), 0, "accepts writes");
}

#[test]
fn data_beyond_maxmemory_is_not_promoted_in_either_direction() {
    if !is_available(Kind::Oracle) {
        return;
    }
    for (option, from, to, policy) in [
        ("--migrate", Kind::Oracle, Kind::Ours, "noeviction"),
        ("--migrate-back", Kind::Ours, Kind::Oracle, "allkeys-lru"),
    ] {
        let source = Server::start(from, REDIS);
        let target = Server::start(to, &["--maxmemory", "6mb", "--maxmemory-policy", policy]);
        let (mut old, mut new) = (source.client(), target.client());
        fill(&mut old, 16);
        let line = format!("{option} {} {} --cut-over", source.addr(), target.addr());
        run(&line, 1, "is 6.0 MiB. Nothing has changed");
        assert_eq!(new.info("replication", "role"), "master");
        assert!(new.line("CONFIG SET maxmemory 14mb").is_ok());
        run(&line, 1, "its maxmemory is 14.0 MiB");
        assert!(old.line("SET k v").is_ok() && new.info("replication", "role") == "slave");
        assert!(new.line("CONFIG SET maxmemory 64mb").is_ok());
        run(&line, 0, "accepts writes");
        assert_eq!(new.line("DBSIZE").int(), old.line("DBSIZE").int());
    }
}

#[test]
fn a_full_cache_is_promoted_with_a_warning_if_the_target_may_evict_its_keys() {
    let cache = ["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru"];
    let Some(old) = redis_with(&[&cache[..], &["--list-compress-depth", "1"]].concat()) else {
        return;
    };
    let mut cluster = Cluster::new(1, &cache);
    // Only Redis compresses these lists, so they are sure to take more memory at the target.
    let script = "for i = 1, 5000 do redis.call('RPUSH', i % 50, string.rep('x', 4000)) end";
    assert!(!old.client().cmd(&["EVAL", script, "0"]).is_any_error());
    assert!(cluster.client().line("CONFIG SET evictable-keys cache:*").is_ok());
    run(&cut_over(old.addr(), cluster.nodes[0].addr()), 1, "It stays a replica");
    assert!(cluster.client().cmd(&["CONFIG", "SET", "evictable-keys", ""]).is_ok());
    run(
        &cut_over(old.addr(), cluster.nodes[0].addr()),
        0,
        "16.0 MiB. As a master it will evict about",
    );
    assert!(cluster.client().line("SET k v").is_ok());
    wait_until("it has evicted keys", || cluster.client().line("DBSIZE").int() < 50);
}

#[test]
fn data_that_outgrows_one_member_just_before_the_pause_is_not_promoted() {
    let Some(old) = redis() else { return };
    let mut cluster = Cluster::new(3, &[]);
    let leader = cluster.leader();
    assert!(cluster.nodes[(leader + 1) % 3].client().line("CONFIG SET maxmemory 16mb").is_ok());
    wait_until("the leader knows the limit", || {
        cluster.client().info("memory", "maxmemory_enforced") != "0"
    });
    let (source, pauses) = intercept(old.addr(), "WRITE");
    let migration = spawn(&cut_over(source, cluster.nodes[(leader + 2) % 3].addr()), &[]);
    let pause = pauses.recv_timeout(TIME_LIMIT).unwrap();
    drop(pauses);
    fill(&mut old.client(), 17);
    pause.send(()).unwrap();
    expect(migration, 1, "its maxmemory is 16.0 MiB");
    assert!(old.client().line("SET k v").is_ok());
    assert_eq!(cluster.client().info("replication", "role"), "slave");
}

#[test]
fn a_redis_that_would_evict_as_a_replica_gets_no_copy() {
    let evicts = "--maxmemory 6mb --maxmemory-policy allkeys-lru --replica-ignore-maxmemory no";
    let Some(old) = redis_with(&Vec::from_iter(evicts.split(' '))) else { return };
    let source = Server::start(Kind::Ours, &[]);
    let line = format!("--migrate-back {} {}", source.addr(), old.addr());
    let step = "CONFIG SET replica-ignore-maxmemory yes";
    run(&line, 1, step);
    assert!(old.client().line(step).is_ok());
    run(&line, 0, "has caught up");
}

#[test]
fn the_leader_holds_the_data_only_once() {
    let Some(old) = redis() else { return };
    // The limit also bounds the cache of the log.
    let cluster = Cluster::new(1, &["--maxmemory", "192mb"]);
    let leader = &cluster.nodes[0];
    fill(&mut old.client(), 128);
    let before = leader.peak_rss_bytes();
    run(&cut_over(old.addr(), leader.addr()), 0, "8192 keys");
    let grown_mib = (leader.peak_rss_bytes() - before) >> 20;
    assert!(grown_mib < 220, "128 MiB of data took {grown_mib} MiB");
}

#[test]
fn settings_that_applications_notice_are_named_as_lines() {
    let Some(old) = redis() else { return };
    let new = Server::start(Kind::Ours, &["--timeout", "300"]);
    let check = format!("--check-migration {}", old.addr());
    run(&check, 0, "Nothing was found");
    let set = "CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Ex timeout 300";
    assert!(old.client().line(set).is_ok());
    let lines = "\n  maxmemory-policy allkeys-lru\n  notify-keyspace-events xE\n";
    run(&check, 0, &format!("{lines}  timeout 300\n"));
    run(&format!("--migrate {} {}", old.addr(), new.addr()), 0, lines);
    assert!(old.client().line("ACL SETUSER default -config").is_ok());
    run(&check, 0, "\n  maxmemory-policy allkeys-lru\n");
}

#[test]
fn a_source_that_lacks_a_command_is_refused_before_anything_changes() {
    let target = Server::start(Kind::Ours, &[]);
    for (args, told) in [
        ("--rename-command PSYNC a --rename-command CONFIG b", "PSYNC"),
        ("--user default on nopass ~* &* +@all -psync", "PSYNC"),
        ("--rename-command CLIENT c", "CLIENT PAUSE"),
    ] {
        let Some(old) = redis_with(&Vec::from_iter(args.split(' '))) else { return };
        run(&format!("--check-migration {}", old.addr()), 1, &format!("{told} is refused"));
        run(&cut_over(old.addr(), target.addr()), 1, &format!("refuses {told}"));
        assert_eq!(target.client().info("replication", "role"), "master");
    }
}

#[test]
fn a_copy_that_never_began_leaves_the_target_as_it_was() {
    let Some(old) = redis() else { return };
    let cluster = Cluster::new(1, &[]);
    // The command reaches the source at its real port, but the target is sent to this one.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for (option, from, mut client, target) in [
        ("--migrate", Kind::Oracle, cluster.nodes[0].client(), cluster.nodes[0].addr()),
        ("--migrate-back", Kind::Ours, old.client(), old.addr()),
    ] {
        let source = Server::start(from, &["--requirepass", "sesame"]);
        assert_eq!(client.line("INCR n").int(), 1);
        let line = format!("{option} {} {target} --replace", silent.local_addr().unwrap());
        let options = format!("-p {} -a sesame", source.addr().port());
        let migration = spawn(&line, &[("SOURCE_OPTIONS", &options)]);
        wait_until("it is a replica", || client.info("replication", "role") == "slave");
        migration.signal("TERM");
        expect(migration, 1, "is as it was before");
        assert_eq!(client.line("INCR n").int(), 2);
        assert_eq!(client.line("CONFIG GET masterauth").texts()[1], "");
        assert_eq!(client.line("CONFIG GET replica-priority").texts()[1], "100");
    }
}

/// By this id, `--migrate` knows that the target's earlier data is gone.
#[test]
fn a_leader_without_a_link_shows_whose_data_it_has() {
    let Some(mut old) = redis() else { return };
    let mut cluster = Cluster::new(1, &[]);
    run(&format!("--migrate {} {}", old.addr(), cluster.nodes[0].addr()), 0, "has caught up");
    let history = old.client().info("replication", "master_replid");
    old.kill();
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    wait_until("it shows the source's history", || {
        cluster.client().info("replication", "master_replid") == history
    });
}

#[test]
fn a_target_that_an_operator_has_promoted_meanwhile_stays_a_master() {
    let Some(old) = redis() else { return };
    let new = Server::start(Kind::Ours, &[]);
    let mut client = new.client();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let source = silent.local_addr().unwrap();
    assert!(client.line(&format!("REPLICAOF 127.0.0.1 {}", source.port())).is_ok());
    let options = format!("-p {}", old.addr().port());
    let migration =
        spawn(&format!("--migrate {source} {}", new.addr()), &[("SOURCE_OPTIONS", &options)]);
    // The lines of progress begin once the command has sent its own REPLICAOF.
    migration.wait_logged(" s  ");
    assert!(client.line("REPLICAOF NO ONE").is_ok());
    migration.signal("TERM");
    expect(migration, 1, "is left as it is");
    assert_eq!(client.info("replication", "role"), "master");
}
