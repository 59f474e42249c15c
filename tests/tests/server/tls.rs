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
use holdfast_tests::server::free_port;
use holdfast_tests::skip_loudly;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::{Reply, decode};
use rcgen::date_time_ymd;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

struct TlsClient(StreamOwned<ClientConnection, TcpStream>);

impl TlsClient {
    fn connect(port: u16, authority: &Authority, own: Option<&Pair>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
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

#[test]
fn redis_cli_connects() {
    let help = Command::new("redis-cli").arg("--help").output();
    let help = help.map(|told| [told.stdout, told.stderr].concat()).unwrap_or_default();
    if !String::from_utf8_lossy(&help).contains("--tls") {
        skip_loudly("no redis-cli with TLS");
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
    let args = ["--tls-auth-clients", "no"];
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
}
