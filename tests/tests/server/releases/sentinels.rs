//! The Sentinel of a source fails over while this server replicates it.

use std::path::Path;

use holdfast_tests::cluster::Cluster;
use holdfast_tests::samples::catch_up;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use super::{all_releases, attach, start, version};

/// A master with a replica of its own release, which Sentinel likes less than one with the default
/// priority.
struct Pair {
    master: Server,
    replica: Server,
}

impl Pair {
    fn new(program: &Path) -> Self {
        let (master, replica) = (start(program), start(program));
        assert!(master.client().line("SET k before").is_ok());
        assert!(replica.client().line("CONFIG SET replica-priority 200").is_ok());
        attach(&mut replica.client(), &master);
        Self { master, replica }
    }

    /// Lets a Sentinel that knows both replicas fail over. Returns the port of the new master once
    /// Sentinel has told its clients. For a replica that does not follow, it waits three minutes.
    fn fail_over(&self, program: &Path) -> u16 {
        let conf = self.master.dir().join("sentinel.conf");
        let old = self.master.addr().port();
        std::fs::write(&conf, format!("sentinel monitor m 127.0.0.1 {old} 1\n")).unwrap();
        let sentinel = Server::start_release(program, &[conf.to_str().unwrap(), "--sentinel"]);
        let mut client = sentinel.client();
        wait_until("Sentinel has asked both replicas", || {
            let replicas = client.line("SENTINEL REPLICAS m");
            let is_up = |replica: &&Reply| field(replica, "master-link-status") == "ok";
            replicas.elements().iter().filter(is_up).count() == 2
        });
        wait_until("the failover begins", || client.line("SENTINEL FAILOVER m").is_ok());
        let mut port = old;
        wait_until("the failover has ended", || {
            port = field(&client.line("SENTINEL MASTER m"), "port").parse().unwrap();
            port != old
        });
        port
    }
}

fn field(pairs: &Reply, name: &str) -> String {
    let texts = pairs.texts();
    texts.as_chunks::<2>().0.iter().find(|[key, _]| key == name).unwrap()[1].clone()
}

/// Runs a check for all releases at once, because Sentinel mostly waits.
fn with_each_release(check: impl Fn(&Path) + Sync) {
    let programs = all_releases();
    std::thread::scope(|scope| {
        for program in &programs {
            scope.spawn(|| check(program));
        }
    });
}

#[test]
fn one_server_is_promoted_wholly_unless_its_source_could_not_follow_it() {
    with_each_release(|program| {
        let (pair, server) = (Pair::new(program), Server::start(Kind::Ours, &[]));
        attach(&mut server.client(), &pair.master);
        let (master, replica) = match version(&mut pair.master.client()) >= (7, 0) {
            true => (&server, &pair.replica),
            false => (&pair.replica, &server),
        };
        assert_eq!(pair.fail_over(program), master.addr().port());
        assert_eq!(master.client().line("APPEND k after").int(), 11);
        catch_up(&mut master.client(), &mut replica.client());
        assert_eq!(replica.client().line("GET k").text(), "beforeafter");
    });
}

#[test]
fn a_cluster_is_not_chosen_and_follows_the_new_master() {
    with_each_release(|program| {
        let (pair, mut cluster) = (Pair::new(program), Cluster::new(1, &[]));
        attach(&mut cluster.client(), &pair.master);
        assert_eq!(pair.fail_over(program), pair.replica.addr().port());
        let (mut theirs, mut ours) = (pair.replica.client(), cluster.client());
        assert_eq!(theirs.line("APPEND k after").int(), 11);
        catch_up(&mut theirs, &mut ours);
        assert_eq!(ours.line("GET k").text(), "beforeafter");
    });
}
