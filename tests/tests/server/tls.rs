//! TLS for clients and between members, with certificates made for the test.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_tests::certificates::{Authority, FILES, Pair};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::server::{Kind, Server, free_port};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::{Reply, decode};
use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

struct TlsClient(StreamOwned<ClientConnection, TcpStream>);

impl TlsClient {
    fn connect(port: u16, authority: &Authority, own: Option<&Pair>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
        #[expect(deprecated, reason = "rustls prefers aws-lc, which is much harder to build")]
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match own {
            None => builder.with_no_client_auth(),
            Some(pair) => {
                let cert = CertificateDer::from_pem_slice(pair.cert.as_bytes()).unwrap();
                let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap();
                builder.with_client_auth_cert(vec![cert], key).unwrap()
            }
        };
        let name = ServerName::try_from("localhost").unwrap();
        let connection = ClientConnection::new(Arc::new(config), name).unwrap();
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        Self(StreamOwned::new(connection, socket))
    }

    /// Sends a command and returns its reply.
    fn ask(&mut self, command: &[u8]) -> io::Result<Reply> {
        Ok(self.ask_all(command, 1)?.remove(0))
    }

    /// Sends `count` commands at once and returns their replies.
    fn ask_all(&mut self, commands: &[u8], count: usize) -> io::Result<Vec<Reply>> {
        self.0.write_all(commands)?;
        self.0.flush()?;
        let (mut received, mut at, mut replies) = (Vec::new(), 0, Vec::new());
        let mut part = vec![0; 1 << 20];
        while replies.len() < count {
            match self.0.read(&mut part)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => received.extend_from_slice(&part[..len]),
            }
            while let Some((reply, len)) = decode(&received[at..]).map_err(io::Error::other)? {
                replies.push(reply);
                at += len;
            }
        }
        Ok(replies)
    }

    fn server_certificate(&self) -> Vec<u8> {
        self.0.conn.peer_certificates().unwrap()[0].to_vec()
    }
}

#[test]
fn clients_need_a_valid_certificate_and_can_log_in_with_it() {
    let authority = Authority::new();
    let alice = ["--user", "alice", "on", "nopass", "+@all", "~*"];
    let args = [&["--tls-auth-clients-user", "CN"][..], &alice].concat();
    let (server, port) = authority.server(&authority.issue("server", 2040), &args);
    let connect = |own: Option<&Pair>| TlsClient::connect(port, &authority, own);

    let whoami = |pair: Pair| connect(Some(&pair)).ask(b"ACL WHOAMI\r\n").unwrap().text();
    assert_eq!(whoami(authority.issue("alice", 2040)), "alice");
    assert_eq!(whoami(authority.issue("bob", 2040)), "default");

    assert!(connect(None).ask(b"PING\r\n").is_err(), "without a certificate");
    let expired = authority.issue("alice", 2020);
    assert!(connect(Some(&expired)).ask(b"PING\r\n").is_err(), "with an expired one");
    let strange = Authority::new().issue("alice", 2040);
    assert!(connect(Some(&strange)).ask(b"PING\r\n").is_err(), "of another authority");

    let mut plain = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
    plain.write_all(b"PING\r\n").unwrap();
    let mut told = String::new();
    plain.read_to_string(&mut told).unwrap();
    assert_eq!(told, "-ERR this port accepts only TLS connections\r\n");
    let plain_port = server.addr().port();
    assert!(TlsClient::connect(plain_port, &authority, None).ask(b"PING\r\n").is_err());
    assert!(server.client().line("PING").text() == "PONG", "the server still serves");
}

#[test]
fn large_values_and_pipelines_pass() {
    let authority = Authority::new();
    let args = ["--tls-auth-clients", "no"];
    let (_server, port) = authority.server(&authority.issue("server", 2040), &args);
    let mut client = TlsClient::connect(port, &authority, None);
    let value = vec![b'x'; 20 << 20];
    let mut command = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).into_bytes();
    command.extend_from_slice(&value);
    command.extend_from_slice(b"\r\n");
    assert!(client.ask(&command).unwrap().is_ok());
    assert_eq!(client.ask(b"GET k\r\n").unwrap(), Reply::Bulk(value));
    let replies = client.ask_all("INCR n\r\n".repeat(10_000).as_bytes(), 10_000).unwrap();
    assert_eq!(replies.last().unwrap().int(), 10_000);
}

#[test]
fn a_replaced_certificate_is_used_and_no_connection_is_lost() {
    let authority = Authority::new();
    let args = ["--tls-auth-clients", "no"];
    let (server, port) = authority.server(&authority.issue("server", 2040), &args);
    let mut old = TlsClient::connect(port, &authority, None);
    assert_eq!(old.ask(b"PING\r\n").unwrap().text(), "PONG");
    assert_eq!(server.client().info("tls", "tls_server_cert_expire_time"), "2208988800");

    // Only the certificate: it does not match the key, so the old pair stays in use.
    let next = authority.issue("server", 2041);
    fs::write(server.dir().join("cert.pem"), &next.cert).unwrap();
    server.signal("HUP");
    server.wait_logged("does not belong to the certificate");
    let mut between = TlsClient::connect(port, &authority, None);
    assert_eq!(between.ask(b"PING\r\n").unwrap().text(), "PONG");
    assert_eq!(between.server_certificate(), old.server_certificate());

    fs::write(server.dir().join("key.pem"), &next.key).unwrap();
    // Without a signal: the server looks at the files by itself.
    wait_until("new connections get the new certificate", || {
        let mut new = TlsClient::connect(port, &authority, None);
        new.ask(b"PING\r\n").unwrap();
        new.server_certificate() != old.server_certificate()
    });
    assert_eq!(old.ask(b"PING\r\n").unwrap().text(), "PONG");

    let reply = server.client().line("CONFIG SET tls-key-file nosuch.pem");
    assert!(reply.text().contains("nosuch.pem cannot be used"), "{reply:?}");
    assert_eq!(old.ask(b"PING\r\n").unwrap().text(), "PONG");
}

#[test]
fn a_key_of_another_certificate_ends_the_start() {
    let authority = Authority::new();
    let (mut server, port) = authority.server(&authority.issue("server", 2040), &[]);
    server.crash();
    fs::write(server.dir().join("key.pem"), authority.issue("other", 2040).key).unwrap();
    let port = port.to_string();
    let args = [&FILES[..], &["--tls-port", &port]].concat();
    let log = server.start_again(&args).unwrap_err();
    assert!(log.contains("the key key.pem does not belong to the certificate cert.pem"), "{log}");
    assert_eq!(server.wait_exit(Duration::from_secs(10)), Some(1));
}

#[test]
fn the_log_warns_before_a_certificate_expires() {
    let authority = Authority::new();
    let day = Duration::from_secs(86_400);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let soon = date_time_ymd(1970, 1, 1) + (now + 10 * day + day / 2);
    let pair = authority.issue_with("server", |params| params.not_after = soon);
    let (server, _) = authority.server(&pair, &[]);
    server.wait_logged("the TLS certificate cert.pem expires in 10 days");
}

fn has_redis_cli_with_tls() -> bool {
    let help = Command::new("redis-cli").arg("--help").output();
    let help = help.map(|told| [told.stdout, told.stderr].concat()).unwrap_or_default();
    let has_tls = String::from_utf8_lossy(&help).contains("--tls");
    if !has_tls {
        skip::missing_tool("no redis-cli with TLS");
    }
    has_tls
}

#[test]
fn redis_cli_connects() {
    if !has_redis_cli_with_tls() {
        return;
    }
    let authority = Authority::new();
    let (server, port) = authority.server(&authority.issue("server", 2040), &[]);
    let own = authority.issue("client", 2040);
    fs::write(server.dir().join("client.pem"), own.cert).unwrap();
    fs::write(server.dir().join("client.key"), own.key).unwrap();
    let told = Command::new("redis-cli")
        .current_dir(server.dir())
        .args(["-h", "localhost", "-p", &port.to_string(), "--tls", "--cacert", "ca.pem"])
        .args(["--cert", "client.pem", "--key", "client.key", "PING"])
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&told.stdout), "PONG\n", "{told:?}");
}

#[test]
fn the_admin_port_accepts_https() {
    let authority = Authority::new();
    let admin = free_port();
    let text = admin.to_string();
    let args = ["--admin-port", &text];
    let (_server, _) = authority.server(&authority.issue("server", 2040), &args);
    let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let mut page = String::new();
    let mut client = TlsClient::connect(admin, &authority, None);
    client.0.write_all(request).unwrap();
    client.0.read_to_string(&mut page).unwrap();
    assert!(page.contains("\nredis_tls_server_cert_expires_in_seconds "), "{page}");
    let mut plain = TcpStream::connect((Ipv4Addr::LOCALHOST, admin)).unwrap();
    plain.write_all(request).unwrap();
    page.clear();
    plain.read_to_string(&mut page).unwrap();
    assert!(page.starts_with("HTTP/1.1 200"), "{page}");
}

#[test]
fn strangers_that_begin_handshakes_keep_nobody_out() {
    let authority = Authority::new();
    let args = ["--tls-auth-clients", "no", "--maxclients", "512"];
    let (server, port) = authority.server(&authority.issue("server", 2040), &args);
    let before = server.rss_bytes();
    let mut strangers = VecDeque::new();
    for _ in 0..5_000 {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        // The beginning of a record of 16 KiB that never ends.
        let _ = stream.write_all(&[0x16, 3, 1, 0x40, 0]);
        strangers.push_back(stream);
        // More than the server keeps, and less than this process may open.
        if strangers.len() > 700 {
            strangers.pop_front();
        }
    }
    let mut client = TlsClient::connect(port, &authority, None);
    assert_eq!(client.ask(b"PING\r\n").unwrap().text(), "PONG");
    let grown = server.rss_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "{grown} bytes for {} strangers", strangers.len());
}

#[test]
fn a_crowd_of_handshakes_is_answered_in_turn() {
    let authority = Authority::new();
    let args = ["--tls-auth-clients", "no"];
    let (_server, port) = authority.server(&authority.issue("server", 2040), &args);
    let greet = |_| {
        let mut client = TlsClient::connect(port, &authority, None);
        client.0.conn.write_tls(&mut client.0.sock).unwrap();
        client.0.sock.set_nodelay(true).unwrap();
        client
    };
    let crowd: Vec<TlsClient> = (0..600).map(greet).collect();
    for mut client in crowd {
        assert_eq!(client.ask(b"PING\r\n").unwrap().text(), "PONG");
    }
}

#[test]
fn a_cluster_moves_to_tls_by_rolling_restarts() {
    let authority = Authority::new();
    let mut cluster = Cluster::new(3, &[]);
    let mut count = 0;
    for mode in ["optional", "yes"] {
        for place in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[place];
            authority.equip(node.dir(), &authority.issue("member", 2040));
            node.stop();
            node.set_args(&[&FILES[..], &["--raft-tls", mode]].concat());
            node.start();
            cluster.settle();
            count += 1;
            assert_eq!(cluster.client().line("INCR n").int(), count);
        }
    }
    cluster.assert_alike();
    cluster.nodes[0].client().send(&["DEBUG", "SEGFAULT"]).unwrap();
    cluster.nodes[1].wait_logged("node 1 has aborted");
    cluster.nodes[0].kill();
    // A member without TLS is kept out now.
    cluster.nodes[0].set_args(&[]);
    cluster.nodes[0].start();
    let leader = cluster.leader();
    cluster.nodes[leader].wait_logged("it does not use TLS, and this node has raft-tls yes");
    assert_eq!(cluster.client().line("INCR n").int(), count + 1);
}

#[test]
fn migrate_uses_tls() {
    let authority = Authority::new();
    let pair = authority.issue("server", 2040);
    let (target, port) = authority.server(&pair, &[]);
    let (source, _) = authority.server(&pair, &["--tls-cluster", "yes"]);
    let mut client = source.client();
    assert!(client.line("SET k v").is_ok());
    assert!(client.line(&format!("MIGRATE 127.0.0.1 {port} k 0 5000")).is_ok());
    assert_eq!(target.client().line("GET k").text(), "v");
    assert!(client.line("GET k").is_nil());

    assert!(target.client().line("CONFIG SET requirepass pw").is_ok());
    assert!(client.line("SET k w").is_ok());
    assert!(client.line(&format!("MIGRATE 127.0.0.1 {port} k 0 5000 REPLACE AUTH pw")).is_ok());
}

#[test]
fn replicaof_and_migrate_send_no_password_to_a_server_of_another_name() {
    let authority = Authority::new();
    let pair = authority.issue_with("other", |params| {
        *params = rcgen::CertificateParams::new(["other.example".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "other");
    });
    let (other, port) = authority.server(&pair, &[]);
    let args = ["--tls-cluster", "yes", "--tls-replication", "yes", "--masterauth", "pw"];
    let (mut server, _) = authority.server(&pair, &args);
    // An address is checked only if the authority is one of the system's.
    for (host, variable) in [("localhost", "UNUSED=1"), ("127.0.0.1", "SSL_CERT_FILE=ca.pem")] {
        server.crash();
        server.start_again_under(&["env", variable], &[&FILES[..], &args].concat()).unwrap();
        let refusal = format!("because its certificate is for other.example, not for {host}");
        let mut client = server.client();
        assert!(client.line("SET k v").is_ok());
        assert!(client.line(&format!("MIGRATE {host} {port} k 0 5000 AUTH pw")).is_error("IOERR"));
        server.wait_logged(&format!("no password, {refusal}"));
        assert!(client.line(&format!("REPLICAOF {host} {port}")).is_ok());
        wait_until("the link fails", || client.line("INFO replication").text().contains(&refusal));
        assert!(client.line("REPLICAOF NO ONE").is_ok());
    }
    assert!(!other.client().line("INFO commandstats").text().contains("cmdstat_auth"));
}

#[test]
fn a_migration_sends_no_password_to_a_server_of_another_name() {
    let authority = Authority::new();
    let args = ["--tls-auth-clients", "no", "--user", "ann", "on", ">pw", "+@all", "~*", "&*"];
    let named = authority.server(&authority.issue("server", 2040), &args);
    let pair = authority.issue_with("server", |params| params.subject_alt_names.clear());
    let nameless = authority.server(&pair, &args);
    let plain = Server::start(Kind::Ours, &[]);
    let other_name = Some("its certificate is for localhost, not for 127.0.0.1");
    for ((server, port), host, options, refusal) in [
        (&named, "127.0.0.1", "", other_name),
        (&named, "127.0.0.1", "--cacert ca.pem", other_name),
        (&nameless, "localhost", "", Some("names no host")),
        (&named, "LOCALHOST", "", None),
        (&named, "localhost", "-h 127.0.0.1", None),
        (&named, "127.0.0.1", "--sni localhost", None),
        (&named, "127.0.0.1", "--insecure", None),
        (&nameless, "127.0.0.1", "--cacert ca.pem", None),
    ] {
        assert!(server.client().line("CONFIG RESETSTAT").is_ok());
        let run = |side: &str, line: String| {
            let output = Command::new(Kind::Ours.binary().unwrap())
                .args(line.split(' '))
                .env(format!("{side}_OPTIONS"), format!("--tls --user ann --pass pw {options}"))
                .env("SSL_CERT_FILE", "ca.pem")
                .current_dir(server.dir())
                .output();
            String::from_utf8(output.unwrap().stderr).unwrap()
        };
        let told = run("SOURCE", format!("--check-migration {host}:{port}"));
        if let Some(refusal) = refusal {
            assert!(told.contains(refusal), "{host} {options}: {told}");
            let told = run("TARGET", format!("--migrate {} {host}:{port}", plain.addr()));
            assert!(told.contains(refusal), "{host} {options}: {told}");
        }
        let has_password =
            server.client().line("INFO commandstats").text().contains("cmdstat_auth");
        assert_eq!(has_password, refusal.is_none(), "{host} {options}: {told}");
    }
}

#[test]
fn a_member_refuses_a_renewal_that_would_lock_members_out() {
    let (old, new) = (Authority::new(), Authority::new());
    let first = old.issue("member", 2040);
    let raft_port = free_port().to_string();
    let (server, _) =
        old.server(&first, &["--raft", "yes", "--raft-tls", "yes", "--raft-port", &raft_port]);
    let mut client = server.client();
    let mut round = 0;
    let mut renew = |authorities: &str, pair: &Pair| {
        round += 1;
        for (end, text) in [("ca", authorities), ("pem", &pair.cert), ("key", &pair.key)] {
            fs::write(server.dir().join(format!("{round}.{end}")), text).unwrap();
        }
        let set = format!(
            "CONFIG SET tls-ca-cert-file {round}.ca tls-cert-file {round}.pem tls-key-file {round}.key"
        );
        client.line(&set).text()
    };
    let only_for =
        |usage| old.issue_with("member", |params| params.extended_key_usages = vec![usage]);
    let early = old.issue_with("member", |params| params.not_before = date_time_ymd(2099, 1, 1));
    let foreign = new.issue("member", 2041);
    for (authority, pair, reason) in [
        (&old, &only_for(ExtendedKeyUsagePurpose::ServerAuth), "lacks client authentication"),
        (&old, &only_for(ExtendedKeyUsagePurpose::ClientAuth), "lacks server authentication"),
        (&old, &old.issue("member", 2020), "has expired"),
        (&old, &early, "not valid yet"),
        (&old, &foreign, "no trusted authority"),
        (&new, &first, "no trusted authority"),
        (&new, &foreign, "Trust both on all members"),
    ] {
        let reply = renew(&authority.pem, pair);
        assert!(reply.contains(reason), "{reason}: {reply}");
    }
    old.equip(server.dir(), &foreign);
    server.signal("HUP");
    server.wait_logged("stays in use: other members would refuse the certificate cert.pem");
    assert_eq!(server.client().info("tls", "tls_server_cert_expire_time"), "2208988800");

    // The manual's way to a new authority.
    let both = format!("{}{}", old.pem, new.pem);
    for (authorities, pair) in [(&both, &first), (&both, &foreign), (&new.pem, &foreign)] {
        assert_eq!(renew(authorities, pair), "OK");
    }
}

#[test]
fn the_admin_port_can_demand_tls_on_several_addresses() {
    let authority = Authority::new();
    let port = free_port();
    let args = format!("--admin-port {port} --admin-tls-only yes --admin-bind 127.0.0.1 -::1");
    let args: Vec<_> = args.split(' ').collect();
    let (_server, _) = authority.server(&authority.issue("server", 2040), &args);
    let has_address = |host: &&str| std::net::TcpListener::bind((*host, 0)).is_ok();
    for host in ["127.0.0.1", "::1"].into_iter().filter(has_address) {
        for (request, status) in [
            ("GET /health/ready", 200),
            ("GET /", 403),
            ("GET /metrics", 403),
            ("POST /command", 403),
        ] {
            let mut plain = TcpStream::connect((host, port)).unwrap();
            plain.write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
            let page = io::read_to_string(plain).unwrap();
            assert!(page.starts_with(&format!("HTTP/1.0 {status}")), "{request}: {page}");
        }
    }
    let mut client = TlsClient::connect(port, &authority, None);
    client.0.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    assert!(io::read_to_string(client.0).unwrap().starts_with("HTTP/1.0 200"));
}

#[test]
fn a_migration_reaches_a_target_with_tls_only() {
    let authority = Authority::new();
    let (target, port) = authority.server(&authority.issue("server", 2040), &[]);
    let mut client = target.client();
    assert!(client.line("CONFIG SET port 0").is_ok());
    let source = Server::start(Kind::Ours, &[]);
    assert!(source.client().line("SET k v").is_ok());
    let moved = Command::new(Kind::Ours.binary().unwrap())
        .arg("--migrate")
        .args([source.addr().to_string(), format!("localhost:{port}")])
        .env("TARGET_OPTIONS", "--tls --cacert ca.pem --cert cert.pem --key key.pem")
        .current_dir(target.dir())
        .output()
        .unwrap();
    assert!(moved.status.success(), "{moved:?}");
    assert_eq!(client.line("GET k").text(), "v");
    assert!(source.client().info("replication", "slave0").contains(&format!("port={port},")));
}

#[test]
fn a_backup_store_is_trusted_by_aws_ca_bundle() {
    // An admin port stands in for the store. Its answer shows that the handshake has succeeded.
    let authority = Authority::new();
    let port = free_port().to_string();
    let (store, _) = authority.server(&authority.issue("store", 2040), &["--admin-port", &port]);
    for (bundle, told) in [
        ("ca.pem", "there is no such page"),
        ("", "UnknownIssuer"),
        ("key.pem", "AWS_CA_BUNDLE key.pem cannot be used"),
        ("missing.pem", "AWS_CA_BUNDLE missing.pem cannot be used"),
    ] {
        let listed = Command::new(Kind::Ours.binary().unwrap())
            .args(["--list-backups", "s3://bucket/prefix", "--backup-endpoint"])
            .arg(format!("https://localhost:{port}"))
            .env_clear()
            .envs([
                ("AWS_ACCESS_KEY_ID", "id"),
                ("AWS_SECRET_ACCESS_KEY", "secret"),
                ("AWS_CA_BUNDLE", bundle),
            ])
            .current_dir(store.dir())
            .output()
            .unwrap();
        assert!(String::from_utf8_lossy(&listed.stderr).contains(told), "{bundle}: {listed:?}");
    }
}

#[test]
fn a_backup_store_without_tls_needs_no_authorities_and_ignores_a_read_timeout() {
    let port = free_port().to_string();
    let store = Server::start(Kind::Ours, &["--admin-port", &port]);
    let listed = Command::new(Kind::Ours.binary().unwrap())
        .args(["--list-backups", "s3://bucket/prefix", "--backup-endpoint"])
        .arg(format!("http://localhost:{port}"))
        .env_clear()
        .envs([
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("SSL_CERT_FILE", "/dev/null"),
            ("AWS_READ_TIMEOUT", "60"),
        ])
        .current_dir(store.dir())
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&listed.stderr);
    assert!(told.contains("there is no such page"), "{listed:?}");
}
