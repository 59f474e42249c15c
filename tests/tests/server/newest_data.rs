//! A start loads the newest data of its directory or refuses, and never destroys what it has not loaded.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use holdfast_tests::client::encode;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port, is_available};
use holdfast_tests::wait::wait_until;

const JOURNAL: &[&str] = &["--appendonly", "yes"];
const RULES: &[&str] = &["--save", "3600 1"];
const BOTH: &[&str] = &["--appendonly", "yes", "--save", "3600 1"];
const UNDECIDED: &str = "cannot tell which is newer";

fn shell(server: &Server, line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).current_dir(server.dir()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn run(server: &Server, lines: &[&str]) {
    let mut client = server.client();
    for line in lines {
        assert!(!client.line(line).is_any_error(), "{line}");
    }
    wait_until("no snapshot is being written", || {
        let jobs = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        jobs.iter().all(|job| client.info("persistence", job) == "0")
    });
}

/// Kills the server if it runs, and returns what the next start has for the key `n`.
#[track_caller]
fn n_after_start(server: &mut Server, args: &[&str]) -> String {
    server.start_again(args).unwrap();
    server.client().line("GET n").text()
}

/// Returns the log of a start that is refused, which must have changed no data file.
#[track_caller]
fn refused(server: &mut Server, args: &[&str]) -> String {
    let list = "find . -type f ! -name log ! -name '*lock' -exec cksum {} + | sort";
    server.crash();
    let before = shell(server, list);
    let log = server.start_again(args).unwrap_err();
    assert_eq!(shell(server, list), before);
    log
}

/// A stopped server whose directory is empty.
fn stopped() -> Server {
    let mut server = Server::start(Kind::Ours, &[]);
    server.crash();
    server
}

/// Writes the directory of an append-only file of Redis.
fn write_aof(server: &Server, name: &str, commands: &[&[&str]]) {
    let dir = server.dir().join(name);
    fs::create_dir_all(&dir).unwrap();
    let manifest = "file appendonly.aof.1.incr.aof seq 1 type i\n";
    fs::write(dir.join("appendonly.aof.manifest"), manifest).unwrap();
    let commands: Vec<_> = commands.iter().map(|command| encode(command)).collect();
    fs::write(dir.join("appendonly.aof.1.incr.aof"), commands.concat()).unwrap();
}

#[test]
fn no_order_of_modes_loses_a_write() {
    let mut server = stopped();
    let modes = [JOURNAL, RULES, JOURNAL, BOTH, RULES, RULES, BOTH, JOURNAL, RULES, JOURNAL];
    for (before, mode) in (0..).zip(modes) {
        server.start_again(mode).unwrap();
        assert_eq!(server.client().line("INCR n").int(), before + 1, "{mode:?}");
        assert_eq!(server.stop(), Some(0));
    }
}

#[test]
fn a_journal_that_is_newer_than_the_dump_wins_in_every_mode() {
    let mut server = Server::start(Kind::Ours, JOURNAL);
    run(&server, &["SET n 1", "SAVE", "SET n 2"]);
    assert_eq!(n_after_start(&mut server, &[]), "2");
    assert_eq!(n_after_start(&mut server, RULES), "2");
    run(&server, &["CONFIG SET appendonly yes", "INCR n"]);
    assert_eq!(n_after_start(&mut server, JOURNAL), "3");
    run(&server, &["CONFIG SET appendonly no", "INCR n", "SAVE"]);
    assert_eq!(n_after_start(&mut server, JOURNAL), "4");
    run(&server, &["CONFIG SET appendonly no", "SAVE", "INCR n", "BGREWRITEAOF"]);
    assert_eq!(n_after_start(&mut server, RULES), "5");
}

#[test]
fn a_backup_under_another_name_leaves_the_choice_as_it_was() {
    let args = [BOTH, &["--enable-protected-configs", "yes"]].concat();
    let mut server = Server::start(Kind::Ours, &args);
    let backup = ["CONFIG SET dbfilename backup.rdb", "SAVE", "CONFIG SET dbfilename dump.rdb"];
    run(&server, &["SET n 1", "SAVE", "SET n 2"]);
    run(&server, &backup);
    assert_eq!(n_after_start(&mut server, &args), "2");
}

#[test]
fn a_backup_that_was_copied_in_is_neither_ignored_nor_overwritten() {
    let mut server = Server::start(Kind::Ours, BOTH);
    run(&server, &["SET n 1", "SAVE"]);
    shell(&server, "cp dump.rdb backup");
    run(&server, &["SET n 2"]);
    assert_eq!(server.stop(), Some(0));
    shell(&server, "cp backup dump.rdb");
    for mode in [BOTH, JOURNAL, RULES] {
        let log = refused(&mut server, mode);
        assert!(
            [UNDECIDED, "appendonlydir", "dump.rdb"].iter().all(|word| log.contains(word)),
            "{log}"
        );
    }
    shell(&server, "mv appendonlydir old");
    assert_eq!(n_after_start(&mut server, BOTH), "1");

    run(&server, &["SET n 3", "SAVE"]);
    shell(&server, "cp dump.rdb backup");
    run(&server, &["SET n 4", "SAVE", "SET n 5", "SAVE"]);
    shell(&server, "cp backup dump.rdb");
    assert_eq!(server.stop(), Some(0));
    shell(&server, "cmp backup dump.rdb.set-aside");
}

#[test]
fn the_latest_backup_is_noticed_too_but_a_copy_of_the_whole_directory_starts() {
    let mut server = Server::start(Kind::Ours, JOURNAL);
    run(&server, &["SET n 1", "SAVE", "SET n 2"]);
    server.crash();
    shell(&server, "mkdir old; mv dump.rdb appendonlydir old; cp -r old/* .");
    assert_eq!(n_after_start(&mut server, JOURNAL), "2");
    shell(&server, "cp old/dump.rdb .");
    assert!(refused(&mut server, JOURNAL).contains(UNDECIDED));
}

#[test]
fn a_cache_does_not_replace_a_journal_that_has_gone_on_since_it_was_loaded() {
    let mut server = Server::start(Kind::Ours, JOURNAL);
    run(&server, &["SET n 1"]);
    server.crash();
    let cache = Server::start(Kind::Ours, &["--dir", server.dir().to_str().unwrap()]);
    server.start_again(JOURNAL).unwrap();
    run(&server, &["SET n later"]);
    server.crash();
    run(&cache, &["BGREWRITEAOF"]);
    shell(&server, "grep -q later appendonlydir.set-aside/*.log");
}

#[test]
fn a_dump_is_loaded_if_the_journal_has_never_had_a_change() {
    let mut server = Server::start(Kind::Ours, &[]);
    run(&server, &["SET n 1", "SAVE"]);
    shell(&server, "mv dump.rdb backup");
    server.start_again(JOURNAL).unwrap();
    server.crash();
    shell(&server, "mv backup dump.rdb");
    assert_eq!(n_after_start(&mut server, JOURNAL), "1");
}

#[test]
fn a_journal_without_a_list_of_dumps_opens_and_the_dump_is_kept() {
    let mut server = Server::start(Kind::Ours, BOTH);
    run(&server, &["SET n 1", "SAVE", "SET n 2"]);
    server.crash();
    shell(&server, "rm appendonlydir/*.dumps; cp dump.rdb before");
    assert!(refused(&mut server, RULES).contains(UNDECIDED));
    assert_eq!(n_after_start(&mut server, BOTH), "2");
    assert_eq!(n_after_start(&mut server, RULES), "2");
    assert_eq!(server.stop(), Some(0));
    shell(&server, "cmp before dump.rdb.set-aside");
}

#[test]
fn a_refused_import_leaves_the_files_to_redis_and_never_replaces_a_later_journal() {
    let mut server = stopped();
    write_aof(&server, "appendonlydir", &[&["SET", "n", "1"], &["ARSET", "array", "0", "x"]]);
    assert!(refused(&mut server, JOURNAL).contains("ARSET"));
    shell(&server, "mv appendonlydir away");
    server.start_again(JOURNAL).unwrap();
    run(&server, &["SET n 2"]);
    write_aof(&server, "appendonlydir.importing", &[&["SET", "n", "1"]]);
    assert_eq!(n_after_start(&mut server, JOURNAL), "2");
}

#[test]
fn an_old_append_only_file_loses_against_a_later_dump() {
    let mut server = Server::start(Kind::Ours, &[]);
    run(&server, &["SET n 2", "SAVE"]);
    write_aof(&server, "appendonlydir", &[&["SET", "n", "1"]]);
    assert!(refused(&mut server, RULES).contains(UNDECIDED));
    shell(&server, "touch -d '1 hour ago' appendonlydir/*");
    for mode in [RULES, JOURNAL, JOURNAL] {
        assert_eq!(n_after_start(&mut server, mode), "2");
    }
    shell(&server, "grep -q SET appendonlydir.redis/appendonly.aof.1.incr.aof");
}

#[test]
fn a_dump_is_newer_than_an_append_only_file_that_was_copied_in_a_moment_ago() {
    for _ in 0..3 {
        let mut server = stopped();
        write_aof(&server, "appendonlydir", &[&["SET", "n", "1"]]);
        server.start_again(RULES).unwrap();
        run(&server, &["INCR n", "SAVE"]);
        assert_eq!(n_after_start(&mut server, RULES), "2");
    }
}

#[test]
fn files_with_the_same_data_are_no_conflict() {
    if !is_available(Kind::Oracle) {
        return;
    }
    let redis = Server::start(Kind::Oracle, JOURNAL);
    let many: Vec<_> = (0..1000).map(|number| format!("{number} m{number}")).collect();
    let many = many.join(" ");
    let [set, hash, sorted] = ["SADD s", "HSET h", "ZADD z"].map(|start| format!("{start} {many}"));
    run(&redis, &["SET n 1 EX 1000", "RPUSH l a b", "XADD x * f v", &set, &hash, &sorted, "SAVE"]);
    let mut server = stopped();
    shell(&server, &format!("cd {}; cp -r dump.rdb appendonlydir $OLDPWD", redis.dir().display()));
    assert_eq!(n_after_start(&mut server, RULES), "1");
    assert_eq!(n_after_start(&mut server, JOURNAL), "1");
    run(&server, &["SREM s m7", "LOCK.ACQUIRE lock owner 600000", "SAVE"]);
    shell(&server, "rm appendonlydir/*.dumps; touch -d '1 hour' appendonlydir/*");
    assert_eq!(n_after_start(&mut server, RULES), "1");
}

#[test]
fn the_files_of_a_running_redis_stay_as_they_are() {
    if !is_available(Kind::Oracle) {
        return;
    }
    let list = "cksum dump.rdb appendonlydir/*";
    let mut redis = Server::start(Kind::Oracle, JOURNAL);
    run(&redis, &["SET n 1", "SAVE", "SET n 2"]);
    let before = shell(&redis, list);
    let dir = redis.dir().to_str().unwrap().to_owned();
    let mut ours = stopped();
    for mode in [JOURNAL, RULES] {
        let log = ours.start_again(&[mode, &["--dir", &dir]].concat()).unwrap_err();
        assert!(log.contains("probably Redis, is writing") && log.contains("--dir"), "{log}");
    }
    ours.start_again(&["--dir", &dir]).unwrap();
    assert!(ours.client().line("CONFIG SET appendonly yes").text().contains("Redis is running"));
    run(&ours, &["BGREWRITEAOF"]);
    assert_eq!(shell(&redis, list), before);
    assert_eq!(n_after_start(&mut redis, JOURNAL), "2");

    redis.crash();
    assert_eq!(n_after_start(&mut ours, &["--appendonly", "yes", "--dir", &dir]), "2");
}

#[test]
fn slow_commands_cause_a_rewrite_by_their_time_also_after_a_restart() {
    const FILL: &str = "for i = 1, 5000 do redis.call('zadd', KEYS[1], i, KEYS[1] .. i) end";
    const IN_SCRIPT: &str = "EVAL redis.call('zunionstore','u',2,'a','b') 0";
    let mut server = Server::start(Kind::Ours, JOURNAL);
    let mut client = server.client();
    for key in ["a", "b"] {
        assert!(client.cmd(&["EVAL", FILL, "1", key]).is_nil());
    }
    // A replay repeats no reads, not even those of a transaction.
    wait_until("transactions have taken 3 s", || {
        let reads = ["EVAL redis.call('zunion',2,'a','b') 0"; 20];
        for line in [&["MULTI"][..], &reads, &["EXEC", "INCR n"]].concat() {
            assert!(!client.line(line).is_any_error(), "{line}");
        }
        let stats = client.info("commandstats", "cmdstat_exec");
        let took_us = stats.split(',').find_map(|field| field.strip_prefix("usec="));
        took_us.unwrap().parse::<u64>().unwrap() > 3_000_000
    });
    assert_eq!(client.info("persistence", "aof_rewrites"), "0");
    wait_until("the journal is rewritten", || {
        for line in ["MULTI", "ZUNIONSTORE u 2 a b", "EXEC", IN_SCRIPT].repeat(10) {
            assert!(!client.line(line).is_any_error(), "{line}");
        }
        client.info("persistence", "aof_rewrites") != "0"
    });

    // No run of the server is long enough by itself.
    wait_until("the journal is rewritten again", || {
        server.start_again(JOURNAL).unwrap();
        let (mut client, began) = (server.client(), Instant::now());
        while began.elapsed() < Duration::from_secs(1) {
            assert_eq!(client.line("ZUNIONSTORE u 2 a b").int(), 10_000);
        }
        server.log().contains("whose commands took")
    });
}

#[test]
fn an_import_stays_on_the_volume_that_a_link_leads_to() {
    let mut server = stopped();
    write_aof(&server, "volume", &[&["SET", "n", "1"]]);
    shell(&server, "ln -s volume appendonlydir");
    assert_eq!(n_after_start(&mut server, JOURNAL), "1");
    shell(&server, "test -L appendonlydir; ls volume/*.log appendonlydir.redis/*.incr.aof");
    assert_eq!(n_after_start(&mut server, JOURNAL), "1");
}

#[test]
fn a_copy_from_the_middle_of_a_rewrite_loses_no_file() {
    let mut server = Server::start(Kind::Ours, JOURNAL);
    run(&server, &["SET n 1"]);
    shell(&server, "cp -a appendonlydir before");
    run(&server, &["BGREWRITEAOF"]);
    run(&server, &["SET n 2"]);
    server.crash();
    shell(
        &server,
        "mv appendonlydir after; cp -a before appendonlydir; cp after/*.manifest appendonlydir",
    );
    assert!(refused(&mut server, JOURNAL).contains("Copy the directory again"));
    shell(&server, "cp after/* appendonlydir; cp before/*.manifest appendonlydir");
    assert_eq!(n_after_start(&mut server, JOURNAL), "1");
    shell(&server, "cmp after/*.log appendonlydir/*.set-aside");
}

#[test]
fn the_journal_of_a_node_that_became_a_member_does_not_come_back() {
    let mut server = Server::start(Kind::Ours, JOURNAL);
    run(&server, &["SET n 1"]);
    let raft = ["--raft", "yes"];
    server.start_again(&raft).unwrap();
    run(&server, &["RAFT.CLUSTER INIT"]);
    wait_until("it has the key", || server.client().line("GET n").text() == "1");
    server.crash();
    shell(&server, "rm -r raft");
    server.start_again(&raft).unwrap();
    run(&server, &["RAFT.CLUSTER INIT"]);
    wait_until("it serves without the key", || server.client().line("GET n").is_nil());
}

#[test]
fn flushed_keys_stay_away_after_a_kill() {
    for flush in [
        &["FLUSHALL"][..],
        &["MULTI", "FLUSHALL ASYNC", "EXEC"],
        &["EVAL redis.call('flushall') 0"],
    ] {
        let mut server = Server::start(Kind::Ours, RULES);
        run(&server, &[&["SET n 1", "SAVE"], flush].concat());
        server.start_again(RULES).unwrap();
        assert_eq!(server.client().line("DBSIZE").int(), 0, "{flush:?}");
    }
}

#[test]
fn a_journal_begins_after_a_running_save() {
    let disk = Process::new("the disk");
    let environment = holdfast_tests::slow_disk::environment(disk.dir()).unwrap();
    let mut server = Server::start_in(Kind::Ours, &[], &environment);
    let mut client = server.client();
    holdfast_tests::slow_disk::stall_files(disk.dir(), "dump.rdb");
    for line in ["SET n 1", "BGSAVE", "CONFIG SET appendonly yes", "INCR n"] {
        assert!(!client.line(line).is_any_error(), "{line}");
    }
    assert_eq!(client.info("persistence", "aof_rewrite_scheduled"), "1");
    holdfast_tests::slow_disk::set_delay(disk.dir(), 0);
    run(&server, &[]);
    run(&server, &["INCR n"]);
    assert_eq!(n_after_start(&mut server, JOURNAL), "3");
}

/// The page cache may hold what a failed write has left, and the disk lacks.
#[test]
fn a_start_drops_the_cached_pages_of_a_log_before_it_reads_them() {
    for (args, first) in [(JOURNAL, "PING"), (&["--raft", "yes"], "RAFT.CLUSTER INIT")] {
        let mut server = Server::start(Kind::Ours, args);
        run(&server, &[first]);
        wait_until("it takes writes", || server.client().line("SET n 1").is_ok());
        server.crash();
        if Command::new("strace").arg("true").output().is_err() {
            return holdfast_tests::skip::missing_tool("strace is missing");
        }
        let mut traced = Process::new("a traced server");
        let mut command = Command::new("strace");
        // With -D the server is the child, so it ends with the test.
        command.args(["-D", "-f", "-y", "-e", "trace=fdatasync,fadvise64,read", "-o", "trace"]);
        command.arg(Kind::Ours.binary().unwrap()).args(args).args([
            "--dir",
            ".",
            "--bind",
            "127.0.0.1",
        ]);
        for port in ["--port", "--raft-port"] {
            command.args([port, &free_port().to_string()]);
        }
        traced.spawn(command.current_dir(server.dir()));
        traced.wait_logged("Ready to accept");
        let calls =
            shell(&server, r"grep '\.log>' trace | grep -oE '(fdatasync|fadvise64|read)\(' | uniq");
        assert!(calls.contains("fdatasync(\nfadvise64(\nread("), "{calls}");
    }
}
