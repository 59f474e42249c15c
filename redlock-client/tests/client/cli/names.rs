//! A name with several addresses. The program gets its own `/etc/hosts` in a mount namespace.

use holdfast_tests::skip;
use tokio::net::TcpSocket;
use tokio::process::Command;

use crate::common::server::{Server, our_binary};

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
