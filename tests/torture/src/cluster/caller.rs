//! A client that sends one command at a time to any node, and what each reply says about its command.

use std::net::SocketAddr;
use std::time::Duration;

use holdfast_tests::client::{Client, Received, encode};
use holdfast_tests::random::Random;
use holdfast_tests::wait::wait_until;
use holdfast_tests::wire::Reply;

use crate::timeline::Timeline;

/// How long a client waits for a reply. Longer than `raft-wait-timeout`, so that it sees those errors.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(6);
/// The errors after which a command has changed nothing.
const REFUSALS: [&str; 4] = ["CLUSTERDOWN", "LOADING", "UNBLOCKED", "TRYAGAIN"];
/// So few commands fit the buffers of a socket, so that sending them waits for no reply.
const READS_AT_ONCE: usize = 200;

/// The outcome of one command.
pub(super) enum Told {
    Reply(Reply),
    Refused,
    Unknown,
}

impl Told {
    /// An error that no fault explains is returned as it is.
    pub(super) fn of(reply: Reply) -> Result<Self, Reply> {
        let is_refusal = |code: &&str| {
            reply.is_error(code)
                || reply.is_error(&format!("EXECABORT Transaction discarded because of: {code}"))
        };
        match reply {
            _ if REFUSALS.iter().any(is_refusal) => Ok(Self::Refused),
            reply if reply.is_error("UNKNOWN") => Ok(Self::Unknown),
            reply if reply.is_any_error() => Err(reply),
            reply => Ok(Self::Reply(reply)),
        }
    }
}

/// Connects to one of the nodes. Pauses if that fails, so that a loop around it does not spin.
pub(super) fn connect_any(addrs: &[SocketAddr], random: &mut Random) -> Option<Client> {
    let client = Client::connect(addrs[random.index(addrs.len())]).ok();
    if client.is_none() {
        std::thread::sleep(Duration::from_millis(5));
    }
    client
}

pub(super) struct Caller<'a> {
    addrs: &'a [SocketAddr],
    timeline: &'a Timeline,
    random: Random,
    client: Option<Client>,
}

impl<'a> Caller<'a> {
    pub(super) fn new(addrs: &'a [SocketAddr], timeline: &'a Timeline, random: Random) -> Self {
        Self { addrs, timeline, random, client: None }
    }

    pub(super) fn command(&mut self, args: &[String]) -> Told {
        self.command_within(args, REPLY_TIMEOUT)
    }

    /// Hangs up if no reply comes within `wait`. Changes the node after an error, and now and then.
    pub(super) fn command_within(&mut self, args: &[String], wait: Duration) -> Told {
        self.pipeline(&[args], wait)
    }

    /// Sends a command on a key in any of the ways that give the same reply, and that take different paths in a node.
    pub(super) fn command_in_any_way(&mut self, args: &[String]) -> Told {
        let only_element = |told| match told {
            Told::Reply(reply) => Told::Reply(reply.elements()[0].clone()),
            other => other,
        };
        match self.random.below(6) {
            0 => {
                only_element(self.pipeline(&[&words("MULTI"), args, &words("EXEC")], REPLY_TIMEOUT))
            }
            1 => self.command(
                &[&words("EVAL return(redis.call(unpack(ARGV))) 1"), &args[1..2], args].concat(),
            ),
            2 if args[0] == "GET" => {
                only_element(self.command(&words(&format!("MGET {}", args[1]))))
            }
            _ => self.command(args),
        }
    }

    /// Returns the outcome of the last command, or of the first that fails.
    fn pipeline(&mut self, commands: &[&[String]], wait: Duration) -> Told {
        let kept = self.client.take().filter(|_| self.random.below(40) > 0);
        let Some(mut client) = kept.or_else(|| connect_any(self.addrs, &mut self.random)) else {
            return Told::Refused;
        };
        let bytes: Vec<u8> = commands.iter().flat_map(|args| encode(args)).collect();
        if client.send_raw(&bytes).is_err() {
            return Told::Unknown;
        }
        let mut told = Told::Unknown;
        for args in commands {
            let Received::Reply(reply) = client.receive(wait) else { return Told::Unknown };
            told = Told::of(reply).unwrap_or_else(|error| {
                self.timeline.fail(&format!("{args:?}: {}", error.text()));
                Told::Unknown
            });
            if !matches!(told, Told::Reply(_)) {
                break;
            }
        }
        self.client = matches!(told, Told::Reply(_)).then_some(client);
        told
    }
}

/// The replies of a cluster without faults to these reads.
///
/// # Panics
/// If it does not serve them.
pub(super) fn read_all(addr: SocketAddr, lines: &[String]) -> Vec<Reply> {
    let attempt = |lines: &[String]| -> Option<Vec<Reply>> {
        let mut client = Client::connect(addr).ok()?;
        let bytes: Vec<u8> = lines.iter().flat_map(|line| encode(&words(line))).collect();
        client.send_raw(&bytes).ok()?;
        let reply = |_| match client.receive(REPLY_TIMEOUT) {
            Received::Reply(reply) if !reply.is_any_error() => Some(reply),
            _ => None,
        };
        lines.iter().map(reply).collect()
    };
    let mut all = Vec::new();
    for lines in lines.chunks(READS_AT_ONCE) {
        wait_until("the final values are read", || {
            attempt(lines).map(|it| all.extend(it)).is_some()
        });
    }
    all
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// The numbers in a reply: none in a null, one in a string, or those of an array.
///
/// # Panics
/// If it has anything else.
pub(super) fn numbers(reply: &Reply) -> Vec<usize> {
    match reply {
        Reply::Nil | Reply::NilArray => Vec::new(),
        Reply::Array(all) => all.iter().flat_map(numbers).collect(),
        one => vec![one.text().parse().unwrap_or_else(|_| panic!("no client wrote {one:?}"))],
    }
}
