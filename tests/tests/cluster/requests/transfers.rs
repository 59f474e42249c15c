//! A planned transfer of leadership costs no work and no reply.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use holdfast_tests::client::encode;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::followers::{followers, with_three};

use crate::operations::upgrade::make_leader;

const SLOW_INCR: &str = "for _ = 1, tonumber(ARGV[1]) do end return redis.call('incr', KEYS[1])";

#[test]
fn a_transfer_waits_for_a_slow_script() {
    const TRIAL_STEPS: u32 = 5_000_000;
    let mut cluster = Cluster::new(3, &["--raft-wait-timeout", "30000"]);
    let (leader, next) = (cluster.leader(), followers(&mut cluster)[0]);
    let mut client = cluster.nodes[next].client();
    let began = Instant::now();
    assert_eq!(client.cmd(&["EVAL", SLOW_INCR, "1", "n", &TRIAL_STEPS.to_string()]).int(), 1);
    let steps = (2.5 * f64::from(TRIAL_STEPS) / began.elapsed().as_secs_f64()).round();
    client.send(&["EVAL", SLOW_INCR, "1", "n", &steps.to_string()]).unwrap();
    // Nothing shows that a script has begun, before it has run for 5 s.
    sleep(Duration::from_millis(200));
    make_leader(&mut cluster, next);
    assert_eq!(client.read().int(), 2);
    cluster.settle();
    let log = cluster.nodes[leader].log();
    assert!(!log.contains("it loads its data again"), "{log}");
}

#[test]
fn reads_that_are_too_long_for_the_log_are_answered_across_transfers() {
    const READS: usize = 80;
    with_three(|cluster| {
        let document = "x".repeat(40_000);
        let mut client = cluster.nodes[0].client();
        assert!(client.cmd(&["SET", "document", &document]).is_ok());
        let pipeline =
            [encode(&["GET", "document"]).repeat(READS), encode(&["INCR", "n"])].concat();
        let is_over = AtomicBool::new(false);
        scope(|threads| {
            threads.spawn(|| {
                for count in (1..).take_while(|_| !is_over.load(Relaxed)) {
                    client.send_raw(&pipeline).unwrap();
                    for _ in 0..READS {
                        let reply = client.read();
                        assert!(!reply.is_any_error(), "{reply:?}");
                    }
                    assert_eq!(client.read().int(), count);
                }
            });
            (1..=15).for_each(|nth| make_leader(cluster, nth % 3));
            is_over.store(true, Relaxed);
        });
    });
}
