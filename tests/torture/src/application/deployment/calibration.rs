//! The yardstick of the calm mode: one Redis behind a plain HAProxy.

use std::fs;
use std::net::IpAddr;

use holdfast_tests::cluster::Node;
use holdfast_tests::server::Kind;

/// Makes a node that has not started yet a Redis, which is as durable as a cluster and has the same certificate.
pub(super) fn replace_by_redis(node: &mut Node, password: &str) {
    let text = format!(
        "dir /var/lib/holdfast
appendonly yes
appendfsync always
save \"\"
repl-diskless-sync-delay 0
port 0
tls-port 6379
tls-auth-clients no
tls-cert-file /etc/holdfast/server.pem
tls-key-file /etc/holdfast/server.key
requirepass {password}
"
    );
    let file = node.dir().join("etc/holdfast/holdfast.conf");
    fs::write(file, text).expect("writing the configuration of Redis");
    node.use_program(Some(Kind::Oracle.binary().expect("redis-server")));
}

pub(super) fn proxy_configuration(redis: IpAddr) -> String {
    format!(
        "defaults
    mode tcp
    timeout connect 10s
    timeout client 24d
    timeout server 24d

listen redis
    bind :6379
    server redis {redis}:6379
"
    )
}
