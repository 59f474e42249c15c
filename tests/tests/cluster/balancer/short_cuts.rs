//! Workers that give up their pops during a cut that is too short for anybody to drop them.

use std::fs::File;
use std::io::Write;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::thread::{scope, sleep};
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Place};
use holdfast_tests::followers::send;
use holdfast_tests::netns::{Link, Net};
use holdfast_tests::skip;
use holdfast_tests::wait::{wait_until, wait_until_blocked};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Balancer, form, haproxy};

/// The host of the workers and their proxy.
const WORKERS: usize = 3;
const POPS: [&str; 3] = ["LPOP queue:mail", "BRPOP queue:mail 2", "LMPOP 1 queue:mail LEFT"];

struct Stage {
    cluster: Cluster,
    proxy: Balancer,
    net: Net,
}

/// Runs a check on a thread that is on the workers' host.
fn with_stage(check: impl FnOnce(&mut Stage) + Send) {
    let Some(program) = haproxy() else { return };
    let net = match Net::new(WORKERS + 1) {
        Ok(net) => net,
        Err(why) => return skip::unsupported(&format!("faults of links: {why}")),
    };
    let (cluster, endpoints) = form(&net.places(&Place::default())[..WORKERS]);
    let space = File::open(format!("/run/netns/{}", net.space(WORKERS))).unwrap();
    let own = File::open("/proc/thread-self/ns/net").unwrap();
    let enter = |space: &File| {
        move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    };
    scope(|threads| {
        threads.spawn(|| {
            enter(&space);
            let proxy = Balancer::start(program, &endpoints);
            let mut stage = Stage { cluster, proxy, net };
            check(&mut stage);
            enter(&own);
        });
    });
}

impl Stage {
    /// A worker that has been connected for a while, directly to `node` or else through the proxy to the leader.
    fn worker(&self, node: Option<usize>) -> Client {
        let addr = node.map_or(self.proxy.addr, |node| self.cluster.nodes[node].addr());
        let mut worker = None;
        wait_until("a worker is connected", || {
            let client = worker.insert(Client::connect(addr).unwrap());
            client.succeeds("CLIENT SETNAME worker")
                && (node.is_some() || client.info("raft", "raft_role") == "leader")
        });
        worker.unwrap()
    }

    /// Cuts a host off. Meanwhile each worker sends its command, if it has one, and closes after `timeout`.
    fn cut(&mut self, host: usize, mut workers: Vec<(Client, &str)>, timeout: Duration) {
        self.net
            .set_links(|from, to| if [from, to].contains(&host) { Link::CUT } else { Link::UP });
        for (worker, line) in workers.iter_mut().filter(|(_, line)| !line.is_empty()) {
            send(worker, line);
        }
        sleep(timeout);
        drop(workers);
        sleep(timeout / 5);
        self.net.heal();
    }

    /// Workers with each kind of pop, and a job for each.
    fn workers(&mut self, routes: &[Option<usize>]) -> Vec<(Client, &'static str)> {
        let mut producer = self.cluster.client();
        assert!(!producer.line("DEL queue:mail queue:idle").is_any_error());
        let all = routes.iter().flat_map(|route| POPS.map(|pop| (self.worker(*route), pop)));
        all.inspect(|_| assert!(producer.line("RPUSH queue:mail job").int() > 0)).collect()
    }

    fn assert_jobs(&mut self, key: &str, count: usize) {
        wait_until("the workers are gone, and their deliveries have ended", || {
            self.cluster.nodes.iter().all(|node| {
                let client = &mut node.client();
                let list = client.attempt("CLIENT LIST NODE MYSELF");
                list.is_some_and(|list| !list.text().contains("name=worker"))
                    && client.info("stats", "unconfirmed_jobs") == "0"
            })
        });
        wait_until(&format!("{key} has {count} jobs"), || {
            let len = self.cluster.client().attempt(&format!("LLEN {key}"));
            len.is_some_and(|len| len.text() == count.to_string())
        });
    }
}

#[test]
fn a_member_that_is_off_the_network_for_a_moment_loses_no_job() {
    with_stage(|stage| {
        for after_leader in [0, 1] {
            let node = (stage.cluster.leader() + after_leader) % 3;
            let routes = if after_leader == 0 { vec![Some(node), None] } else { vec![Some(node)] };
            let mut workers = stage.workers(&routes);
            let count = workers.len();
            for route in &routes {
                let mut waiting = stage.worker(*route);
                send(&mut waiting, "BRPOP queue:idle 0");
                workers.push((waiting, ""));
            }
            wait_until_blocked(&mut stage.cluster.nodes[node].client(), routes.len());
            stage.cut(node, workers, Duration::from_secs(1));
            // These come before TCP has repeated the closes of the workers that wait.
            let mut producer = stage.cluster.nodes[(node + 1) % 3].client();
            routes.iter().for_each(|_| assert!(producer.line("LPUSH queue:idle job").int() > 0));
            stage.assert_jobs("queue:mail", count);
            stage.assert_jobs("queue:idle", routes.len());
        }
    });
}

#[test]
fn workers_that_are_off_the_network_for_a_moment_lose_no_job() {
    with_stage(|stage| {
        let workers = stage.workers(&[Some(0), Some(1), Some(2), None]);
        let count = workers.len();
        stage.cut(WORKERS, workers, Duration::from_millis(300));
        stage.assert_jobs("queue:mail", count);
    });
}

#[test]
fn a_worker_that_resets_its_connection_before_the_reply_arrives_loses_no_job() {
    with_stage(|stage| {
        let leader = stage.cluster.leader();
        let mut worker = TcpStream::connect(stage.cluster.nodes[leader].addr()).unwrap();
        let mut producer = stage.cluster.nodes[leader].client();
        worker.write_all(b"BRPOP queue:mail 0\r\n").unwrap();
        wait_until_blocked(&mut producer, 1);
        // Its own reset is lost, so the node gets only the one that the reply draws, a round trip later.
        stage.net.set_links(|from, _| if from == WORKERS { Link::CUT } else { Link::UP });
        tokio::net::TcpSocket::from_std_stream(worker).set_zero_linger().unwrap();
        let far = Link::with_round_trip(20);
        stage.net.set_links(|from, to| if [from, to].contains(&WORKERS) { far } else { Link::UP });
        assert_eq!(producer.line("LPUSH queue:mail job").int(), 1);
        stage.assert_jobs("queue:mail", 1);
    });
}
