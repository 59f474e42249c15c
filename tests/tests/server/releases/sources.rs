//! Redis and Valkey as sources: chains, failovers, the forms that only masters send, and the tools
//! of a migration.

use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Output};

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::program;
use holdfast_tests::samples::catch_up;
use holdfast_tests::server::{Kind, Server, available, free_port};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use super::{all_releases, assert_alike, attach, start, version};

/// Runs a check with a client of one server of ours, and with one of a cluster.
fn in_both_modes(mut check: impl FnMut(&mut Client)) {
    check(&mut Server::start(Kind::Ours, &[]).client());
    check(&mut Cluster::new(1, &[]).client());
}

fn lines(client: &mut Client, lines: &[&str]) {
    lines.iter().for_each(|line| drop(client.line(line)));
}

#[test]
fn a_source_that_is_a_replica_goes_on_in_its_masters_database() {
    for program in all_releases() {
        let (master, source) = (start(&program), start(&program));
        attach(&mut source.client(), &master);
        let mut theirs = master.client();
        in_both_modes(|ours| {
            lines(&mut theirs, &["SELECT 3", "SET k old"]);
            catch_up(&mut theirs, &mut source.client());
            attach(ours, &source);
            theirs.line("SET k new");
            catch_up(&mut theirs, ours);
            assert_eq!(ours.line("DBSIZE").int(), 0);
            ours.line("SELECT 3");
            assert_eq!(ours.line("GET k").text(), "new");
        });
    }
}

#[test]
fn forms_that_only_masters_send_need_no_new_snapshot() {
    let changes = [
        "XADD s MAXLEN ~ 100 LIMIT 1000 * f v",
        "XADD s MINID ~ 100 LIMIT 1000 * f v",
        "XTRIM s MAXLEN ~ 0 LIMIT 1000",
        "XADD s ACKED MAXLEN ~ 100 LIMIT 1000 IDMP p 1 * f v",
        "XADD s IDMP p 1 * f v",
        "XADD s * last entry",
        "HSET h a 1 b 2",
        "HPEXPIREAT h 9000000000000000000 FIELDS 1 a",
        "HSETEX h XX PXAT 9000000000000000000 FIELDS 1 b 3",
        "HINCRBY h a 1",
        "HSETEX new NX FIELDS 1 a 1",
    ];
    for program in all_releases() {
        in_both_modes(|ours| {
            let source = start(&program);
            let mut theirs = source.client();
            attach(ours, &source);
            lines(&mut theirs, &changes);
            catch_up(&mut theirs, ours);
            assert_eq!(theirs.info("stats", "sync_full"), "1");
            assert_alike(&mut theirs, ours, &["XRANGE s - +", "HMGET h a b", "HGET new a"]);
        });
    }
}

#[test]
fn a_migration_of_slots_at_the_source_is_followed() {
    for program in all_releases() {
        if start(&program).client().line("COMMAND INFO cluster|syncslots").elements()[0].is_nil() {
            continue;
        }
        let nodes = [(); 2].map(|()| {
            let bus = free_port().to_string();
            let args = ["--save", "", "--repl-diskless-sync-delay", "0", "--cluster-port", &bus];
            let node = Server::start_release(
                &program,
                &[&args[..], &["--cluster-enabled", "yes"]].concat(),
            );
            (node, bus)
        });
        let [mut from, mut to] = [0, 1].map(|nth| nodes[nth].0.client());
        from.line("CLUSTER ADDSLOTSRANGE 0 16000");
        to.line("CLUSTER ADDSLOTSRANGE 16001 16383");
        from.line(&format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[1].0.addr().port(), nodes[1].1));
        let is_ok = |client: &mut Client| client.line("CLUSTER INFO").text().contains("state:ok");
        wait_until("both have met", || is_ok(&mut from) && is_ok(&mut to));
        // Its slot is 3300.
        assert!(from.line("SET b moves").is_ok());
        let replicas = [(); 2].map(|()| Server::start(Kind::Ours, &[]));
        let [mut of_from, mut of_to] = [0, 1].map(|nth| replicas[nth].client());
        attach(&mut of_from, &nodes[0].0);
        attach(&mut of_to, &nodes[1].0);
        // Valkey's command, or else that of Redis.
        let id = to.line("CLUSTER MYID").text();
        if !from.line(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3000 3400 NODE {id}")).is_ok() {
            assert!(!to.line("CLUSTER MIGRATION IMPORT 3000 3400").is_any_error());
        }
        wait_until("the key has moved", || {
            of_from.line("EXISTS b").int() == 0 && of_to.line("EXISTS b").int() == 1
        });
        catch_up(&mut from, &mut of_from);
        catch_up(&mut to, &mut of_to);
    }
}

#[test]
fn an_entry_that_was_read_in_a_transaction_is_not_idle() {
    // Redis 6 sends relative times, so its commands run at the present time anyway.
    let Some(program) = all_releases().into_iter().next() else { return };
    in_both_modes(|ours| {
        let source = start(&program);
        let mut theirs = source.client();
        lines(&mut theirs, &["XADD s 1-1 f v", "XGROUP CREATE s g 0"]);
        attach(ours, &source);
        let read = "XREADGROUP GROUP g c STREAMS s >";
        lines(&mut theirs, &["MULTI", read, "INCR n", "SET k v EX 1000", "EXEC"]);
        catch_up(&mut theirs, ours);
        // The time of the delivery, as XINFO STREAM shows it.
        let delivered_at = |client: &mut Client| {
            let field = |of: &Reply, name: &str| {
                let at = of.elements().iter().position(|word| *word == Reply::Bulk(name.into()));
                of.elements()[at.unwrap() + 1].elements()[0].clone()
            };
            let group = field(&client.line("XINFO STREAM s FULL"), "groups");
            field(&group, "pending").elements()[2].int()
        };
        // A delivery is never later than the present time here, and the clocks differ a little.
        let earlier_ms = delivered_at(&mut theirs) - delivered_at(ours);
        assert!((0..30_000).contains(&earlier_ms), "{earlier_ms}");
        assert!(ours.line("REPLICAOF NO ONE").is_ok());
        assert!(ours.line("XAUTOCLAIM s g thief 59000 0").elements()[1].elements().is_empty());
    });
}

#[test]
fn libraries_of_valkey_call_the_table_server() {
    let library = "#!lua name=l\n\
                   server.register_function('get', function(k) return server.call('GET', k[1]) end)";
    for program in all_releases() {
        let source = start(&program);
        let mut theirs = source.client();
        if theirs.cmd(&["FUNCTION", "LOAD", library]).is_any_error() {
            continue;
        }
        theirs.line("SET k v");
        in_both_modes(|ours| {
            attach(ours, &source);
            assert!(ours.line("REPLICAOF NO ONE").is_ok());
            assert_eq!(ours.line("FCALL get 1 k").text(), "v");
            assert_eq!(ours.line("EVAL return(server==redis) 0").int(), 1);
        });
    }
}

#[test]
fn the_check_of_a_migration_loads_the_libraries_and_names_the_users() {
    let Some(program) = all_releases().into_iter().next() else { return };
    let source = start(&program);
    let mut theirs = source.client();
    let picky = format!(
        "#!lua name=picky\nif redis.REDIS_VERSION == '{}' then \
         redis.register_function('f', function() end) end",
        theirs.info("server", "redis_version")
    );
    assert_eq!(theirs.cmd(&["FUNCTION", "LOAD", &picky]).text(), "picky");
    theirs.line("ACL SETUSER worker on nopass");
    let mut check = Command::new(Kind::Ours.binary().unwrap());
    let checked = check.args(["--check-migration", &source.addr().to_string()]).output().unwrap();
    let text = String::from_utf8_lossy(&checked.stdout);
    assert!(text.contains("the library picky: ") && text.contains("ACL user worker"), "{text}");
    assert!(!checked.status.success());
}

/// Sends FAILOVER, and returns the role of the source once that has ended.
fn fail_over(theirs: &mut Client, ours: &mut Client) -> String {
    theirs.line("SET k before");
    catch_up(theirs, ours);
    wait_until("the failover begins", || theirs.line("FAILOVER").is_ok());
    wait_until("the failover has ended", || {
        theirs.info("replication", "master_failover_state") == "no-failover"
    });
    theirs.info("replication", "role")
}

#[track_caller]
fn assert_declines(theirs: &mut Client, ours: &mut Client) {
    assert_eq!(ours.info("replication", "slave_priority"), "0");
    assert_eq!(fail_over(theirs, ours), "master");
    assert!(theirs.line("SET k after").is_ok());
    catch_up(theirs, ours);
    assert_eq!(ours.line("GET k").text(), "after");
}

#[test]
fn a_failover_at_the_source_works_wholly_or_is_declined() {
    for program in all_releases() {
        let (source, replica) = (start(&program), Server::start(Kind::Ours, &[]));
        let (mut theirs, mut ours) = (source.client(), replica.client());
        attach(&mut ours, &source);
        if version(&mut theirs) < (7, 0) {
            assert_declines(&mut theirs, &mut ours);
            continue;
        }
        assert_eq!(ours.info("replication", "slave_priority"), "100");
        assert_eq!(fail_over(&mut theirs, &mut ours), "slave");
        assert!(ours.line("APPEND k after").int() > 0);
        catch_up(&mut ours, &mut theirs);
        assert_eq!(theirs.line("GET k").text(), "beforeafter");
    }
}

#[test]
fn a_cluster_and_a_replica_without_priority_are_never_promoted() {
    let Some(program) = all_releases().into_iter().next() else { return };
    let mut cluster = Cluster::new(1, &[]);
    let alone = Server::start(Kind::Ours, &["--replica-priority", "0"]);
    for mut ours in [cluster.client(), alone.client()] {
        let source = start(&program);
        attach(&mut ours, &source);
        assert_declines(&mut source.client(), &mut ours);
    }
    // Nor is one that has never had the source's data.
    let replica = Server::start(Kind::Ours, &[]);
    let mut ours = replica.client();
    assert!(ours.line("PSYNC ? -1 FAILOVER").is_error("ERR PSYNC FAILOVER can't be sent to a"));
    let source = start(&program);
    source.client().line("ACL SETUSER default -psync");
    assert!(ours.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port())).is_ok());
    assert_eq!(ours.info("replication", "slave_priority"), "0");
}

fn migrate(source: &Server, target: &Server, options: &[&str]) -> (bool, String) {
    let (source, target) = (source.addr().to_string(), target.addr().to_string());
    let Output { status, stdout, stderr } =
        program::run(&[&["--migrate", &source, &target], options].concat());
    (status.success(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

#[test]
fn a_migration_reaches_its_target_as_redis_cli_would() {
    let socket = std::env::temp_dir().join(format!("holdfast-migrate-{}.sock", std::process::id()));
    let socket = socket.to_str().unwrap();
    let target = Server::start(Kind::Ours, &["--unixsocket", socket]);
    for options in [format!("-s {socket}"), format!("-h 127.0.0.1 -p {}", target.addr().port())] {
        let source = Server::start(Kind::Ours, &[]);
        assert!(source.client().cmd(&["SET", "options", &options]).is_ok());
        let moved = Command::new(Kind::Ours.binary().unwrap())
            .arg("--migrate")
            .args([&source.addr().to_string(), "target.invalid:1", "--cut-over", "--replace"])
            .env("TARGET_OPTIONS", &options)
            .output()
            .unwrap();
        assert!(moved.status.success(), "{options}: {moved:?}");
        assert_eq!(target.client().line("GET options").text(), options);
    }
    std::fs::remove_file(socket).unwrap();
}

#[test]
fn a_migration_erases_nothing_unless_it_is_told_to() {
    if available().len() < 2 {
        return;
    }
    let (source, target) = (start(&Kind::Oracle.binary().unwrap()), Server::start(Kind::Ours, &[]));
    let (mut theirs, mut ours) = (source.client(), target.client());
    lines(&mut theirs, &["SET k old", "ACL SETUSER worker on >sesame"]);
    let (is_done, text) = migrate(&source, &target, &[]);
    assert!(is_done && text.contains("now has these ACL users"), "{text}");
    assert_eq!(ours.line("ACL USERS").texts(), ["default", "worker"]);
    assert_eq!(ours.info("replication", "slave_priority"), "0");

    let mut sentinel = source.client();
    sentinel.line("SUBSCRIBE __sentinel__:hello");
    let (is_done, text) = migrate(&source, &target, &["--cut-over"]);
    assert!(!is_done && text.contains("SENTINEL REMOVE"), "{text}");
    sentinel.line("UNSUBSCRIBE");

    let (is_done, text) = migrate(&source, &target, &["--cut-over"]);
    assert!(is_done, "{text}");
    lines(&mut ours, &["DEL k", "SELECT 5", "SET k new"]);
    let (is_done, text) = migrate(&source, &target, &["--cut-over", "--replace"]);
    assert!(!is_done && text.contains("already cut over"), "{text}");
    let other = start(&Kind::Oracle.binary().unwrap());
    let (is_done, text) = migrate(&other, &target, &["--cut-over"]);
    assert!(!is_done && text.contains("add --replace"), "{text}");
    assert_eq!(ours.line("GET k").text(), "new");

    let (is_done, text) = migrate(&other, &target, &["--cut-over", "--replace"]);
    assert!(is_done, "{text}");
    assert!(ours.line("GET k").is_nil());
}

/// The answer to `GET /health/ready`.
fn readiness(port: u16) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let request = "GET /health/ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn a_cluster_is_not_ready_while_it_loads_the_snapshot_of_a_source() {
    let Some(program) = all_releases().into_iter().next() else { return };
    let (source, port) = (start(&program), free_port());
    let fill = "for n=1,20000 do redis.call('SET',n,n) end";
    assert!(source.client().cmd(&["EVAL", fill, "0"]).is_nil());
    let mut cluster = Cluster::new(1, &["--admin-port", &port.to_string()]);
    let mut ours = cluster.client();
    wait_until("the node says that it loads", || {
        // Also if the last load was over before this test could see it.
        let (role, link) =
            (ours.info("replication", "role"), ours.info("replication", "master_link_status"));
        if role == "master" || link == "up" {
            ours.line("REPLICAOF NO ONE");
            ours.line(&format!("REPLICAOF 127.0.0.1 {}", source.addr().port()));
        }
        let answer = readiness(port);
        answer.starts_with("HTTP/1.1 503") && answer.contains("the snapshot of a source")
    });
    wait_until("the node is ready", || readiness(port).starts_with("HTTP/1.1 200"));
    assert_eq!(ours.line("DBSIZE").int(), 20_000);
}
