//! A cluster on a machine whose processors are all taken. These tests run alone.
#![allow(clippy::unwrap_used)]

use std::thread::{available_parallelism, scope, sleep};
use std::time::{Duration, Instant};

use holdfast_tests::cluster::Cluster;
use holdfast_tests::wait::wait_until;

#[test]
fn clients_that_wait_for_a_long_script_get_busy_and_cost_no_majority() {
    let mut cluster = Cluster::new(3, &["--busy-reply-threshold", "1000"]);
    let leader = cluster.leader();
    let [mut runner, mut operator] = [(); 2].map(|()| cluster.nodes[leader].client());
    let logged = cluster.nodes[leader].log().len();
    runner.send(&["EVAL", "while true do end", "1", "hot"]).unwrap();
    let until = Instant::now() + Duration::from_secs(4);
    scope(|threads| {
        for _ in 0..3 * available_parallelism().unwrap().get() {
            threads.spawn(|| while Instant::now() < until {});
        }
        for nth in 0..24 {
            let mut client = cluster.nodes[nth % 3].client();
            threads.spawn(move || {
                wait_until("the script is busy", || client.line("INCR hot").is_error("BUSY"));
                while Instant::now() < until {
                    assert!(client.line("INCR hot").is_error("BUSY"));
                    sleep(Duration::from_millis(20));
                }
            });
        }
    });
    assert!(operator.line("SCRIPT KILL").is_ok());
    let log = cluster.nodes[leader].log();
    assert!(!log[logged..].contains("no majority"), "{log}");
}
