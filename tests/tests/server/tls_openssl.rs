//! Certificates as the short recipes for `openssl` make them, with `redis-cli` as the client.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::process::Command;

use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";

/// A directory with certificates. Each is `NAME.pem`, with its key in `NAME.key`.
struct Files(Process);

impl Files {
    /// `None`, reported loudly, if a program is missing.
    fn new() -> Option<Self> {
        let runs = |program, flag| Command::new(program).arg(flag).output().is_ok();
        if !runs("openssl", "version") || !runs("redis-cli", "--version") {
            skip::missing_tool("certificates of OpenSSL: openssl or redis-cli is missing");
            return None;
        }
        Some(Self(Process::new("certificates")))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.dir().join(name)
    }

    fn openssl(&self, line: &str) {
        let mut command = Command::new("openssl");
        let done = command.args(line.split(' ')).current_dir(self.0.dir()).output().unwrap();
        assert!(done.status.success(), "{line}: {}", String::from_utf8_lossy(&done.stderr));
    }

    fn self_signed(&self, name: &str, subject: &str, key: &str) {
        self.openssl(&format!(
            "req -x509 {key} -nodes -subj /CN={subject} -keyout {name}.key -out {name}.pem"
        ));
    }

    /// Without extensions, OpenSSL before 3.2 makes a certificate of version 1.
    fn issue(&self, name: &str, issuer: &str, options: &str) {
        self.openssl(&format!(
            "req {P256} -nodes -subj /CN={name} -keyout {name}.key -out request"
        ));
        self.openssl(&format!(
            "x509 -req -in request -CA {issuer}.pem -CAkey {issuer}.key -set_serial 1 {options} -out \
             {name}.pem"
        ));
    }

    fn directives(&self, own: &str, authority: &str) -> Vec<String> {
        let files = [("cert", own, "pem"), ("key", own, "key"), ("ca-cert", authority, "pem")];
        let directive = |(kind, name, ending)| {
            let path = self.path(&format!("{name}.{ending}"));
            [format!("--tls-{kind}-file"), path.display().to_string()]
        };
        files.into_iter().flat_map(directive).collect()
    }

    /// What redis-cli prints, with the certificate `own`.
    fn ask(&self, port: u16, (own, authority): (&str, &str), line: &str) -> String {
        let options = format!(
            "--tls -p {port} --cacert {authority}.pem --cert {own}.pem --key {own}.key {line}"
        );
        let mut command = Command::new("redis-cli");
        let done = command.args(options.split(' ')).current_dir(self.0.dir()).output().unwrap();
        String::from_utf8_lossy(&done.stdout).trim().to_owned()
    }

    fn server(&self, own: &str, authority: &str, more: &[&str]) -> (Server, u16) {
        let port = free_port();
        let (text, files) = (port.to_string(), self.directives(own, authority));
        let args = [&words(&files)[..], &["--tls-port", &text], more].concat();
        (Server::start(Kind::Ours, &args), port)
    }
}

fn words(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}

#[test]
fn certificates_of_version_1_are_served_and_checked() {
    let Some(files) = Files::new() else { return };
    files.self_signed("ca", "authority", "-newkey rsa:2048");
    files.issue("server", "ca", "-days 2");
    files.issue("alice", "ca", "-days 2");
    files.issue("expired", "ca", "-days -1");
    files.self_signed("impostor", "authority", "-newkey rsa:2048");
    files.issue("forged", "impostor", "-days 2");
    std::fs::write(files.path("may-sign"), "basicConstraints=CA:TRUE").unwrap();
    files.issue("intermediate", "ca", "-days 2 -extfile may-sign");
    // The first may sign certificates, the second may not.
    for (name, issuer) in [("indirect", "intermediate"), ("unauthorized", "alice")] {
        files.issue(name, issuer, "-days 2");
        let read = |name| std::fs::read(files.path(&format!("{name}.pem"))).unwrap();
        std::fs::write(files.path(&format!("{name}.pem")), [read(name), read(issuer)].concat())
            .unwrap();
    }
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        let more = ["--tls-protocols", protocol, "--tls-auth-clients-user", "CN"];
        let (server, port) = files.server("server", "ca", &more);
        assert!(server.client().line("ACL SETUSER alice on +@all").is_ok());
        let whoami = |own| files.ask(port, (own, "ca"), "ACL WHOAMI");
        assert_eq!([whoami("alice"), whoami("indirect")], ["alice", "default"], "{protocol}");
        for own in ["expired", "forged", "unauthorized", "impostor"] {
            assert_eq!(whoami(own), "", "{protocol} {own}");
        }
    }
}

#[test]
fn one_self_signed_certificate_serves_both_sides() {
    let Some(files) = Files::new() else { return };
    files.self_signed("both", "localhost", P256);
    files.self_signed("other", "localhost", P256);
    let (_server, port) = files.server("both", "both", &[]);
    assert_eq!(files.ask(port, ("both", "both"), "PING"), "PONG");
    assert_eq!(files.ask(port, ("other", "both"), "PING"), "");
}

#[test]
fn members_accept_such_certificates_and_sentinel_names_their_tls_ports() {
    let Some(files) = Files::new() else { return };
    files.self_signed("ca", "authority", P256);
    files.issue("member", "ca", "-days 2");
    let ports = [free_port(), free_port()];
    let nodes = [("ca", ports[0]), ("member", ports[1])].map(|(own, port)| {
        let (directives, port) = (files.directives(own, "ca"), port.to_string());
        let more = ["--raft-tls", "yes", "--sentinel", "yes"];
        Node::new(&[&words(&directives)[..], &["--tls-port", &port], &more].concat())
    });
    let mut cluster = Cluster::form(nodes.into_iter());
    let leader = cluster.leader();
    let follower = 1 - leader;
    assert_eq!(files.ask(ports[follower], ("member", "ca"), "SET k v"), "OK");
    let question = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
    holdfast_tests::wait::wait_until("the TLS port is named", || {
        files.ask(ports[follower], ("member", "ca"), question)
            == format!("127.0.0.1\n{}", ports[leader])
    });
    let plain = cluster.nodes[follower].client().line(question).texts();
    assert_eq!(plain[1], cluster.nodes[leader].port.to_string());
}

#[test]
fn an_unsupported_key_is_named_with_the_command_for_a_good_one() {
    let Some(files) = Files::new() else { return };
    let keys = [
        ("-newkey ec -pkeyopt ec_paramgen_curve:P-521", "ECDSA P-521"),
        ("-newkey rsa:1024", "RSA with 1024 bits"),
        ("-newkey ed448", "Ed448"),
    ];
    let check = |own| {
        let mut command = Command::new(Kind::Ours.binary().unwrap());
        command.args(["--check", "--tls-port", "6380"]).args(files.directives(own, own));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    let mut said = String::new();
    for (key, name) in keys {
        files.self_signed("odd", "localhost", key);
        said = check("odd");
        assert!(said.contains(&format!("odd.pem cannot be used: its key is {name}")), "{said}");
    }
    let advice = said.split("'openssl ").nth(1).and_then(|rest| rest.split('\'').next()).unwrap();
    files.openssl(&advice.replace("NEWFILE", "good.key"));
    files.openssl("req -x509 -key good.key -subj /CN=localhost -out good.pem");
    let (_server, port) = files.server("good", "good", &[]);
    assert_eq!(files.ask(port, ("good", "good"), "PING"), "PONG");
    let (server, _) = files.server("good", "odd", &[]);
    server.wait_logged("odd.pem cannot be used: its key is Ed448");
}
