//! A cluster of three nodes whose leader dies or hangs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread::JoinHandle;

use holdfast_tests::client::Client;
use holdfast_tests::followers::{followers, receive, send, with_three};
use holdfast_tests::wait::wait_until;

/// Writes that are under way when their leader is lost get their true replies from the next one:
/// none runs twice, is lost, or stays unknown.
#[test]
fn writes_outlive_their_leader() {
    const CLIENTS: usize = 4;
    with_three(|cluster| {
        for (round, signal) in ["STOP", "KILL", "STOP"].into_iter().enumerate() {
            let leader = cluster.leader();
            let place = followers(cluster)[0];
            let mut clients: Vec<Client> =
                (0..CLIENTS).map(|_| cluster.nodes[place].client()).collect();
            let stop = Arc::new(AtomicBool::new(false));
            let counts: Arc<[AtomicI64; CLIENTS]> = Arc::default();
            let writers: Vec<_> = (clients.drain(..).enumerate())
                .map(|(nth, mut client)| {
                    let (stop, counts) = (Arc::clone(&stop), Arc::clone(&counts));
                    std::thread::spawn(move || {
                        let key = format!("{round}:{nth}");
                        while !stop.load(Relaxed) {
                            let count = counts[nth].load(Relaxed) + 1;
                            // In a pipeline, as one group of proposals.
                            send(&mut client, &format!("INCR {key}"));
                            send(&mut client, &format!("RPUSH list:{key} {count}"));
                            assert_eq!(receive(&mut client, "INCR").int(), count);
                            assert_eq!(receive(&mut client, "RPUSH").int(), count);
                            counts[nth].store(count, Relaxed);
                        }
                    })
                })
                .collect();
            let all_go_on = || {
                let before: Vec<i64> = counts.iter().map(|count| count.load(Relaxed)).collect();
                wait_until("each client writes on, or one has got a wrong reply", || {
                    let mut counts = counts.iter().zip(&before);
                    writers.iter().any(JoinHandle::is_finished)
                        || counts.all(|(count, before)| count.load(Relaxed) > before + 20)
                });
            };
            all_go_on();
            match signal {
                "STOP" => cluster.nodes[leader].signal(signal),
                _ => cluster.nodes[leader].kill(),
            }
            all_go_on();
            stop.store(true, Relaxed);
            writers.into_iter().for_each(|writer| writer.join().unwrap());
            match signal {
                "STOP" => cluster.nodes[leader].signal("CONT"),
                _ => cluster.nodes[leader].start(),
            }
            cluster.assert_alike();
        }
    });
}
