//! Frames: `length u32 | kind u8 | body`. The length covers kind and body.
//!
//! Reading is cancel safe: what has arrived of a frame stays in the buffer.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_alloc::buffers::{Buffer, Charge};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::channel::{Channel, Incoming, Outgoing};
use super::gauge::Gauge;
use super::handshake::{self, Hello, Purpose, Secret};
use super::links::{self, Direction, Link};
use super::local;
use super::socket::{Encryption, Socket};
use crate::peers::breaker::Breaker;
use crate::runtime::notices;
use crate::runtime::threads::{SHORT_COPY_MAX, run_copy};
use crate::types::NodeId;

/// Maximum length of a frame: the largest entry and what is sent with it.
pub const FRAME_LEN_MAX: usize = crate::ENTRY_LEN_MAX + (8 << 20);

/// A longer part of a frame goes to the socket from where it is, which costs less than a copy.
pub(super) const COPIED_LEN_MAX: usize = 8 << 10;

/// The room for a read whose frames have no known length yet.
const READ_LEN: usize = 16 << 10;

/// With TLS both halves share a state behind a lock. Without it they need none.
#[derive(Debug)]
enum Reading {
    Plain(OwnedReadHalf),
    Tls(ReadHalf<Socket>),
    Channel(Incoming),
}

/// As [`Reading`].
#[derive(Debug)]
enum Writing {
    Plain(OwnedWriteHalf),
    Tls(WriteHalf<Socket>),
    Channel(Outgoing),
}

/// The reading half.
#[derive(Debug)]
pub struct FrameReader {
    half: Reading,
    buffer: BytesMut,
    /// For the whole allocation of `buffer`, which stays as large as the latest frames needed.
    charge: Charge,
    breaker: Arc<Breaker>,
}

/// The writing half.
#[derive(Debug)]
pub struct FrameWriter {
    half: Writing,
    buffer: Vec<u8>,
    charge: Charge,
    /// The connection as CLUSTER LINKS shows it.
    link: Option<Arc<Link>>,
    breaker: Arc<Breaker>,
}

/// A connection after its handshake.
#[derive(Debug)]
pub struct Connection {
    /// Reads.
    pub reader: FrameReader,
    /// Writes.
    pub writer: FrameWriter,
    /// The version of the protocol that both sides use.
    pub version: u8,
    /// For the socket, which a channel shares with the others of its trunk.
    pub gauge: Gauge,
}

impl Connection {
    /// A connection over a stream whose handshake is done, which has agreed on `version`.
    #[must_use]
    pub fn new(socket: Socket, version: u8) -> Self {
        let gauge = socket.gauge();
        let (read, write) = match socket {
            Socket::Plain(stream) => {
                let (read, write) = stream.into_split();
                (Reading::Plain(read), Writing::Plain(write))
            }
            socket => {
                let (read, write) = tokio::io::split(socket);
                (Reading::Tls(read), Writing::Tls(write))
            }
        };
        Self::of_halves(read, write, version, gauge)
    }

    /// A connection over a channel of a trunk.
    pub fn over((incoming, outgoing): Channel, version: u8) -> Self {
        let gauge = outgoing.gauge();
        Self::of_halves(Reading::Channel(incoming), Writing::Channel(outgoing), version, gauge)
    }

    pub(super) fn is_channel(&self) -> bool {
        matches!(self.reader.half, Reading::Channel(_))
    }

    fn of_halves(read: Reading, write: Writing, version: u8, gauge: Gauge) -> Self {
        let (buffer, breaker) = (BytesMut::new(), Arc::<Breaker>::default());
        Self {
            reader: FrameReader {
                half: read,
                buffer,
                charge: Charge::default(),
                breaker: Arc::clone(&breaker),
            },
            writer: FrameWriter {
                half: write,
                buffer: Vec::new(),
                charge: Charge::default(),
                link: None,
                breaker,
            },
            version,
            gauge,
        }
    }

    /// Lets `breaker` end it.
    pub(super) fn end_with(&mut self, breaker: Arc<Breaker>) {
        (self.reader.breaker, self.writer.breaker) = (Arc::clone(&breaker), breaker);
    }

    /// Has CLUSTER LINKS show it as one that this node has opened.
    pub(crate) fn show_as_link_to(&mut self, node: NodeId) {
        self.writer.link = Some(Link::enter(Direction::To, node));
    }

    /// A connection that another member has made.
    #[must_use]
    pub fn accepted(socket: Socket, (hello, version): (&Hello, u8)) -> Self {
        let mut connection = Self::new(socket, version);
        connection.writer.link = Some(Link::enter(Direction::From, hello.from));
        connection
    }

    /// Connects and performs the handshake.
    ///
    /// # Errors
    /// When either fails.
    pub async fn open(
        addr: &str,
        hello: &Hello,
        secret: &Secret,
        encryption: &Encryption,
    ) -> io::Result<Self> {
        let (socket, version) = open_socket(addr, hello, secret, encryption).await?;
        let mut connection = Self::new(socket, version);
        connection.show_as_link_to(hello.to);
        Ok(connection)
    }

    /// Sends a frame and waits for the next one.
    ///
    /// # Errors
    /// When the connection fails.
    pub async fn ask(
        &mut self,
        kind: u8,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<(u8, BytesMut)> {
        self.writer.send(kind, body).await?;
        self.reader.next().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// Connects and performs the handshake. Returns the bare socket and the version of what follows.
///
/// # Errors
/// When either fails.
pub async fn open_socket(
    addr: &str,
    hello: &Hello,
    secret: &Secret,
    encryption: &Encryption,
) -> io::Result<(Socket, u8)> {
    let mut socket = encryption.open(addr).await?;
    let shaken = async {
        let version = handshake::connect(&mut socket, hello, secret).await?;
        // Only now is it certain that the other process has accepted the connection.
        match local::check(&socket, secret)? {
            Some(distrust) => Err(handshake::refused(distrust.reason())),
            None => Ok(version),
        }
    };
    let version = shaken.await.inspect_err(|error| {
        // A joining node reports this to its operator instead.
        if error.kind() == io::ErrorKind::PermissionDenied
            && hello.purpose != Purpose::Join
            && error.to_string() != handshake::NO_GROUP
        {
            notices::warn(format!("the member at {addr} refuses this node: {error}"));
        }
    })?;
    Ok((socket, version))
}

impl FrameReader {
    /// Makes room for `step` more bytes of a frame, and not for much more than the whole frame.
    fn grow(&mut self, step: usize, frame_len: usize) {
        /// Few copies, and the last one is from a much smaller buffer.
        const FACTOR: usize = 8;
        if frame_len <= SHORT_COPY_MAX {
            return self.reserve(step);
        }
        let mut capacity = frame_len + SHORT_COPY_MAX;
        while capacity / FACTOR >= self.buffer.len() + step {
            capacity /= FACTOR;
        }
        self.reallocate(capacity);
    }

    /// As [`BytesMut::reserve`], which would not tell how large the allocation is.
    fn reserve(&mut self, more: usize) {
        if !self.buffer.try_reclaim(more) {
            self.reallocate((self.buffer.len() + more).max(READ_LEN).next_power_of_two());
        }
    }

    fn reallocate(&mut self, capacity: usize) {
        self.charge.set(Buffer::RaftInFlight, capacity);
        let old = std::mem::replace(&mut self.buffer, BytesMut::with_capacity(capacity));
        self.buffer.extend_from_slice(&old);
    }

    /// The next frame's kind and body; `None` at the end.
    ///
    /// # Cancel safety
    /// Nothing is lost when the future is dropped.
    ///
    /// # Errors
    /// When the connection fails, ends inside a frame, or a frame is too long.
    pub async fn next(&mut self) -> io::Result<Option<(u8, BytesMut)>> {
        let mut yielded_at = self.buffer.len();
        loop {
            if let Some(head) = self.buffer.first_chunk::<4>() {
                let len = u32::from_le_bytes(*head) as usize;
                if len == 0 || len > FRAME_LEN_MAX {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("a frame of {len} bytes"),
                    ));
                }
                if self.buffer.len() >= 4 + len {
                    self.buffer.advance(4);
                    let mut body = self.buffer.split_to(len);
                    if len > SHORT_COPY_MAX {
                        // The rest would keep the whole allocation.
                        self.reallocate(self.buffer.len());
                    }
                    let kind = body.get_u8();
                    return Ok(Some((kind, body)));
                }
                if self.buffer.len() - yielded_at >= SHORT_COPY_MAX {
                    yielded_at = self.buffer.len();
                    tokio::task::yield_now().await;
                }
                // In steps, so that a peer cannot cause a large allocation with a length alone.
                let step = (4 + len - self.buffer.len()).min(1 << 20);
                if self.buffer.capacity() - self.buffer.len() < step {
                    // This may copy what has arrived.
                    run_copy(self.buffer.len(), || self.grow(step, len));
                }
            } else if !matches!(self.half, Reading::Channel(_)) {
                self.reserve(READ_LEN);
            }
            let mut room = (&mut self.buffer).limit(SHORT_COPY_MAX);
            let received = match &mut self.half {
                Reading::Plain(half) => self.breaker.read(half.read_buf(&mut room)).await?,
                Reading::Tls(half) => self.breaker.read(half.read_buf(&mut room)).await?,
                Reading::Channel(pieces) => match pieces.recv().await {
                    Some(piece) => {
                        self.buffer.extend_from_slice(&piece);
                        continue;
                    }
                    None => 0,
                },
            };
            links::count_received(received);
            if received == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }
}

impl FrameWriter {
    /// Appends a frame to those that [`FrameWriter::flush`] will send.
    ///
    /// # Errors
    /// When the body is too long; then nothing of it is sent.
    pub fn push(&mut self, kind: u8, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        put(&mut self.buffer, kind, body)
    }

    /// Takes frames that [`put`] has written, and leaves an empty buffer in their place.
    pub fn take(&mut self, frames: &mut Vec<u8>) {
        assert!(self.buffer.is_empty(), "Invariant: all earlier frames are flushed");
        std::mem::swap(&mut self.buffer, frames);
    }

    /// Sends a long frame without a copy of all of it. Not cancel safe, as [`FrameWriter::flush`].
    pub(super) async fn send_parts(&mut self, kind: u8, parts: &[Bytes]) -> io::Result<()> {
        /// Other tasks run after so many bytes.
        const STEP_LEN: usize = SHORT_COPY_MAX / 4;

        let len = 1 + parts.iter().map(Bytes::len).sum::<usize>();
        if len > FRAME_LEN_MAX {
            return Err(too_long());
        }
        self.buffer.put_u32_le(len as u32);
        self.buffer.push(kind);
        let mut since_yield = 0;
        for chunk in parts.iter().flat_map(|part| part.chunks(STEP_LEN)) {
            if since_yield >= STEP_LEN {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
            since_yield += chunk.len();
            if chunk.len() > COPIED_LEN_MAX || since_yield >= STEP_LEN {
                self.flush_with(chunk).await?;
            } else {
                self.buffer.extend_from_slice(chunk);
            }
        }
        if self.buffer.is_empty() { Ok(()) } else { self.flush().await }
    }

    fn note_buffer(&mut self) {
        self.charge.set_roughly(Buffer::RaftInFlight, self.buffer.capacity());
        if let Some(link) = &self.link {
            link.note_buffer(&self.buffer, self.buffer.capacity());
        }
    }

    /// Bytes that wait to be sent.
    #[must_use]
    pub fn pushed_len(&self) -> usize {
        self.buffer.len()
    }

    /// Sends what was pushed.
    ///
    /// # Cancel safety
    /// Not cancel safe: a part may have been sent. Drop the connection then.
    ///
    /// # Errors
    /// When the connection fails.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.flush_with(&[]).await
    }

    async fn flush_with(&mut self, mut tail: &[u8]) -> io::Result<()> {
        if !matches!(self.half, Writing::Plain(_)) {
            self.buffer.extend_from_slice(std::mem::take(&mut tail));
        }
        self.note_buffer();
        let sent = match &mut self.half {
            Writing::Plain(half) if !tail.is_empty() => {
                self.breaker
                    .write(half.write_all_buf(&mut Buf::chain(&self.buffer[..], tail)))
                    .await
            }
            Writing::Plain(half) => self.breaker.write(write_in_parts(half, &self.buffer)).await,
            Writing::Tls(half) => {
                match self.breaker.write(write_in_parts(half, &self.buffer)).await {
                    // What was encrypted may not have been sent yet.
                    Ok(()) => self.breaker.write(half.flush()).await,
                    failed => failed,
                }
            }
            Writing::Channel(half) => half.write_all(&self.buffer).await,
        };
        // The bytes of a channel are counted by its trunk.
        if !matches!(self.half, Writing::Channel(_)) {
            links::count_sent(self.buffer.len() + tail.len());
        }
        self.buffer.clear();
        if self.buffer.capacity() > 1 << 20 {
            self.buffer = Vec::new();
        }
        self.note_buffer();
        sent
    }

    /// Sends a frame.
    ///
    /// # Cancel safety
    /// Not cancel safe: a part may have been sent. Drop the connection then.
    ///
    /// # Errors
    /// When the connection fails or the body is too long.
    pub async fn send(&mut self, kind: u8, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        self.buffer.clear();
        self.push(kind, body)?;
        self.flush().await
    }
}

/// Appends a frame.
///
/// # Errors
/// When the body is too long; then nothing is appended.
pub fn put(out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind]);
    body(out);
    let len = out.len() - start - 4;
    if len > FRAME_LEN_MAX {
        out.truncate(start);
        return Err(too_long());
    }
    out[start..start + 4].copy_from_slice(&(len as u32).to_le_bytes());
    Ok(())
}

fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "a frame that is too long")
}

async fn write_in_parts(half: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    for (nth, part) in bytes.chunks(SHORT_COPY_MAX).enumerate() {
        if nth > 0 {
            tokio::task::yield_now().await;
        }
        half.write_all(part).await?;
    }
    Ok(())
}
