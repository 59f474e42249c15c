//! The admin port asks no less of this machine's users than the ports for clients do.

use std::process::Command;

use holdfast_tests::certificates::{Authority, FILES};
use holdfast_tests::client::Client;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, free_port};
use holdfast_tests::wait::wait_until;

use super::{Admin, BEARER};

/// default:pw
const PASSWORD: &str = "Authorization: Basic ZGVmYXVsdDpwdw==";
const SET: &str = r#"[["SET", "k", "v"]]"#;

#[track_caller]
fn assert_only_metrics(admin: &Admin, headers: &[&str]) {
    let (status, reason) = admin.run(headers, SET);
    assert!(status == 403 && reason.contains("set an admin-token"), "{status} {reason}");
    assert_eq!(admin.post("/break", headers, "{}").0, 403);
    for (path, status) in
        [("/events", 403), ("/status", 200), ("/metrics", 200), ("/health/ready", 200)]
    {
        assert_eq!(admin.get(path, headers).0, status, "{path}");
    }
    assert!(admin.get("/access", headers).1.contains("set an admin-token"));
}

#[test]
fn only_the_token_replaces_a_certificate_or_the_unix_socket() {
    let authority = Authority::new();
    for (raft, has_tls_port) in [("no", false), ("no", true), ("yes", true)] {
        let mut server = Process::new("a server without an open port");
        authority.equip(server.dir(), &authority.issue("server", 2040));
        let (port, raft_port) = (free_port(), free_port());
        let tls_port = if has_tls_port { free_port() } else { 0 };
        let args = format!(
            "--port 0 --bind 127.0.0.1 --tls-port {tls_port} --unixsocket socket --unixsocketperm 700 \
             --admin-port {port} --metrics-token m --raft {raft} --raft-port {raft_port}"
        );
        let mut command = Command::new(Kind::Ours.binary().unwrap());
        server.spawn(command.args(args.split(' ')).args(FILES).current_dir(server.dir()));
        server.wait_logged("Ready to accept connections");
        let mut client = Client::connect_unix(&server.dir().join("socket")).unwrap();
        assert!(raft == "no" || client.line("RAFT.CLUSTER INIT").text().starts_with("OK"));
        let admin = Admin::at(port);
        wait_until("it is ready", || admin.get("/health/ready", &[]).0 == 200);

        assert_only_metrics(&admin, &[]);
        assert!(client.line("CONFIG SET requirepass pw").is_ok());
        assert_only_metrics(&admin, &[PASSWORD]);
        assert!(client.line("CONFIG SET admin-token s3cret").is_ok());
        assert_eq!(admin.run(&[BEARER], SET), (200, r#"["OK"]"#.to_owned()));
        assert!(client.line("ACL SETUSER default off -@all +@admin").is_ok());
        assert_eq!(admin.run(&[BEARER], SET), (200, r#"["OK"]"#.to_owned()));
        assert!(admin.get("/access", &[BEARER]).1.contains(r#""denied":[]"#));
        assert!(client.cmd(&["AUTH", "admin token", ""]).is_error("WRONGPASS"));
        assert!(client.line("ACL SETUSER default on +@all").is_ok());
        assert!(client.line("CONFIG SET tls-auth-clients optional").is_ok());
        assert_eq!(admin.run(&[PASSWORD], SET).0, if has_tls_port { 200 } else { 403 });
    }
}
