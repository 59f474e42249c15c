//! The connection to a source. Reads return often, so that a link that is no longer wanted ends
//! soon.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use holdfast_tls::Outgoing;

use crate::node::Node;
use crate::node::source::{Address, Turn};

/// Maximum time that a read waits.
const READ_STEP: Duration = Duration::from_millis(50);
/// Bytes to read at a time.
const READ_LEN: usize = 64 * 1024;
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

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Lost(error.to_string())
    }
}

/// Whether a link shall go on: there was no other REPLICAOF, and in a cluster this node leads.
pub(super) fn is_wanted(node: &Node, turn: Turn) -> bool {
    node.source.is_current(turn) && node.replica.raft().is_none_or(|raft| raft.leads())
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
    stream: Outgoing,
    chunk: Box<[u8]>,
    /// What was received and not yet used.
    pub(super) input: BytesMut,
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
        let mut failure = "its name has no address".to_owned();
        for resolved in (address.host.as_str(), address.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&resolved, timeout) {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    stream.set_read_timeout(Some(timeout))?;
                    stream.set_write_timeout(Some(timeout))?;
                    let stream = match node.settings.tls_replication() {
                        true => Outgoing::encrypted(node.tls.current(), stream)
                            .map_err(|error| Failure::Lost(format!("no TLS: {error}")))?,
                        false => Outgoing::Plain(stream),
                    };
                    stream.socket().set_read_timeout(Some(READ_STEP))?;
                    return Ok(Self {
                        node: Arc::clone(node),
                        turn,
                        stream,
                        chunk: vec![0; READ_LEN].into_boxed_slice(),
                        input: BytesMut::new(),
                        last_io_us: node.clock.monotonic_us(),
                    });
                }
                Err(error) => failure = error.to_string(),
            }
        }
        Err(Failure::Lost(failure))
    }

    /// Sends an empty line, without which the source would close the connection while this server
    /// loads a snapshot.
    pub(super) fn sign_of_life(&mut self) -> Result<(), Failure> {
        self.stream.write_all(b"\n")?;
        self.stream.flush()?;
        Ok(())
    }

    /// Sends a command.
    pub(super) fn send(&mut self, args: &[&[u8]]) -> Result<(), Failure> {
        let mut out = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            out.extend(format!("${}\r\n", arg.len()).bytes());
            out.extend_from_slice(arg);
            out.extend(b"\r\n");
        }
        self.stream.write_all(&out)?;
        self.stream.flush()?;
        Ok(())
    }

    /// Appends what has arrived to the input. Returns after a short time if nothing has.
    pub(super) fn fill(&mut self) -> Result<Arrived, Failure> {
        if !is_wanted(&self.node, self.turn) {
            return Err(Failure::Replaced);
        }
        let read = self.stream.read(&mut self.chunk);
        let now_us = self.node.clock.monotonic_us();
        match read {
            Ok(0) => Err(Failure::Lost("it closed the connection".to_owned())),
            Ok(len) => {
                self.input.extend_from_slice(&self.chunk[..len]);
                self.last_io_us = now_us;
                self.node.source.update(self.turn, |link| link.last_io_us = Some(now_us));
                // With TLS, a read ends with a record, and more may have arrived.
                let is_plain = matches!(self.stream, Outgoing::Plain(_));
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
    /// lines while it prepares an answer.
    pub(super) fn line(&mut self) -> Result<String, Failure> {
        loop {
            while let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line = self.input.split_to(end);
                self.input.advance(1);
                let line = line.strip_suffix(b"\r").unwrap_or(&line);
                if !line.is_empty() {
                    return Ok(String::from_utf8_lossy(line).into_owned());
                }
            }
            if self.input.len() > LINE_LEN_MAX {
                return Err(Failure::Lost("its answer is no line: no Redis server?".to_owned()));
            }
            self.fill()?;
        }
    }
}
