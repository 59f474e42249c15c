//! The firewall of a namespace of a [`Net`]. Needs the program `nft`.

use std::fmt::Write as _;
use std::net::SocketAddrV4;
use std::process::Command;

use crate::netns::Net;

/// Linux gives outgoing connections the ports from here on, and no server of the tests listens there.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

/// What a host does with the TCP packets of another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Filter {
    /// It takes all.
    #[default]
    Open,
    /// It drops those of the connections that exist now, like a NAT that has lost its table. New ones work.
    DropsEstablished,
    /// It resets connections to its ports. Its own calls work.
    RefusesCalls,
    /// It drops those to its ports. Its own calls work.
    DropsCalls,
}

/// Replaces the rules of a namespace. `filters` has one for each sender.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn set(net: &Net, place: usize, filters: &[Filter]) -> Result<(), String> {
    let mut rules = String::new();
    for (from, filter) in filters.iter().enumerate() {
        let sender = net.addr(from).to_string();
        let calls = format!("ip saddr {sender} tcp dport < {EPHEMERAL_PORT_MIN}");
        match filter {
            Filter::Open => {}
            Filter::RefusesCalls => _ = writeln!(rules, "{calls} reject with tcp reset"),
            Filter::DropsCalls => _ = writeln!(rules, "{calls} drop"),
            Filter::DropsEstablished => {
                for line in run(net, place, &["ss", "-Htn", "dst", &sender])?.lines() {
                    let mut ends = line.split(' ').flat_map(str::parse::<SocketAddrV4>);
                    if let (Some(own), Some(other)) = (ends.next(), ends.next()) {
                        let ports = format!("tcp sport {} tcp dport {}", other.port(), own.port());
                        let _ = writeln!(rules, "ip saddr {sender} {ports} drop");
                    }
                }
            }
        }
    }
    let chain = format!("chain input {{\ntype filter hook input priority 0\n{rules}}}");
    let script =
        format!("add table ip faults\ndelete table ip faults\ntable ip faults {{\n{chain}\n}}");
    run(net, place, &["nft", &script]).map(drop)
}

fn run(net: &Net, place: usize, words: &[&str]) -> Result<String, String> {
    let output = Command::new("ip").args(["netns", "exec", &net.space(place)]).args(words).output();
    let output = output.map_err(|error| format!("ip: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{}: {}", words[0], String::from_utf8_lossy(&output.stderr).trim())),
    }
}
