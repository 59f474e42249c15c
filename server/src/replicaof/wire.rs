//! The connection to a source. Reads return often, so that a link that is no longer wanted ends
//! soon.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use holdfast_tls::Outgoing;

use crate::node::Node;
use crate::node::source::{Address, Turn};
use crate::outbound::{self, Client, READ_LEN};

/// Maximum time that a read waits.
const READ_STEP: Duration = Duration::from_millis(50);
/// Maximum length of a line before the stream begins.
const LINE_LEN_MAX: usize = 4096;

/// Why a link ended, or an attempt failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// Another REPLICAOF has followed.
    Replaced,
    /// The connection failed, or the source refused something. The next attempt may continue at the
    /// same position.
    Lost(String),
    /// The data may differ from the source's. The next attempt needs a snapshot.
    Differs(String),
    /// The source has sent what this server does not support. There is no next attempt.
    Unsupported(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Lost(error.to_string())
    }
}

/// Whether a link shall go on: there was no other REPLICAOF, and in a cluster this node leads.
pub(super) fn is_wanted(node: &Node, turn: Turn) -> bool {
    node.source.is_current(turn) && node.mode().raft().is_none_or(|raft| raft.leads())
}

/// What a read has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrived {
    /// Everything that the source had sent, perhaps nothing.
    All,
    /// As much as one read takes. More may be there.
    Some,
}

/// A connection to a source.
pub(super) struct Wire {
    node: Arc<Node>,
    turn: Turn,
    client: Client<Outgoing>,
    last_io_us: u64,
}

impl Wire {
    /// Connects to a source.
    pub(super) fn connect(
        node: &Arc<Node>,
        turn: Turn,
        address: &Address,
    ) -> Result<Self, Failure> {
        let timeout = Duration::from_secs(u64::from(node.settings.repl_timeout_s()));
        let stream =
            outbound::connect(&address.host, address.port, timeout).map_err(io::Error::from)?;
        let stream = match node.settings.tls_replication() {
            true => Outgoing::encrypted(node.tls.current(), &address.host, stream)
                .map_err(|error| Failure::Lost(format!("no TLS: {error}")))?,
            false => Outgoing::Plain(stream),
        };
        stream.socket().set_read_timeout(Some(READ_STEP))?;
        let (client, last_io_us) = (Client::new(stream), node.clock.monotonic_us());
        Ok(Self { node: Arc::clone(node), turn, client, last_io_us })
    }

    /// Checks that the certificate, if there is one, is that of `host`.
    pub(super) fn check_name(&self, host: &str) -> Result<(), Failure> {
        let checked = self.client.stream().check_host(host);
        checked.map_err(|error| Failure::Lost(format!("masterauth is not sent, because {error}")))
    }

    /// What was received and not yet used.
    pub(super) fn input(&mut self) -> &mut BytesMut {
        &mut self.client.input
    }

    /// Sends an empty line, without which the source would close the connection while this server
    /// loads a snapshot.
    pub(super) fn sign_of_life(&mut self) -> Result<(), Failure> {
        Ok(self.client.send_bytes(b"\n")?)
    }

    /// Sends a command.
    pub(super) fn send(&mut self, args: &[&[u8]]) -> Result<(), Failure> {
        Ok(self.client.send(args)?)
    }

    /// Appends what has arrived to the input. Returns after a short time if nothing has.
    pub(super) fn fill(&mut self) -> Result<Arrived, Failure> {
        if !is_wanted(&self.node, self.turn) {
            return Err(Failure::Replaced);
        }
        let read = self.client.fill();
        let now_us = self.node.clock.monotonic_us();
        match read {
            Ok(0) => Err(Failure::Lost("it closed the connection".to_owned())),
            Ok(len) => {
                self.last_io_us = now_us;
                self.node.source.update(self.turn, |link| link.last_io_us = Some(now_us));
                // With TLS, a read ends with a record, and more may have arrived.
                let is_plain = matches!(self.client.stream(), Outgoing::Plain(_));
                Ok(if is_plain && len < READ_LEN { Arrived::All } else { Arrived::Some })
            }
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                ) =>
            {
                let timeout_s = u64::from(self.node.settings.repl_timeout_s());
                if now_us.saturating_sub(self.last_io_us) > timeout_s * 1_000_000 {
                    return Err(Failure::Lost(format!("it sent nothing for {timeout_s} s")));
                }
                Ok(Arrived::All)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Starts the time limit on silence anew, after work during which nothing was read.
    pub(super) fn excuse_silence(&mut self) {
        self.last_io_us = self.node.clock.monotonic_us();
    }

    /// Waits for a line that is not empty, and returns it without its end. A source sends empty
    /// lines while it prepares an answer, and the length of its snapshot, neither of which is RESP.
    pub(super) fn line(&mut self) -> Result<String, Failure> {
        loop {
            while let Some(line) = self.client.take_line() {
                if !line.is_empty() {
                    return Ok(line);
                }
            }
            if self.client.input.len() > LINE_LEN_MAX {
                return Err(Failure::Lost("its answer is no line: no Redis server?".to_owned()));
            }
            self.fill()?;
        }
    }
}
