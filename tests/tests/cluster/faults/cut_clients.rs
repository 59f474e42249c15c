//! The link between clients and their node is cut, while the cluster is healthy.
#![allow(clippy::unwrap_used)]

use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::thread::{scope, sleep};
use std::time::Duration;

use holdfast_tests::client::{Client, encode};
use holdfast_tests::cluster::{Cluster, Node, Place};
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

#[test]
fn a_write_that_a_cut_has_held_runs_only_if_its_client_is_still_there() {
    from_another_host(|net, addr, mut observer| {
        let mut idle: Vec<_> = (0..IDLE_CLIENTS).map(|_| named(addr, "idle")).collect();
        let mut patient = named(addr, "patient");
        let leaving = [1, 100, 3_000, 30_000].map(|count| (named(addr, "leaving"), count));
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
