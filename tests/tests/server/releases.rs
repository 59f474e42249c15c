//! Older and newer releases of Redis and Valkey: as sources, as replicas, and their files.
#![allow(clippy::unwrap_used)]

mod commands;
mod differential;
mod replicas;
mod sentinels;
mod sources;

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_tests::client::Client;
use holdfast_tests::samples::{catch_up, renew_while_the_link_is_down};
use holdfast_tests::server::{Kind, Server, is_available, other_releases};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

/// Each release runs those that it knows.
const WRITES: &[&str] = &[
    "SET string 1",
    "SET string 2 IFEQ 1 GET",
    "MSETEX 2 a 1 b 2 EX 1000",
    "INCREX count BYINT 2 EX 1000",
    "EVAL return(redis.call('incr',KEYS[1])) 1 count",
    "RPUSH list a b 3",
    "SADD set a b 3",
    "SPOP set",
    "ZADD zset 1.5 a 2 b",
    "HSET hash plain 1",
    "HSETEX hash EX 1000 FIELDS 3 f 1 g 2 h 3",
    "HINCRBYFLOAT hash f 1.5",
    "HGETEX hash PERSIST FIELDS 1 g",
    "HGETDEL hash FIELDS 1 h",
    "XADD stream 1-1 f v",
    "XADD stream 2-1 f v",
    "XADD stream 3-1 f v",
    "XCFGSET stream IDMP-DURATION 2000",
    "XADD stream IDMP 7 8 MAXLEN ~ 100 * f v",
    "XADD stream MAXLEN 100 IDMPAUTO producer * f v",
    "XADD limited MAXLEN ~ 100 LIMIT 1000 1-1 f v",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group one STREAMS stream >",
    "XNACK stream group FAIL IDS 1 2-1",
    "XACKDEL stream group IDS 1 3-1",
];
const READS: &[&str] = &[
    "MGET string a b count",
    "PEXPIRETIME a",
    "LRANGE list 0 -1",
    "SMISMEMBER set a b 3",
    "ZRANGE zset 0 -1 WITHSCORES",
    "HMGET hash plain f g h",
    "HPEXPIRETIME hash FIELDS 2 f g",
    "XRANGE stream - +",
    "XRANGE limited - +",
    "XPENDING stream group",
    "DBSIZE",
];

fn write(client: &mut Client) {
    client.line("FLUSHALL");
    WRITES.iter().for_each(|line| drop(client.line(line)));
}

#[track_caller]
fn assert_alike(theirs: &mut Client, ours: &mut Client, reads: &[&str]) {
    for line in reads {
        let expected = theirs.line(line);
        if !expected.is_any_error() {
            assert_eq!(ours.line(line), expected, "{line}");
        }
    }
}

/// The programs of all releases, Debian's too.
fn all_releases() -> Vec<PathBuf> {
    let oracle = is_available(Kind::Oracle).then(|| Kind::Oracle.binary()).flatten();
    let all = oracle.into_iter().chain(other_releases());
    all.collect()
}

/// Starts a release that sends snapshots at once.
fn start(program: &Path) -> Server {
    eprintln!("{}", program.display());
    Server::start_release(program, &["--save", "", "--repl-diskless-sync-delay", "0"])
}

/// The major and minor version of Redis that a server says it is.
fn version(client: &mut Client) -> (u32, u32) {
    let text = client.info("server", "redis_version");
    let mut numbers = text.split('.').map(|number| number.parse().unwrap());
    (numbers.next().unwrap(), numbers.next().unwrap())
}

/// Makes a server a replica of another, and waits until it has caught up.
fn attach(replica: &mut Client, source: &Server) {
    assert!(replica.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port())).is_ok());
    catch_up(&mut source.client(), replica);
}

/// Runs a check with each release and a server of ours.
fn each(args: &[&str], check: impl Fn(&Server, &mut Server)) {
    let args = [&["--save", "", "--repl-diskless-sync-delay", "0"], args].concat();
    for program in other_releases().iter() {
        eprintln!("{}", program.display());
        check(&Server::start_release(program, &args), &mut Server::start(Kind::Ours, &[]));
    }
}

#[test]
fn their_snapshots_and_changes_arrive() {
    each(&[], |source, replica| {
        let (mut theirs, mut ours) = (source.client(), replica.client());
        write(&mut theirs);
        ours.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port()));
        catch_up(&mut theirs, &mut ours);
        assert_alike(&mut theirs, &mut ours, READS);
        write(&mut theirs);
        renew_while_the_link_is_down(&mut theirs, &mut ours);
        assert_alike(&mut theirs, &mut ours, READS);
        assert!(ours.line("REPLICAOF NO ONE").is_ok());
        let again = ["XADD stream IDMP 7 8 * f v", "XADD stream IDMPAUTO producer * f v"];
        assert_alike(&mut theirs, &mut ours, &again);
    });
}

#[test]
fn they_can_be_replicas_of_ours_from_version_7_on() {
    each(&[], |replica, source| {
        let (mut theirs, mut ours) = (replica.client(), source.client());
        if theirs.info("server", "redis_version").starts_with(['5', '6']) {
            return;
        }
        write(&mut ours);
        theirs.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port()));
        // Not all have a form for these: see `replicas`.
        let is_told = |line: &&str| !line.starts_with("HPEXP") && !line.starts_with("XPEND");
        let reads: Vec<&str> = READS.iter().copied().filter(is_told).collect();
        for _ in 0..2 {
            catch_up(&mut ours, &mut theirs);
            assert_alike(&mut theirs, &mut ours, &reads);
            write(&mut ours);
        }
        assert_eq!(theirs.info("stats", "unexpected_error_replies"), "0");
    });
}

#[test]
fn their_payloads_are_restored() {
    each(&[], |source, target| {
        let (mut theirs, mut ours) = (source.client(), target.client());
        write(&mut theirs);
        theirs.line("PERSIST a");
        for key in theirs.line("KEYS *").texts() {
            let Reply::Bulk(payload) = theirs.cmd(&["DUMP", &key]) else { panic!("no {key}") };
            let restored = ours.cmd(&[b"RESTORE".as_slice(), key.as_bytes(), b"0", &payload]);
            assert!(restored.is_ok(), "{key}: {}", restored.text());
        }
        assert_alike(&mut theirs, &mut ours, READS);
    });
}

/// Copies the files and directories whose names begin with `appendonly`.
fn copy_append_only(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let name = entry.file_name();
        if !name.to_string_lossy().starts_with("appendonly") {
            continue;
        }
        match entry.path().is_dir() {
            true => copy_append_only(&entry.path(), &to.join(name)),
            false => drop(fs::copy(entry.path(), to.join(name)).unwrap()),
        }
    }
}

#[test]
fn their_append_only_files_load() {
    for preamble in ["yes", "no"] {
        each(&["--aof-use-rdb-preamble", preamble, "--appendfsync", "always"], |source, target| {
            let mut theirs = source.client();
            write(&mut theirs);
            assert!(theirs.line("CONFIG SET appendonly yes").is_ok());
            wait_until("the file is written", || {
                theirs.info("persistence", "aof_rewrite_in_progress") == "0"
            });
            theirs.line("XADD stream IDMP 7 9 * f v");
            theirs.line("XADD stream IDMP 7 9 * f v");
            theirs.line("XADD limited MINID ~ 1 LIMIT 1000 2-1 f v");
            theirs.line("INCR count");
            target.crash();
            copy_append_only(source.dir(), target.dir());
            target.start_again(&["--appendonly", "yes"]).unwrap();
            assert_alike(&mut theirs, &mut target.client(), READS);
            let again = ["XADD stream IDMP 7 8 * f v", "XADD stream IDMPAUTO producer * f v"];
            assert_alike(&mut theirs, &mut target.client(), &again);
        });
    }
}

#[test]
fn a_dump_keeps_the_deadlines_of_fields_for_redis_8() {
    const YEAR_2100_S: i64 = 4_102_444_800;
    let mut ours = Server::start(Kind::Ours, &[]);
    let mut client = ours.client();
    for (key, fields) in [("small", 3), ("medium", 600), ("large", 20_000)] {
        let mut command = vec!["HSET".to_owned(), key.to_owned()];
        command.extend((0..fields).flat_map(|field| [format!("f{field}"), "value".to_owned()]));
        assert_eq!(client.cmd(&command).int(), fields);
        client.line(&format!("HEXPIREAT {key} {YEAR_2100_S} FIELDS 1 f1"));
        client.line(&format!("HEXPIREAT {key} {} FIELDS 1 f2", YEAR_2100_S + 7));
    }
    assert!(client.line("SAVE").is_ok());
    let assert_deadlines = |server: &Server| {
        for key in ["small", "medium", "large"] {
            let reply = server.client().line(&format!("HEXPIRETIME {key} FIELDS 3 f0 f1 f2"));
            let deadlines: Vec<i64> = reply.elements().iter().map(Reply::int).collect();
            assert_eq!(deadlines, [-1, YEAR_2100_S, YEAR_2100_S + 7], "{key}");
        }
    };
    let encoding = client.line("OBJECT ENCODING small").text();
    ours.start_again(&[]).unwrap();
    assert_deadlines(&ours);
    assert_eq!(ours.client().line("OBJECT ENCODING small").text(), encoding);
    for program in other_releases() {
        let mut theirs = Server::start_release(&program, &[]);
        if theirs.client().info("server", "redis_version").starts_with("8.") {
            fs::copy(ours.dir().join("dump.rdb"), theirs.dir().join("dump.rdb")).unwrap();
            theirs.start_again(&[]).unwrap();
            assert_deadlines(&theirs);
        }
    }
}
