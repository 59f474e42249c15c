//! Scripts that never end, recurse, or build values that do not fit into memory.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use holdfast_tests::client::{Client, Received};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::modes::each_mode;
use holdfast_tests::server::{self, Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

const SOON: Duration = Duration::from_secs(20);
/// Both servers understand this old name of the directive.
const SHORT: [&str; 2] = ["--lua-time-limit", "100"];

/// Waits until the server answers a plain command with BUSY.
#[track_caller]
fn wait_busy(c: &mut Client) {
    wait_until("GET is answered with BUSY", || c.cmd(&["GET", "k"]).is_error("BUSY "));
}

#[test]
fn an_endless_script_is_told_of_and_killed() {
    server::each(&SHORT, |server| {
        for endless in [
            "while true do end",
            "while true do redis.call('get', KEYS[1]) end",
            "while true do pcall(redis.call, 'get', KEYS[1]) end",
            "while true do redis.pcall('nosuch') end",
            "local function f() return f() end f()",
            "repeat local ok = pcall(function() while true do end end) until ok == 7",
        ] {
            let mut runaway = server.client();
            runaway.send(&["EVAL", endless, "1", "k"]).unwrap();
            let mut c = server.client();
            wait_busy(&mut c);
            // Holdfast delays only clients that need a key of the script. Redis delays everyone.
            let ping = c.line("PING");
            match server.kind() {
                Kind::Ours => assert_eq!(ping.text(), "PONG"),
                Kind::Oracle => assert!(ping.is_error("BUSY Redis is busy running a script.")),
            }
            assert!(c.line("SCRIPT KILL").is_ok());
            let reply = runaway.read();
            assert!(
                reply.is_error("ERR ") && reply.text().contains("Script killed by user"),
                "{reply:?}"
            );
            if server.kind() == Kind::Ours {
                // The text of Redis 7.2. The oracle is older.
                let text = reply.text();
                let told = "ERR Script killed by user with SCRIPT KILL... script: ";
                assert!(text.contains(told) && text.contains(", on @user_script:"), "{text}");
            }
            assert_eq!(runaway.line("PING").text(), "PONG");
            assert!(c.line("SCRIPT KILL").is_error("NOTBUSY"));
            assert!(c.line("GET k").is_nil());
        }
    });
}

/// With `busy-reply-scope all`, a script that uses no key blocks all clients, as in Redis.
#[test]
fn all_clients_get_busy_if_busy_reply_scope_is_all() {
    for kind in [Kind::Ours, Kind::Oracle] {
        if !server::is_available(kind) {
            continue;
        }
        let all: &[&str] = match kind {
            Kind::Ours => &["--lua-time-limit", "100", "--busy-reply-scope", "all"],
            Kind::Oracle => &SHORT,
        };
        let server = Server::start(kind, all);
        let mut queued = server.client();
        assert!(queued.line("MULTI").is_ok());
        assert_eq!(queued.line("INCR n").text(), "QUEUED");
        let mut spoilt = server.client();
        assert!(spoilt.line("MULTI").is_ok());

        for (load, begin, kill, way_out) in [
            (None, "EVAL|while true do end|0", "SCRIPT KILL", "SCRIPT KILL"),
            (
                Some(
                    "#!lua name=l\nredis.register_function('f', function() while true do end end)",
                ),
                "FCALL|f|0",
                "FUNCTION KILL",
                "FUNCTION KILL",
            ),
        ] {
            let mut c = server.client();
            if let Some(library) = load {
                assert_eq!(c.cmd(&["FUNCTION", "LOAD", library]).text(), "l");
            }
            let mut runaway = server.client();
            runaway.send(&begin.split('|').collect::<Vec<_>>()).unwrap();
            wait_busy(&mut c);
            let busy = format!(
                "BUSY Redis is busy running a script. You can only call {way_out} or SHUTDOWN NOSAVE."
            );
            assert!(c.line("PING").is_error(&busy));
            assert!(c.line("PUBLISH c m").is_error(&busy));
            // A client inside MULTI loses its transaction, because some of its commands may have
            // been refused.
            assert!(spoilt.line("INCR n").is_error("BUSY "));
            let exec = queued.line("EXEC");
            assert!(
                exec.is_error("EXECABORT Transaction discarded because of: BUSY ")
                    || exec.is_error("ERR EXEC without MULTI"),
                "{exec:?}"
            );
            assert!(c.line(kill).is_ok());
            assert!(runaway.read().text().contains("killed by user"));
            assert_eq!(c.line("PING").text(), "PONG");
        }
        assert!(spoilt.line("EXEC").is_error("EXECABORT Transaction discarded because of prev"));
        assert!(server.client().line("GET n").is_nil());
    }
}

/// Scripts that spend seconds, or forever, inside library functions.
const BUSY_IN_LIBRARIES: [&str; 15] = [
    "while true do local s = string.rep('x', 1e6) end",
    "while true do local s = ('x'):rep(1e8):reverse() end",
    "table.insert({}, 2147483648, 1)",
    "local s = ('x'):rep(1e5) return s:find('x*x*x*y')",
    "local s = ('x'):rep(1e6) while true do s:gsub('x', '%0%0') end",
    "local s = ('x'):rep(1e6) while true do s:find(('x'):rep(5e5) .. 'y', 1, true) end",
    "local s = ('x'):rep(1e7) while true do s:upper() end",
    "local s = ('x'):rep(1e7) while true do local t = s .. 'y' end",
    "local s = ('x'):rep(1e7) while true do redis.sha1hex(s) end",
    "local t = {} for i = 1, 3e5 do t[i] = i end while true do table.sort(t) end",
    "local t = {} for i = 1, 3e5 do t[i] = i end while true do table.concat(t, ',') end",
    "local t = {} for i = 1, 3e5 do t[i] = i end while true do cjson.decode(cjson.encode(t)) end",
    "local t = {} for i = 1, 3e5 do t[i] = i end while true do cmsgpack.unpack(cmsgpack.pack(t)) end",
    "local s = ('b'):rep(7000) while true do pcall(struct.unpack, s, s) end",
    "while true do loadstring(('x = 1 '):rep(1e5)) end",
];

#[test]
fn a_script_is_killed_while_a_function_runs_and_others_are_served() {
    let server = Server::start(Kind::Ours, &[]);
    let mut c = server.client();
    for body in BUSY_IN_LIBRARIES {
        let mut runaway = server.client();
        runaway.send(&["EVAL", body, "1", "k"]).unwrap();
        wait_until(&format!("SCRIPT KILL finds {body}"), || {
            assert_eq!(c.line("PING").text(), "PONG");
            let killed = c.line("SCRIPT KILL");
            assert!(killed.is_ok() || killed.is_error("NOTBUSY"), "{body}: {killed:?}");
            killed.is_ok()
        });
        let reply = runaway.read();
        assert!(reply.text().contains("Script killed by user"), "{body}: {reply:?}");
    }
}

#[test]
fn the_instruction_limit_ends_a_script_inside_a_function() {
    each_mode(&["--lua-instruction-limit", "2000000"], |connect| {
        let mut c = connect();
        for body in BUSY_IN_LIBRARIES {
            let reply = c.cmd(&["EVAL", body, "1", "k"]);
            assert!(reply.text().contains("exceeded lua-instruction-limit"), "{body}: {reply:?}");
        }
    });
}

const LOW_LIMITS: [&str; 4] = ["--lua-instruction-limit", "20000000", "--lua-memory-limit", "8mb"];
/// Work that passes one of [`LOW_LIMITS`], and the beginning of its error.
const EXCESSES: [(&str, &str); 3] = [
    ("for i = 1, 2.1e7 do end", "ERR script exceeded lua-instruction-limit"),
    (
        "local t, s = {}, ('x'):rep(1e4) for i = 1, 2000 do t[i] = s .. i end",
        "ERR not enough memory",
    ),
    ("local t = cjson.decode('[' .. ('[],'):rep(2e5) .. '1]')", "ERR not enough memory"),
];

/// Runs a script that does `work` between a debit and a credit.
fn transfer(client: &mut Client, work: &str) -> Reply {
    let body = format!("redis.call('decr', KEYS[1]) {work} return redis.call('incr', KEYS[2])");
    client.cmd(&["EVAL", &body, "2", "from", "to"])
}

#[test]
fn a_script_that_has_written_runs_on_past_the_limits() {
    each_mode(&LOW_LIMITS, |connect| {
        let mut c = connect();
        for (done, (work, error)) in (1..).zip(EXCESSES) {
            assert_eq!(transfer(&mut c, work).int(), done, "{work}");
            // The next script has its limits again.
            let reply = c.cmd(&["EVAL", work, "0"]);
            assert!(reply.is_error(error), "{work}: {reply:?}");
        }
    });
}

const ADDRESS_SPACE: u64 = 4 << 30;
/// Ways to allocate without end: at once, bit by bit, past the error, and outside the heap.
const GREEDY: [&str; 6] = [
    "local s = ('x'):rep(2e9) s = s .. s .. s",
    "local t = {} while true do t[#t + 1] = {unpack(t, 1, 7000)} end",
    "while true do pcall(string.rep, 'x', 1e9) end",
    "local t = {('x'):rep(1e6)} for i = 1, 15 do t = {t, t} end cmsgpack.pack(t)",
    "local t = {('x'):rep(1e6)} for i = 1, 15 do t = {t, t} end do return t end",
    "coroutine.resume(coroutine.create(function() return ('x'):rep(1e9) end))",
];

fn start_capped(args: &[&str]) -> Server {
    let server = Server::start(Kind::Ours, &[&LOW_LIMITS, args].concat());
    server.limit_memory(ADDRESS_SPACE);
    server
}

#[track_caller]
fn assert_stopped(reply: &Reply, outcome: &str) {
    assert!(
        reply.is_error("ERR not enough memory") && reply.text().ends_with(outcome),
        "{reply:?}"
    );
}

#[test]
fn a_script_that_has_written_is_undone_at_the_ceiling_of_its_memory() {
    const WRITES: &str = "redis.call('lpop', 'jobs') redis.call('publish', 'news', 1) \
        redis.call('select', 1) redis.call('flushdb') redis.call('select', 0)";
    let mut server = start_capped(&["--appendonly", "yes"]);
    let (mut c, mut subscriber) = (server.client(), server.client());
    subscriber.line("SUBSCRIBE news");
    c.cmd(&["EVAL", "for i = 1, 5000 do redis.call('rpush', 'jobs', i) end", "0"]);
    c.line("BGREWRITEAOF");
    for line in ["SELECT 1", "SET other 1 EX 1000", "SELECT 0", "LOCK.ACQUIRE lock me 600000"] {
        assert!(!c.line(line).is_any_error());
    }
    let digest = c.line("DEBUG DIGEST").text();
    for work in GREEDY {
        assert_stopped(&transfer(&mut c, work), "nothing was done");
        assert_eq!(c.line("DEBUG DIGEST").text(), digest, "{work}");
    }
    assert_stopped(&transfer(&mut c, &format!("{WRITES} {}", GREEDY[0])), "nothing was done");
    assert_eq!(c.line("DEBUG DIGEST").text(), digest);
    c.line("PUBLISH news 2");
    assert_eq!(subscriber.read().texts()[2], "2");

    assert_eq!(transfer(&mut c, "").int(), 1);
    server.crash();
    server.start_again(&["--appendonly", "yes"]).unwrap();
    let mut c = server.client();
    assert_eq!(c.line("MGET from to").texts(), ["-1", "1"]);
    assert_eq!(c.line("LLEN jobs").int(), 5000);
}

#[test]
fn the_transaction_of_such_a_script_is_undone_too_and_no_watch_misses_a_change() {
    let server = start_capped(&["--appendonly", "yes"]);
    let (mut c, mut watcher) = (server.client(), server.client());
    assert!(watcher.line("WATCH gone").is_ok());
    assert!(c.line("SET gone 1").is_ok() && c.line("DEL gone").int() == 1);
    c.line("BGREWRITEAOF");
    wait_until("the journal is rewritten", || {
        c.info("persistence", "aof_rewrite_in_progress") == "0"
    });
    c.line("MULTI");
    c.line("SET before 1");
    transfer(&mut c, GREEDY[0]);
    c.line("SET after 1");
    let reply = c.line("EXEC");
    assert!(reply.is_error("EXECABORT") && reply.text().ends_with("nothing was done"), "{reply:?}");
    assert_eq!(c.line("DBSIZE").int(), 0);
    watcher.line("MULTI");
    watcher.line("SET gone 2");
    assert!(watcher.line("EXEC").is_error("EXECABORT"));
    assert_eq!(c.line("DBSIZE").int(), 0);
}

#[test]
fn without_a_journal_such_a_script_is_stopped_and_its_writes_stay() {
    let server = start_capped(&["--appendonly", "no"]);
    let mut c = server.client();
    assert_stopped(&transfer(&mut c, GREEDY[1]), "its earlier writes stay");
    assert_eq!(c.line("GET from").text(), "-1");
    // One that has not written cannot fill the memory outside its heap either.
    let json = "local t = {('x'):rep(1e6)} for i = 1, 15 do t = {t, t} end cjson.encode(t)";
    for work in [GREEDY[3], GREEDY[4], json] {
        let reply = c.cmd(&["EVAL", work, "0"]);
        assert!(reply.is_error("ERR not enough memory"), "{work}: {reply:?}");
    }
}

#[test]
fn a_cluster_undoes_such_a_script_and_loses_no_member() {
    let mut cluster = Cluster::new(3, &LOW_LIMITS);
    cluster.nodes.iter().for_each(|node| node.limit_memory(ADDRESS_SPACE));
    for offset in 0..2 {
        let node = (cluster.leader() + offset) % 3;
        let mut client = cluster.nodes[node].client();
        assert_stopped(&transfer(&mut client, GREEDY[0]), "nothing was done");
        assert!(client.line("GET from").is_nil());
        wait_until("the former leader has loaded its data again", || {
            let digest = |node: &Node| node.client().line("DEBUG DIGEST").text();
            cluster.nodes.iter().all(|node| digest(node) == digest(&cluster.nodes[0]))
        });
        assert_eq!(cluster.client().line("DBSIZE").int(), 0);
    }
    assert!(cluster.nodes.iter_mut().all(|node| node.is_alive()));
}

#[test]
fn a_change_of_leader_ends_an_endless_script_and_none_of_its_writes_stay() {
    let mut cluster = Cluster::new(3, &LOW_LIMITS);
    let leader = cluster.leader();
    let mut runner = cluster.nodes[leader].client();
    runner.send(&["EVAL", "redis.call('decr', KEYS[1]) while true do end", "1", "from"]).unwrap();
    let mut operator = cluster.nodes[leader].client();
    wait_until("it cannot be killed", || operator.line("SCRIPT KILL").is_error("UNKILLABLE"));
    operator.send(&["SHUTDOWN", "NOSAVE"]).unwrap();
    assert_eq!(cluster.nodes[leader].wait_exit(SOON), Some(0));
    cluster.nodes[leader].start();
    cluster.assert_alike();
    assert!(cluster.client().line("GET from").is_nil());
}

#[test]
fn a_script_that_has_written_is_not_killed() {
    server::each(&SHORT, |server| {
        let mut runaway = server.client();
        let script = "redis.call('set', KEYS[1], 1) while true do end";
        runaway.send(&["EVAL", script, "1", "k"]).unwrap();
        let mut c = server.client();
        wait_busy(&mut c);
        let reply = c.line("SCRIPT KILL");
        assert!(reply.is_error("UNKILLABLE "), "{reply:?}");
        // A transaction can be queued meanwhile, but not executed.
        assert!(c.line("MULTI").is_ok() || c.line("PING").is_error("BUSY"));
        let mut c = server.client();
        c.send(&["SHUTDOWN", "NOSAVE"]).unwrap();
        assert_eq!(server.wait_exit(SOON), Some(0));
    });
}

#[test]
fn a_script_that_is_killed_during_a_slow_read_writes_nothing() {
    const FILL: &str = "for i = 1, 50000 do redis.call('sadd', KEYS[1], 'm' .. i) end";
    // The loop makes the server notice the script. No instruction is counted during the read.
    const READS_THEN_WRITES: &str = "for i = 1, 12000 do end \
        redis.call('sunioncard', 2, KEYS[1], KEYS[1]) redis.pcall('set', KEYS[2], 1) return 1";
    each_mode(&[], |connect| {
        let (mut killer, mut runner) = (connect(), connect());
        assert!(runner.cmd(&["EVAL", FILL, "1", "set"]).is_nil());
        let mut kills = 0;
        wait_until("three scripts are killed", || {
            runner.line("DEL written");
            runner.send(&["EVAL", READS_THEN_WRITES, "2", "set", "written"]).unwrap();
            let mut is_killed = false;
            let reply = loop {
                is_killed = is_killed || killer.line("SCRIPT KILL").is_ok();
                if let Received::Reply(reply) = runner.receive(Duration::from_millis(1)) {
                    break reply;
                }
            };
            assert_eq!(runner.line("GET written").is_nil(), is_killed, "{reply:?}");
            assert_eq!(reply.is_error("ERR Script killed by user"), is_killed, "{reply:?}");
            kills += usize::from(is_killed);
            kills == 3
        });
    });
}

#[test]
fn a_script_whose_writes_change_nothing_is_killed() {
    let server = Server::start(Kind::Ours, &[]);
    let (mut killer, mut runner) = (server.client(), server.client());
    runner.send(&["EVAL", "while not redis.call('lpop', KEYS[1]) do end", "1", "k"]).unwrap();
    wait_until("SCRIPT KILL finds it between two calls", || killer.line("SCRIPT KILL").is_ok());
    assert!(runner.read().is_error("ERR Script killed by user"));
}

#[test]
fn recursion_ends_in_an_error() {
    server::each(&[], |server| {
        let mut c = server.client();
        for script in [
            "local function f() return 1 + f() end return f()",
            "local t = setmetatable({}, {}) \
             getmetatable(t).__index = function(t, k) return t[k .. 'x'] end return t.a",
            "return string.find('x', string.rep('(', 300))",
            "return cjson.encode(cjson.decode(string.rep('[', 900) .. string.rep(']', 1200)))",
            "local s = string.rep('{', 250) return loadstring('return ' .. s)()",
        ] {
            let reply = c.cmd(&["EVAL", script, "0"]);
            assert!(reply.is_error("ERR "), "{script}: {reply:?}");
        }
        assert_eq!(c.line("PING").text(), "PONG");
    });
}

#[test]
fn deep_and_large_replies_are_answered() {
    server::each(&[], |server| {
        let mut c = server.client();
        let big = c.cmd(&["EVAL", "return #string.rep('x', 64 * 1024 * 1024)", "0"]);
        assert_eq!(big.int(), 64 << 20);
        let returned = c.cmd(&["EVAL", "return string.rep('x', 4 * 1024 * 1024)", "0"]);
        assert_eq!(returned.text().len(), 4 << 20);
        let many = c.cmd(&["EVAL", "local t = {} for i = 1, 200000 do t[i] = i end return t", "0"]);
        assert_eq!(many.elements().len(), 200_000);
        // A table that contains itself is infinite. Redis stops at a certain depth.
        c.send(&["EVAL", "local t = {} t[1] = t return t", "0"]).unwrap();
        let bytes = c.receive_raw(usize::MAX, Duration::from_secs(2));
        assert!(bytes.starts_with(b"*1\r\n") || bytes.starts_with(b"-"), "{} bytes", bytes.len());
        assert!(String::from_utf8_lossy(&bytes).contains("reached lua stack limit"));
        assert_eq!(server.client().line("PING").text(), "PONG");
    });
}

/// Only on Holdfast: the oracle would use up the memory of the machine.
#[test]
fn a_string_that_no_memory_holds_is_an_error() {
    let mut server = Server::start(Kind::Ours, &[]);
    for script in [
        "local s = string.rep('x', 1048576) while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = string.rep('x', 1048576) .. #t end",
        "return string.rep('x', 2000 * 1024 * 1024)",
        "return string.format('%999999999999d', 1)",
    ] {
        let mut c = server.client();
        c.send(&["EVAL", script, "0"]).unwrap();
        match c.receive(Duration::from_secs(60)) {
            Received::Reply(reply) => assert!(reply.is_error("ERR "), "{script}: {reply:?}"),
            other => panic!("{script}: {other:?}"),
        }
        assert!(server.is_alive());
        assert_eq!(server.client().line("PING").text(), "PONG");
    }
}

#[test]
fn a_shutdown_ends_a_script_while_a_lock_is_held_and_quarantines_the_lock() {
    let mut server = Server::start(Kind::Ours, &SHORT);
    let mut runaway = server.client();
    assert!(!runaway.line("LOCK.ACQUIRE lock first 60000").is_any_error());
    runaway.send(&["EVAL", "redis.call('set', KEYS[1], 1) while true do end", "1", "k"]).unwrap();
    let mut client = server.client();
    wait_busy(&mut client);
    client.send(&["SHUTDOWN", "NOSAVE"]).unwrap();
    assert_eq!(server.wait_exit(SOON), Some(0));
    server.start_again(&[]).unwrap();
    assert!(server.client().line("LOCK.ACQUIRE lock second 1000").is_error("QUARANTINE"));
}
