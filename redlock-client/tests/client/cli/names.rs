//! Host names that have several addresses, or whose look-up is slow.

use std::net::Ipv4Addr;

use holdfast_tests::{skip, slow_names};
use tokio::net::TcpSocket;
use tokio::process::Command;

use crate::common::eventually_async;
use crate::common::server::{Server, cluster, our_binary, ours};

#[tokio::test]
async fn a_slow_look_up_is_not_part_of_the_connect_timeout() {
    let server = cluster(1, 1).await.remove(0);
    let environment = match slow_names::environment(server.dir()) {
        Ok(environment) => environment,
        Err(why) => return skip::unsupported(&format!("slow look-ups: {why}")),
    };
    slow_names::set_delay(server.dir(), 2000);
    let url = format!("redis://{}:{}", slow_names::name_of(Ipv4Addr::LOCALHOST), server.port);
    let run = |options: &[&str]| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
        program.envs(environment.clone()).args(["--nodes", &url, "--node-timeout", "2s"]);
        program.args(options).args(["--", "true"]).output()
    };
    let outputs =
        tokio::join!(run(&["--wait", "0", "a"]), run(&["--cluster", "--wait", "20s", "b"]));
    for output in <[_; 2]>::from(outputs).map(Result::unwrap) {
        assert!(output.status.success(), "{output:?}");
    }
}

#[tokio::test]
async fn a_slow_look_up_does_not_keep_a_waiter_out_of_the_queue() {
    let server = ours(1).await.remove(0);
    let environment = match slow_names::environment(server.dir()) {
        Ok(environment) => environment,
        Err(why) => return skip::unsupported(&format!("slow look-ups: {why}")),
    };
    slow_names::set_delay(server.dir(), 150);
    server.call("LOCK.ACQUIRE k other 600000").await;
    let url = format!("redis://{}:{}", slow_names::name_of(Ipv4Addr::LOCALHOST), server.port);
    let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast-lock"));
    program.envs(environment).args(["--nodes", &url, "--wait", "30s", "k", "--", "true"]);
    let mut waiter = program.kill_on_drop(true).spawn().unwrap();
    let is_queued = async || server.call("INFO clients").await.contains("blocked_clients:1");
    eventually_async("it waits in the queue", is_queued).await;
    server.call("LOCK.RELEASE k other").await;
    assert!(waiter.wait().await.unwrap().success());
}

/// The program gets its own `/etc/hosts` in a mount namespace.
#[tokio::test]
async fn a_silent_address_does_not_hide_the_others_of_its_name() {
    let server = Server::start(&our_binary(), &["--bind", "127.0.0.1", "127.0.0.6"]).await;
    // These are equally far from the source address, so the resolver keeps their order.
    let hosts = "127.0.0.4 locks.test\n127.0.0.5 locks.test\n127.0.0.6 locks.test\n";
    std::fs::write(server.dir().join("hosts"), hosts).unwrap();
    let with_hosts = |program: &str| {
        let mut command = Command::new("unshare");
        command.args([
            "-m",
            "sh",
            "-c",
            "mount --bind hosts /etc/hosts && exec \"$@\"",
            "sh",
            program,
        ]);
        command.env("RESOLV_MULTI", "on").current_dir(server.dir());
        command
    };
    if !with_hosts("true").output().await.is_ok_and(|output| output.status.success()) {
        return skip::unsupported("a name with several addresses needs a mount namespace");
    }
    let silent = TcpSocket::new_v4().unwrap();
    silent.bind(([127, 0, 0, 4], server.port).into()).unwrap();
    let _silent = silent.listen(0).unwrap();
    // The first run connects and gets no answer. That fills the backlog, so the second cannot connect.
    for _ in 0..2 {
        let mut program = with_hosts(env!("CARGO_BIN_EXE_holdfast-lock"));
        program.args(["--nodes", &format!("redis://locks.test:{}", server.port)]);
        let output = program.args(["--wait", "0", "k", "--", "true"]).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
