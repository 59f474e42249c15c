//! The text of a machine's `holdfast.conf`.

use holdfast_config::plan::{ClusterPlan, Machine};
use holdfast_config::{HostPort, words};

pub(super) const CLIENT_PORT: u16 = 6379;

/// What must be the same on all machines, and known to nobody else.
pub(super) struct Secrets {
    pub(super) password: String,
    pub(super) raft: String,
    pub(super) admin_token: String,
    pub(super) metrics_token: String,
}

/// A configuration, in which the lines that name machines are still to be set.
pub(super) struct Template(pub(super) String);

impl Template {
    pub(super) fn recommended(plan: &ClusterPlan, secrets: &Secrets) -> Self {
        let Secrets { password, raft, admin_token, metrics_token } = secrets;
        let maxmemory = &plan.maxmemory;
        let backup = backup_lines(plan);
        let preference = match plan.preferred_zone.as_str() {
            "" => "#raft-preferred-zone ZONE".to_owned(),
            zone => format!("raft-preferred-zone {zone}"),
        };
        let redelivery = match plan.redeliver_keys.join(" ").as_str() {
            "" => "#redeliver-keys PATTERN".to_owned(),
            patterns => format!("redeliver-keys {patterns}"),
        };
        let sentinel = match plan.sentinel_name.as_str() {
            "" => "#sentinel yes".to_owned(),
            name => format!("sentinel yes\nsentinel-master-name {}", quoted(name)),
        };
        Self(format!(
            "\
# Written by holdfast-server --new-cluster. It holds secrets, and belongs in /etc/holdfast.

# Only these two lines differ between the machines.
raft-announce
availability-zone

raft yes
raft-peers
dir /var/lib/holdfast
# A leader in the application's zone saves a round trip.
{preference}
# Lists from which your own workers pop jobs. Those of Sidekiq, Celery and other libraries are known.
{redelivery}
# Clients of Redis Sentinel can take the machines for their Sentinels.
{sentinel}

# The process needs a third more than this. A full cluster refuses writes, and evicts nothing.
maxmemory {maxmemory}
activedefrag yes
active-defrag-cycle-max 90

# TLS only, for clients and between members. Clients need ca.pem and the password.
bind * -::*
port 0
tls-port {CLIENT_PORT}
tls-auth-clients no
raft-tls yes
tls-cert-file /etc/holdfast/server.pem
tls-key-file /etc/holdfast/server.key
tls-ca-cert-file /etc/holdfast/ca.pem

# The console and metrics by HTTPS. Health checks also answer plain HTTP.
admin-port 9121
admin-bind * -::*
admin-tls-only yes

# An encrypted continuous backup. The AWS_ variables for S3 go into /etc/default/holdfast.
{backup}backup-key-file /etc/holdfast/backup.key

requirepass {password}
raft-secret {raft}
admin-token {admin_token}
metrics-token {metrics_token}
"
        ))
    }

    /// The values on the lines of a directive, each once. As in the server, an empty value drops the earlier ones.
    pub(super) fn values(&self, name: &str) -> Vec<String> {
        let mut values: Vec<String> = Vec::new();
        for line in self.0.lines().filter(|line| sets(line, name)) {
            let words = line.split([' ', '\t', ',', '"', '\'']).filter(|word| !word.is_empty());
            let words: Vec<_> = words.skip(1).collect();
            if words.is_empty() {
                values.clear();
            }
            for word in words {
                if !values.iter().any(|known| known.eq_ignore_ascii_case(word)) {
                    values.push(word.to_owned());
                }
            }
        }
        values
    }

    /// The configuration of one machine.
    pub(super) fn fill(&self, machine: &Machine, peers: &[String]) -> String {
        self.with(&[
            ("raft-announce", bracketed(&machine.host)),
            ("availability-zone", quoted(&machine.zone)),
            ("raft-peers", peers.join(" ")),
        ])
    }

    /// The text in which one line takes the place of all lines of each of these directives.
    pub(super) fn with(&self, values: &[(&str, String)]) -> String {
        let mut lines: Vec<String> = self.0.lines().map(str::to_owned).collect();
        for (name, value) in values {
            let at = lines.iter().position(|line| sets(line, name)).unwrap_or(lines.len());
            lines.retain(|line| !sets(line, name));
            lines.insert(at, format!("{name} {value}"));
        }
        lines.join("\n") + "\n"
    }
}

/// A machine's entry in `raft-peers`.
pub(super) fn address(machine: &Machine) -> String {
    format!("{}:{CLIENT_PORT}", bracketed(&machine.host))
}

/// The host of an entry in `raft-peers`.
pub(super) fn host_of(peer: &str) -> &str {
    HostPort::split_or_host(peer).bare_host()
}

/// A host in the form that a port can follow.
fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn sets(line: &str, name: &str) -> bool {
    line.split_whitespace().next().is_some_and(|word| word.eq_ignore_ascii_case(name))
}

fn quoted(value: &str) -> String {
    String::from_utf8_lossy(&words::quoted(value.as_bytes())).into_owned()
}

fn backup_lines(plan: &ClusterPlan) -> String {
    if plan.backup_url.is_empty() {
        return "#backup-url s3://bucket/prefix\n".to_owned();
    }
    let all = [
        ("backup-url", &plan.backup_url),
        ("backup-endpoint", &plan.backup_endpoint),
        ("backup-region", &plan.backup_region),
    ];
    let given = all.iter().filter(|(_, value)| !value.is_empty());
    given.map(|(name, value)| format!("{name} {}\n", quoted(value))).collect()
}
