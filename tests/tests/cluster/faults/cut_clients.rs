//! The link between clients and their node is cut, while the cluster is healthy.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::cluster::{Cluster, Node, Place};
use holdfast_tests::firewall::{self, Filter};
use holdfast_tests::followers::{receive, send};
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const NODE: usize = 0;
const CLIENTS: usize = 1;
/// TCP delivers what was sent at its beginning only after 13 s, which is later than the guarantees allow.
const CUT: Duration = Duration::from_secs(7);
/// More than the node probes all the time.
const IDLE_CLIENTS: usize = 20;

/// Runs a check with the address of a member, on a thread that is on another host.
fn from_another_host(check: impl FnOnce(&mut Net, SocketAddr, Client) + Send) {
    let mut net = match Net::new(2) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("a cut link to a client: {why}")),
    };
    let cluster = Cluster::form([Node::at(&net.places(&Place::default())[NODE], &[])].into_iter());
    let (addr, observer) = (cluster.nodes[0].addr(), cluster.nodes[0].client());
    let space = File::open(format!("/run/netns/{}", net.space(CLIENTS))).unwrap();
    scope(|threads| {
        threads.spawn(|| {
            move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            check(&mut net, addr, observer);
        });
    });
}

fn named(addr: SocketAddr, name: &str) -> Client {
    let mut client = Client::connect(addr).unwrap();
    assert!(client.cmd(&["CLIENT", "SETNAME", name]).is_ok());
    client
}

/// Filters what the node gets from the clients. Reports it and returns `false` if this machine cannot.
fn filter_clients(net: &Net, filter: Filter) -> bool {
    let outcome = firewall::set(net, NODE, &[Filter::Open, filter]);
    outcome.map_err(|why| skip::missing_tool(&format!("a firewall: {why}"))).is_ok()
}

/// How many packets have reached the host of this thread.
fn packets_received() -> u64 {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    devices.split_once("eth0:").unwrap().1.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn a_write_that_a_cut_has_held_runs_only_if_its_client_is_still_there() {
    from_another_host(|net, addr, mut observer| {
        let mut idle: Vec<_> = (0..IDLE_CLIENTS).map(|_| named(addr, "idle")).collect();
        let mut patient = named(addr, "patient");
        // The longest pipeline has the 400 kB that the guarantees name.
        let leaving = [1, 100, 3_000, 13_800].map(|count| (named(addr, "leaving"), count));
        net.set_links(|_, _| Link::CUT);
        send(&mut patient, "SET stayed 1");
        scope(|threads| {
            for (mut client, count) in leaving {
                threads.spawn(move || client.send_raw(&encode(&["SET", "k", "old"]).repeat(count)));
            }
            sleep(CUT);
            assert!(observer.line("SET k new").is_ok());
            net.heal();
        });
        assert!(receive(&mut patient, "the write of the client that has stayed").is_ok());
        wait_until("the others are gone", || {
            !observer.line("CLIENT LIST").text().contains("leaving")
        });
        assert_eq!(observer.line("GET k").text(), "new");
        idle.iter_mut().for_each(|client| send(client, "PING"));
        idle.iter_mut().for_each(|client| assert_eq!(client.read().text(), "PONG"));
    });
}

#[test]
fn a_write_behind_a_firewall_that_passes_only_new_connections_does_not_land_late() {
    from_another_host(|net, addr, mut observer| {
        let _idle: Vec<_> = (0..10 * IDLE_CLIENTS).map(|_| named(addr, "idle")).collect();
        let mut leaving = named(addr, "leaving");
        if !filter_clients(net, Filter::DropsEstablished) {
            return;
        }
        send(&mut leaving, "SET k old");
        drop(leaving);
        let mut newer = named(addr, "newer");
        sleep(CUT);
        assert!(newer.line("SET k new").is_ok());
        assert!(filter_clients(net, Filter::Open));
        wait_until("it is gone", || !observer.line("CLIENT LIST").text().contains("leaving"));
        assert_eq!(newer.line("GET k").text(), "new");
    });
}

#[test]
fn clients_that_are_still_there_after_a_cut_get_their_replies_soon() {
    /// A little less than the second after which many clients give up.
    const TIMEOUT: Duration = Duration::from_millis(950);
    from_another_host(|net, addr, _| {
        let mut frozen = [(); 3].map(|()| named(addr, "frozen"));
        let mut busy = named(addr, "busy");
        net.set_links(|_, _| Link::CUT);
        sleep(CUT);
        net.heal();
        // A slow machine may delay one of them.
        assert!(frozen.iter_mut().any(|client| {
            send(client, "RPUSH jobs job");
            matches!(client.receive(TIMEOUT), Received::Reply(_))
        }));
        let writes = encode(&["SET", "k", &"v".repeat(1000)]).repeat(10);
        let is_answered = (0..100).any(|_| {
            busy.send_raw(&writes).unwrap();
            matches!(busy.receive(Duration::from_millis(50)), Received::Reply(_))
        });
        assert!(is_answered, "no reply comes while the client keeps sending");
    });
}

#[test]
fn one_dead_connection_causes_no_probes_of_all_others() {
    const PACKETS_PER_S_MAX: u64 = 25;
    from_another_host(|net, addr, _| {
        let _dead = named(addr, "dead");
        if !filter_clients(net, Filter::DropsEstablished) {
            return;
        }
        let _idle: Vec<_> = (0..300).map(|_| named(addr, "idle")).collect();
        let began = Instant::now();
        let before = packets_received();
        sleep(CUT);
        let packets = packets_received() - before;
        assert!(packets < PACKETS_PER_S_MAX * began.elapsed().as_secs(), "{packets} packets");
    });
}

#[test]
fn a_slow_reader_that_misses_two_probes_of_its_window_is_not_cut() {
    const LEN: usize = 8 << 20;
    from_another_host(|net, addr, mut observer| {
        assert!(observer.cmd(&["SET", "large", &"v".repeat(LEN)]).is_ok());
        let mut slow_reader = named(addr, "slow");
        send(&mut slow_reader, "GET large");
        // The kernel probes after about 1.7, 3.4 and 6.8 s.
        for (link, ms) in [(Link::UP, 2500), (Link::CUT, 1500), (Link::UP, 2000), (Link::CUT, 2000)]
        {
            net.set_links(|_, _| link);
            sleep(Duration::from_millis(ms));
        }
        net.heal();
        send(&mut slow_reader, "RPUSH jobs last");
        slow_reader.finish_sending();
        assert_eq!(slow_reader.read().text().len(), LEN);
        assert_eq!(slow_reader.read().int(), 1);
    });
}

#[test]
fn the_last_release_of_a_client_that_has_left_still_runs() {
    from_another_host(|net, addr, mut observer| {
        let last_words = [
            ("plain", "LOCK.RELEASE plain me\r\n", 0),
            ("renewed", "LOCK.RENEW renewed me 600000\r\nlock.release renewed me\r\n", 0),
            ("mixed", "SET k old\r\nLOCK.RELEASE mixed me\r\n", 1),
        ];
        let holders = last_words.map(|(lock, words, _)| {
            let mut client = named(addr, "leaving");
            assert!(client.cmd(&["LOCK.ACQUIRE", lock, "me", "600000"]).elements()[0].int() > 0);
            (client, words)
        });
        net.set_links(|_, _| Link::CUT);
        for (mut client, words) in holders {
            client.send_raw(words.as_bytes()).unwrap();
        }
        sleep(CUT);
        net.heal();
        wait_until("all are gone", || !observer.line("CLIENT LIST").text().contains("leaving"));
        for (lock, _, left) in last_words {
            assert_eq!(observer.cmd(&["EXISTS", lock, "k"]).int(), left, "{lock}");
        }
    });
}

#[test]
fn idle_clients_and_slow_readers_on_a_lossy_link_lose_nothing() {
    const LEN: usize = 8 << 20;
    from_another_host(|net, addr, mut observer| {
        assert!(observer.cmd(&["SET", "large", &"v".repeat(LEN)]).is_ok());
        let mut slow_reader = named(addr, "slow");
        send(&mut slow_reader, "GET large");
        let idle: Vec<_> = (0..IDLE_CLIENTS).map(|_| TcpStream::connect(addr).unwrap()).collect();
        net.set_links(|_, _| Link { loss_percent: 3, ..Link::UP });
        sleep(2 * CUT);
        net.heal();
        for mut stream in idle {
            std::io::Write::write_all(&mut stream, &encode(&["INCR", "n"])).unwrap();
        }
        send(&mut slow_reader, "INCR n");
        slow_reader.finish_sending();
        assert_eq!(slow_reader.read().text().len(), LEN);
        assert!(slow_reader.read().int() > 0);
        wait_until("all have run", || observer.line("GET n").int() == IDLE_CLIENTS as i64 + 1);
    });
}
