//! A client's socket: TCP, with or without TLS, or Unix.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use holdfast_raft::runtime::threads::SHORT_COPY_MAX;
use holdfast_tls::common_name;
use holdfast_tls::tokio_rustls::server::TlsStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::socket::Socket;

/// A connected socket.
#[derive(Debug)]
pub enum Stream {
    /// TCP.
    Tcp(TcpStream),
    /// Unix.
    Unix(UnixStream),
    /// TCP with TLS. Boxed, because it is large and the others are not.
    Tls(Box<TlsStream<Socket>>),
}

/// The state of a client's end of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Peer {
    Present,
    /// It sends no more. Only a write shows whether it still reads.
    Ended,
    /// It has reset the connection.
    Gone,
}

impl Peer {
    /// Asks the system about the other end of a socket.
    pub(super) fn of(socket: BorrowedFd<'_>) -> Self {
        #[cfg(target_os = "linux")]
        const ENDED: PollFlags = PollFlags::RDHUP;
        #[cfg(not(target_os = "linux"))]
        const ENDED: PollFlags = PollFlags::HUP;
        let mut sockets = [PollFd::from_borrowed_fd(socket, ENDED)];
        match poll(&mut sockets, Some(&Timespec::default())).map(|_| sockets[0].revents()) {
            Ok(events) if events.contains(PollFlags::ERR) => Self::Gone,
            Ok(events) if events.intersects(ENDED | PollFlags::HUP) => Self::Ended,
            _ => Self::Present,
        }
    }
}

impl Stream {
    /// Lets the current runtime say when the socket is ready, instead of the one that has so far.
    pub(crate) fn move_here(self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(stream) => Self::Tcp(TcpStream::from_std(stream.into_std()?)?),
            Self::Unix(stream) => Self::Unix(UnixStream::from_std(stream.into_std()?)?),
            Self::Tls(mut stream) => {
                stream.get_mut().0.move_here()?;
                Self::Tls(stream)
            }
        })
    }

    /// Reads once into the spare capacity of `buffer`. Returns 0 at the end of the stream.
    pub(crate) fn poll_read_buf(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        tokio_util::io::poll_read_buf(Pin::new(self), context, &mut buffer.limit(SHORT_COPY_MAX))
    }

    /// Waits until data can be read, or the stream has ended.
    pub(crate) fn poll_read_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(stream) => stream.poll_read_ready(context),
            Self::Unix(stream) => stream.poll_read_ready(context),
            Self::Tls(stream) => {
                let (socket, tls) = stream.get_mut();
                match tls.process_new_packets() {
                    Ok(state) if state.plaintext_bytes_to_read() == 0 => {
                        socket.get()?.poll_read_ready(context)
                    }
                    // The socket does not announce what was read from it and not taken yet.
                    _ => Poll::Ready(Ok(())),
                }
            }
        }
    }

    /// Writes once from `output`, several chunks at a time if it has more than one.
    pub(crate) fn poll_write_buf(
        &mut self,
        context: &mut Context<'_>,
        output: &mut impl Buf,
    ) -> Poll<io::Result<usize>> {
        let first = output.chunk();
        if first.len() == output.remaining() {
            // There is one chunk nearly always, and a plain send is cheaper than a vectored one.
            return match Pin::new(self).poll_write(context, first) {
                Poll::Ready(Ok(sent)) => {
                    output.advance(sent);
                    Poll::Ready(Ok(sent))
                }
                other => other,
            };
        }
        tokio_util::io::poll_write_buf(Pin::new(self), context, output)
    }

    /// Writes what the socket accepts without blocking. Returns 0 if it accepts nothing.
    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match self {
            Self::Tcp(stream) => stream.try_write(bytes),
            Self::Unix(stream) => stream.try_write(bytes),
            Self::Tls(stream) => {
                // The next event of the connection registers its own waker.
                let mut context = Context::from_waker(Waker::noop());
                match Pin::new(stream).poll_write(&mut context, bytes) {
                    Poll::Ready(written) => written,
                    Poll::Pending => Ok(0),
                }
            }
        };
        match written {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            other => other,
        }
    }

    /// Whether bytes were encrypted that the socket has not accepted yet. Without TLS, never.
    #[inline]
    pub(crate) fn holds_output(&self) -> bool {
        match self {
            Self::Tcp(_) | Self::Unix(_) => false,
            Self::Tls(stream) => stream.get_ref().1.wants_write(),
        }
    }

    fn socket(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Tcp(stream) => Some(stream.as_fd()),
            Self::Unix(stream) => Some(stream.as_fd()),
            Self::Tls(stream) => stream.get_ref().0.get().ok().map(AsFd::as_fd),
        }
    }

    /// What the kernel knows by now of the client's end. The runtime learns it later, and only after all input.
    pub(crate) fn peer(&self) -> Peer {
        self.socket().map_or(Peer::Gone, Peer::of)
    }

    /// How many bytes wait in the socket.
    pub(crate) fn unread_len(&self) -> u64 {
        self.socket().and_then(|socket| rustix::io::ioctl_fionread(socket).ok()).unwrap_or(0)
    }

    /// At most this many of the bytes that were written have not reached the client's machine, as far as the system tells.
    pub(crate) fn unacknowledged_len(&self) -> u64 {
        /// More than rustls keeps of what it has encrypted.
        const TLS_HELD_MAX: u64 = 128 << 10;
        let tcp = self.socket().filter(|_| !matches!(self, Self::Unix(_)));
        let in_socket =
            tcp.and_then(|socket| holdfast_os::tcp_unacknowledged_len(socket.as_raw_fd()));
        in_socket.unwrap_or(0) + if self.holds_output() { TLS_HELD_MAX } else { 0 }
    }

    /// At most this many bytes go to the socket for a write of one. Two writes always take more.
    pub(crate) fn lone_byte_len(&self) -> u64 {
        /// The header, nonce and tag of a record of TLS 1.2. No cipher takes less than 21.
        const RECORD_OVERHEAD_MAX: u64 = 29;
        if matches!(self, Self::Tls(_)) { 1 + RECORD_OVERHEAD_MAX } else { 1 }
    }

    /// The most bytes that TCP sends in one packet, or 0 if the system does not tell.
    pub(crate) fn packet_len(&self) -> u64 {
        let len = self.socket().and_then(|socket| socket2::SockRef::from(&socket).tcp_mss().ok());
        len.map_or(0, u64::from)
    }

    /// Has the system acknowledge the input now, and not only with the reply.
    pub(crate) fn acknowledge(&self) {
        #[cfg(target_os = "linux")]
        if let Some(socket) = self.socket() {
            let _ = socket2::SockRef::from(&socket).set_tcp_quickack(true);
        }
    }

    /// Whether the system has waited in vain for an acknowledgement, and has sent a packet again.
    pub(crate) fn is_resending(&self) -> bool {
        let silence = self.socket().and_then(|socket| holdfast_os::tcp_silence(socket.as_raw_fd()));
        silence.is_some_and(|silence| silence.unanswered > 0)
    }

    /// Whether the client's machine has been silent for this long, and has left several packets unanswered.
    pub(crate) fn is_unanswered_for(&self, time: Duration) -> bool {
        let silence = self.socket().and_then(|socket| holdfast_os::tcp_silence(socket.as_raw_fd()));
        silence.is_some_and(|silence| silence.unanswered > 1 && silence.duration >= time)
    }

    /// What has ended the connection, unless a read or a write has returned that already.
    pub(crate) fn take_error(&self) -> Option<io::Error> {
        socket2::SockRef::from(&self.socket()?).take_error().ok()?
    }

    /// For how long the latest input has been here, if the kernel tells.
    pub(crate) fn input_age(&self) -> Option<Duration> {
        holdfast_os::tcp_input_age(self.socket()?.as_raw_fd())
    }

    /// For how long at most a client that has closed has waited after its last input.
    pub(crate) fn close_delay(&self) -> Option<Duration> {
        let since_close = match self {
            // Its close may be input itself.
            Self::Tls(_) => Duration::ZERO,
            _ => holdfast_os::tcp_silence(self.socket()?.as_raw_fd())?.duration,
        };
        Some(self.input_age()?.saturating_sub(since_close))
    }

    /// Lets the close of the socket reset the connection.
    pub(crate) fn reset_on_close(&self) {
        if let Some(socket) = self.socket() {
            let _ = socket2::SockRef::from(&socket).set_linger(Some(Duration::ZERO));
        }
    }

    /// Fails all further reads and writes. The close will discard what the socket has not delivered.
    pub(crate) fn abort(&self) {
        self.reset_on_close();
        if let Some(socket) = self.socket() {
            let _ = socket2::SockRef::from(&socket).shutdown(std::net::Shutdown::Both);
        }
    }

    /// Tells a client that uses TLS that the connection ends, if the socket accepts it at once.
    pub(crate) fn say_goodbye(&mut self) {
        if let Self::Tls(stream) = self {
            let mut context = Context::from_waker(Waker::noop());
            let _ = Pin::new(stream).poll_shutdown(&mut context);
        }
    }

    /// The common name of the client's certificate, if it has one.
    pub(crate) fn certificate_name(&self) -> Option<String> {
        let Self::Tls(stream) = self else { return None };
        common_name(stream.get_ref().1.peer_certificates()?.first()?)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(_) | Self::Unix(_) => Poll::Ready(Ok(())),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
