//! Redis and Valkey as replicas of ours: each gets as much as its release can store.

use holdfast_tests::client::Client;
use holdfast_tests::samples::catch_up;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;

use super::{all_releases, assert_alike, attach, start, version};

/// Runs a check with a client of a new source of ours, and a replica of each release that can be
/// one, ours included.
fn each_replica(check: impl Fn(&Server, &mut Client)) {
    let theirs = all_releases().into_iter().map(|program| start(&program));
    let ours = Server::start(Kind::Ours, &[]);
    for replica in theirs.chain([ours]) {
        let mut client = replica.client();
        if version(&mut client) >= (7, 0) {
            check(&Server::start(Kind::Ours, &[]), &mut client);
            assert_eq!(client.info("stats", "unexpected_error_replies"), "0");
        }
    }
}

fn has(client: &mut Client, command: &str) -> bool {
    !client.cmd(&["COMMAND", "INFO", command]).elements()[0].is_nil()
}

#[track_caller]
fn run(client: &mut Client, lines: &[&str]) {
    for line in lines {
        assert!(!client.line(line).is_any_error(), "{line}");
    }
}

#[test]
fn a_trim_that_regards_groups_leaves_no_mark() {
    each_replica(|source, theirs| {
        let mut ours = source.client();
        attach(theirs, source);
        run(&mut ours, &["XADD s 5 f v", "XADD s 6 f v", "XTRIM s MAXLEN 0 ACKED"]);
        run(&mut ours, &["XSETID s 1", "XADD s 2 f v"]);
        // The first entry stays pending, and those behind it go.
        run(&mut ours, &["XADD t 1 f v", "XADD t 5 f v", "XADD t 6 f v", "XGROUP CREATE t g 0"]);
        run(&mut ours, &["XREADGROUP GROUP g c STREAMS t >", "XACK t g 5 6"]);
        run(&mut ours, &["XTRIM t MAXLEN 0 ACKED"]);
        catch_up(&mut ours, theirs);
        assert_alike(theirs, &mut ours, &["XRANGE s - +", "XRANGE t - +", "XPENDING t g"]);
        run(&mut ours, &["XSETID t 2", "XADD t 3 f v"]);
        catch_up(&mut ours, theirs);
        assert_alike(theirs, &mut ours, &["XRANGE t - +", "XPENDING t g"]);
        assert_eq!(ours.info("stats", "sync_full"), "1");
    });
}

#[test]
fn a_consumer_that_reads_without_acknowledgements_exists() {
    each_replica(|source, theirs| {
        let mut ours = source.client();
        run(&mut ours, &["XADD s 1 f v", "XGROUP CREATE s g 0"]);
        attach(theirs, source);
        run(&mut ours, &["XREADGROUP GROUP g c NOACK STREAMS s >"]);
        catch_up(&mut ours, theirs);
        assert_eq!(theirs.line("XINFO CONSUMERS s g").elements().len(), 1);
    });
}

#[test]
fn commands_of_the_newest_releases_arrive_as_older_ones() {
    each_replica(|source, theirs| {
        let mut ours = source.client();
        attach(theirs, source);
        run(
            &mut ours,
            &["ZADD a -inf w 0.1 x 3 y 4 z", "ZMOVE a b MIN COUNT 2", "BZMOVE a b MAX 0"],
        );
        run(&mut ours, &["ZMOVEMEMBER b a MEMBERS 1 x", "SADDEX s EX 1000 MEMBERS 1 m"]);
        run(&mut ours, &["SET k old", "SELECT 1", "SET k new", "MOVE k 0 REPLACE", "SELECT 0"]);
        run(&mut ours, &["MULTI", "INCREX n NX", "EXEC IFEQ k new"]);
        catch_up(&mut ours, theirs);
        let sorted = ["ZRANGE a 0 -1", "ZRANGE b 0 -1 WITHSCORES", "ZCOUNT a 0.1 0.1"];
        assert_alike(theirs, &mut ours, &sorted);
        assert_alike(theirs, &mut ours, &["SMEMBERS s", "MGET k n"]);
    });
}

#[test]
fn a_change_of_a_set_whose_members_expire_sends_only_those_that_it_concerns() {
    const FAR_MS: i64 = 40_000_000_000_000;
    each_replica(|source, theirs| {
        let mut ours = source.client();
        let add = format!(
            "SADDEX s PXAT {FAR_MS} MEMBERS 2000 {}",
            Vec::from_iter((0..2000).map(|nth| format!("m{nth}"))).join(" ")
        );
        run(&mut ours, &[&add, "SADDEX brief PX 9000 MEMBERS 1 old", "EXPIRE brief 9000"]);
        attach(theirs, source);
        let offset = |ours: &mut Client| {
            ours.info("replication", "master_repl_offset").parse::<u64>().unwrap()
        };
        wait_until("the expiries have followed the snapshot", || offset(&mut ours) > 100_000);
        let before = offset(&mut ours);
        run(&mut ours, &["DEBUG SET-ACTIVE-EXPIRE 0", "SREM s m0", "SPERSIST s MEMBERS 2 m1 none"]);
        run(
            &mut ours,
            &["SEXPIREAT s 1 MEMBERS 1 m2", &format!("SPEXPIREAT s {} MEMBERS 1 m3", FAR_MS + 1)],
        );
        run(&mut ours, &["SPEXPIRE s 1 MEMBERS 2 m4 m5", "SPEXPIRE brief 1 MEMBERS 1 old"]);
        wait_until("they have expired", || ours.line("SISMEMBER brief old").int() == 0);
        // These commands remove the expired members, and bring one of them back without its expiry.
        run(&mut ours, &["SADD s m4", "SADD brief new", "SADDEX s PX 1 MEMBERS 2 m6 fresh"]);
        run(&mut ours, &["DEBUG SET-ACTIVE-EXPIRE 1"]);
        wait_until("the server's sweep has arrived", || {
            catch_up(&mut ours, theirs);
            theirs.line("SCARD s").int() == 1996
        });
        let sent_len = offset(&mut ours) - before;
        assert!(sent_len < 8000, "{sent_len}");
        assert_alike(
            theirs,
            &mut ours,
            &["SMISMEMBER s m0 m1 m2 m3 m4 m5 m6 fresh", "SMEMBERS brief", "TTL brief"],
        );
        if has(theirs, "spexpiretime") {
            assert_alike(theirs, &mut ours, &["SPEXPIRETIME s MEMBERS 4 m1 m3 m4 m7"]);
        }
    });
}

/// Writes what Redis 7.0 has no form for, to keys with this prefix.
fn write_newer(ours: &mut Client, prefix: &str) {
    for line in [
        "HSETEX #hash PXAT 40000000000000 FIELDS 1 f v",
        "SADD #set a b",
        "SPEXPIREAT #set 40000000000000 MEMBERS 1 a",
        "XADD #stream 1-1 f v",
        "XADD #stream 2-1 f v",
        "XGROUP CREATE #stream g 0",
        "XREADGROUP GROUP g c STREAMS #stream >",
        "XNACK #stream g FATAL IDS 1 1-1",
        "XCFGSET #stream IDMP-DURATION 2000",
        "MULTI",
        "XADD #stream IDMP p 1 * f v",
        "XADD #stream IDMPAUTO p * a 1 bb 22 ccc 333",
        "EXEC",
    ] {
        run(ours, &[&line.replace('#', prefix)]);
    }
}

#[test]
fn snapshots_and_changes_carry_what_the_release_can_store() {
    each_replica(|source, theirs| {
        let mut ours = source.client();
        write_newer(&mut ours, "before:");
        attach(theirs, source);
        write_newer(&mut ours, "after:");
        catch_up(&mut ours, theirs);
        let for_both = |lines: &[&str]| -> Vec<String> {
            let of = |prefix| lines.iter().map(move |line| line.replace('#', prefix));
            of("before:").chain(of("after:")).collect()
        };
        let mut reads = for_both(&["XRANGE #stream - +", "SCARD #set"]);
        if has(theirs, "spexpiretime") {
            reads.extend(for_both(&["SPEXPIRETIME #set MEMBERS 2 a b"]));
        }
        if has(theirs, "hpexpiretime") {
            reads.extend(for_both(&["HPEXPIRETIME #hash FIELDS 1 f"]));
        }
        if has(theirs, "xnack") {
            reads.extend(for_both(&["XPENDING #stream g", "XPENDING #stream g - 1-1 1"]));
        }
        // What the snapshot lacks follows it.
        for line in reads {
            wait_until(&line, || theirs.line(&line) == ours.line(&line));
        }
        for line in for_both(&["XCLAIM #stream g c 1000000 1-1 JUSTID"]) {
            assert_eq!(ours.line(&line).texts(), ["1-1"]);
        }
        catch_up(&mut ours, theirs);
        for line in for_both(&["XINFO CONSUMERS #stream g"]) {
            assert_eq!(theirs.line(&line).elements().len(), 1, "no consumer without a name stays");
        }
        assert!(theirs.line("REPLICAOF NO ONE").is_ok());
        if has(theirs, "xidmprecord") {
            let again =
                ["XADD #stream IDMP p 1 * f v", "XADD #stream IDMPAUTO p * ccc 333 a 1 bb 22"];
            for line in for_both(&again) {
                assert_eq!(theirs.line(&line), ours.line(&line), "{line}");
            }
        }
    });
}
