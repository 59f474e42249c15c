//! Fairness on a server with two workers: long commands do not delay clients of other keys, and
//! every client that waits gets its turn.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use holdfast_tests::client::Client;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wire::Reply;

const TWO_WORKERS: [&str; 4] = ["--worker-threads", "2", "--worker-threads-min", "2"];
const ELEMENTS: usize = 1_000_000;
/// Time limit. Only a server that serves nobody else meanwhile takes this long.
const SOON: Duration = Duration::from_secs(60);

fn server() -> Server {
    Server::start(Kind::Ours, &TWO_WORKERS)
}

/// Minimum number of replies while others run long commands. A client that gets its turn only
/// between two of them gets far fewer.
const REPLIES_MIN: usize = 50;
/// How often each long command runs. One run may take only some milliseconds.
const RUNS: usize = 5;

/// Runs `command` several times on two connections at once, and counts the replies that another
/// client gets, one after the other, until the first of the two is done.
fn replies_during(server: &Server, command: &[&str], other: &str) -> usize {
    let mut running: Vec<Client> = (0..2).map(|_| server.client()).collect();
    let mut client = server.client();
    let ended = AtomicBool::new(false);
    for one in &mut running {
        for _ in 0..RUNS {
            one.send(command).unwrap();
        }
    }
    std::thread::scope(|scope| {
        for mut one in running {
            let ended = &ended;
            scope.spawn(move || {
                let replies: Vec<_> = (0..RUNS).map(|_| one.read()).collect();
                ended.store(true, SeqCst);
                assert!(!replies.iter().any(Reply::is_any_error), "{replies:?}");
            });
        }
        let mut replies = 0;
        while !ended.load(SeqCst) {
            assert!(!client.line(other).is_any_error());
            replies += 1;
        }
        replies
    })
}

/// Two such commands keep both workers busy. The other client sends PING, because any key may share
/// a shard with theirs. Their replies are short, so that the test reads them in less time than the
/// server needs to make them.
#[test]
fn others_are_served_while_commands_on_a_million_elements_run() {
    let server = server();
    let mut c = server.client();
    for command in ["sadd", "zadd", "rpush"] {
        let fill = format!(
            "for i = 1, {ELEMENTS}, 100 do
               local args = {{}}
               for j = i, i + 99 do
                 if ARGV[1] == 'zadd' then args[#args + 1] = j end
                 args[#args + 1] = 'member:' .. j
               end
               redis.call(ARGV[1], KEYS[1], unpack(args))
             end"
        );
        assert!(c.cmd(&["EVAL", &fill, "1", command, command]).is_nil());
    }
    for command in [
        "SUNIONSTORE union sadd none",
        "ZUNIONSTORE zunion 2 zadd zadd",
        "SORT sadd ALPHA LIMIT 0 1",
        "SINTERCARD 2 sadd sadd",
        "COPY zadd copied REPLACE",
    ] {
        let command: Vec<&str> = command.split(' ').collect();
        let replies = replies_during(&server, &command, "PING");
        assert!(replies >= REPLIES_MIN, "{replies} replies during {command:?}");
    }
}

/// While KEYS walks the whole database, others can write.
#[test]
fn others_write_while_keys_walks_a_million_keys() {
    let server = server();
    let mut c = server.client();
    assert!(c.cmd(&["DEBUG", "POPULATE", &ELEMENTS.to_string()]).is_ok());
    let replies = replies_during(&server, &["KEYS", "*:1????1"], "SET other 1");
    assert!(replies >= REPLIES_MIN, "{replies} writes");
    assert_eq!(c.line("KEYS *:1????1").elements().len(), 10_000);
}

/// Runs a script in a loop until `stop` is set, and counts the runs.
fn keep_running(
    server: &Server,
    script: &str,
    keys: &[&str],
    stop: &AtomicBool,
    runs: &AtomicUsize,
) {
    let mut client = server.client();
    let count = keys.len().to_string();
    let command = [&["EVAL", script, &count][..], keys].concat();
    while !stop.load(SeqCst) {
        let reply = client.cmd(&command);
        assert!(!reply.is_any_error(), "{reply:?}");
        runs.fetch_add(1, SeqCst);
    }
}

/// How many scripts may run before a client gets its turn: the running ones, and those that have
/// waited longer.
const OVERTAKEN_MAX: usize = 12;

/// Scripts that lock every shard follow each other without a pause. A client that needs one shard
/// must get it between two scripts, even if they leave no gap.
#[test]
fn a_read_has_its_turn_between_scripts_that_hold_everything() {
    let server = server();
    // About 20 ms each.
    let script = "redis.call('get', 'undeclared') for i = 1, 2000000 do end return 1";
    let (stop, runs) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| keep_running(&server, script, &[], &stop, &runs));
        }
        let mut c = server.client();
        let begin = Instant::now();
        let mut overtaken = Vec::new();
        while overtaken.len() < 20 && begin.elapsed() < SOON {
            let before = runs.load(SeqCst);
            assert!(c.line("GET k").is_nil());
            overtaken.push(runs.load(SeqCst) - before);
        }
        stop.store(true, SeqCst);
        assert_eq!(overtaken.len(), 20, "{overtaken:?}");
        assert!(overtaken.iter().all(|times| *times <= OVERTAKEN_MAX), "{overtaken:?}");
    });
}

/// The reverse: scripts on single keys never leave all shards free at once, but SWAPDB needs all.
#[test]
fn a_command_on_every_shard_gets_its_turn_between_scripts_on_single_keys() {
    let server = server();
    let script = "redis.call('incr', KEYS[1]) for i = 1, 2000000 do end return 1";
    let (stop, runs) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for key in ["a", "b", "c", "d"] {
            let (server, stop, runs) = (&server, &stop, &runs);
            scope.spawn(move || keep_running(server, script, &[key], stop, runs));
        }
        let mut c = server.client();
        let begin = Instant::now();
        let mut swaps = 0;
        while swaps < 5 && begin.elapsed() < SOON {
            assert!(c.line("SWAPDB 1 2").is_ok());
            swaps += 1;
        }
        stop.store(true, SeqCst);
        assert_eq!(swaps, 5);
        assert!(begin.elapsed() < SOON);
    });
}

/// One slow command makes all clients of its key wait. If they then took strict turns, each after a
/// sleep, the queue would never empty again, and these commands would take minutes.
#[test]
fn a_hot_key_recovers_from_a_slow_command() {
    const CLIENTS: usize = 50;
    const PIPELINE: usize = 16;
    const ROUNDS: usize = 400;
    let server = server();
    let begin = Instant::now();
    std::thread::scope(|scope| {
        for nth in 0..CLIENTS {
            let mut client = server.client();
            scope.spawn(move || {
                for round in (0..ROUNDS).take_while(|_| begin.elapsed() < SOON) {
                    if (nth, round) == (0, 10) {
                        let slow = ["EVAL", "for i = 1, 70000000 do end", "1", "hot"];
                        assert!(client.cmd(&slow).is_nil());
                    }
                    client.send_raw(&b"INCR hot\r\n".repeat(PIPELINE)).unwrap();
                    assert!((0..PIPELINE).all(|_| client.read().int() > 0));
                }
            });
        }
    });
    assert_eq!(server.client().line("GET hot").text(), (CLIENTS * ROUNDS * PIPELINE).to_string());
}

#[test]
fn commands_that_wake_the_server_together_run_in_the_order_of_their_arrival() {
    const ROUNDS: usize = 20;
    let server = Server::start(Kind::Ours, &[]);
    let mut clients = [(); 4].map(|()| server.client());
    let is_in_order = |_: &usize| {
        clients.iter_mut().for_each(|client| _ = client.line("DEL order"));
        server.signal("STOP");
        clients.iter_mut().for_each(|client| client.send(&["INCR", "order"]).unwrap());
        server.signal("CONT");
        clients.each_mut().map(|client| client.read().int()) == [1, 2, 3, 4]
    };
    // A timer that fires at the same moment changes the order. A scheduler that prefers the last client always does.
    let in_order = (0..ROUNDS).filter(is_in_order).count();
    assert!(in_order >= ROUNDS / 5, "{in_order} of {ROUNDS} rounds");
}
