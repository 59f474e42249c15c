//! Runs one check against every kind of node that a client may meet.

use crate::client::Client;
use crate::cluster::Cluster;
use crate::server::{Kind, Server};

/// Opens a connection to the node under test.
pub type Connect<'a> = &'a (dyn Fn() -> Client + Sync);

/// Runs `check` on one server, and at the leader and a follower of a cluster. Each time it begins
/// without keys. In the end, all members must have the same data.
///
/// # Panics
/// If a server does not start, or the members differ.
pub fn each_mode(args: &[&str], check: impl Fn(Connect<'_>)) {
    let run = |addr| {
        let connect = move || Client::connect(addr).expect("a connection");
        assert!(connect().line("FLUSHALL").is_ok());
        check(&connect);
    };
    let server = Server::start(Kind::Ours, args);
    run(server.addr());
    drop(server);
    let mut cluster = Cluster::new(3, args);
    for offset in 0..2 {
        let leader = cluster.leader();
        run(cluster.nodes[(leader + offset) % 3].addr());
        cluster.assert_alike();
    }
}
