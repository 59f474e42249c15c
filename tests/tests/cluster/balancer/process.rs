//! HAProxy's own process: its user, and its end after a reload.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use holdfast_tests::wait::{TIME_LIMIT, wait_until};

use super::{Balancer, CONFIGURATION, NAMES, NameServer, haproxy};

/// A single server, and the configuration in which it stands in for every node.
fn single_server() -> (Server, String) {
    let admin_port = free_port().to_string();
    let server = Server::start(Kind::Ours, &["--admin-port", &admin_port]);
    let own = format!("{} port {admin_port}", server.addr());
    let mut text = CONFIGURATION.to_owned();
    for name in NAMES {
        text = text.replace(&format!("{name}.example.com:6379 port 9121"), &own);
    }
    (server, text)
}

#[test]
fn haproxy_leaves_no_client_with_the_old_process_after_a_reload() {
    let Some(program) = haproxy() else { return };
    let (_server, text) = single_server();
    let mut balancer = Balancer::run(&mut Command::new(program), &text, &NameServer::start());
    let mut connection = None;
    wait_until("a connection reaches the server", || {
        connection = balancer.connect();
        connection.is_some()
    });
    // A reload sends this signal to the old process.
    balancer.process.signal("USR1");
    assert!(connection.unwrap().0.closed_within(TIME_LIMIT));
    assert_eq!(balancer.process.wait_exit(TIME_LIMIT), Some(0));
}

/// `tree::documents` starts it as Debian's service does.
#[test]
fn haproxy_starts_as_another_user_whatever_its_home() {
    let Some(program) = haproxy() else { return };
    if std::fs::metadata("/proc/self").unwrap().uid() != 0 {
        return skip::unsupported("HAProxy as another user: this needs root");
    }
    let (_server, text) = single_server();
    for home in [Some("/root"), None] {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", "4321", "--regid", "4321", "--clear-groups", program, "-dW"]);
        command.env_remove("HOME").envs(home.map(|home| ("HOME", home)));
        let balancer = Balancer::run(&mut command, &text, &NameServer::start());
        wait_until("a connection reaches the server", || balancer.connect().is_some());
        let process = std::fs::metadata(format!("/proc/{}", balancer.process.pid())).unwrap();
        assert_eq!((process.uid(), process.gid()), (4321, 4321));
    }
}
