//! Sockets that a forked child can find and close.
//!
//! A server removes a waiter from its queue when the connection closes. A child's copy of the
//! socket would keep it open after the waiter has died.
//!
//! Invariant: a descriptor is marked only while it is one of our sockets. The marks take no lock,
//! because a child could inherit that lock from a thread that does not exist there.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use rustix::io::Errno;
use socket2::{SockAddr, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::net::transport::duplex::Duplex;

/// Linux's default limit on the descriptors of a process. Greater ones are not marked.
const DESCRIPTORS_MAX: usize = 1 << 20;
const BITS: usize = u64::BITS as usize;

/// One bit for each descriptor.
static MARKS: [AtomicU64; DESCRIPTORS_MAX / BITS] =
    [const { AtomicU64::new(0) }; DESCRIPTORS_MAX / BITS];

/// Returns the sockets of all clients, and forgets them. For bindings to languages whose programs
/// fork: the child calls this first and closes them. It must neither use nor drop its copies of the
/// clients.
#[doc(hidden)]
pub fn take_inherited_sockets() -> Vec<RawFd> {
    let mut found = Vec::new();
    for (index, word) in MARKS.iter().enumerate() {
        // A write would copy the page.
        if word.load(Ordering::SeqCst) != 0 {
            let word = word.swap(0, Ordering::SeqCst);
            let set = (0..BITS).filter(|bit| (word >> bit) & 1 == 1);
            found.extend(set.filter_map(|bit| RawFd::try_from(index * BITS + bit).ok()));
        }
    }
    found
}

/// The bit of one descriptor, which is set while this exists.
struct Mark(usize);

impl Mark {
    fn new(descriptor: RawFd) -> Self {
        let number = usize::try_from(descriptor).unwrap_or(DESCRIPTORS_MAX);
        if let Some(word) = MARKS.get(number / BITS) {
            word.fetch_or(1 << (number % BITS), Ordering::SeqCst);
        }
        Self(number)
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        if let Some(word) = MARKS.get(self.0 / BITS) {
            word.fetch_and(!(1 << (self.0 % BITS)), Ordering::SeqCst);
        }
    }
}

/// A socket and its mark.
pub(crate) struct Marked<S> {
    /// Comes first, so that it is dropped before the descriptor is free for another use.
    _mark: Mark,
    socket: S,
}

impl<S: AsRawFd> Marked<S> {
    fn new(socket: S) -> Self {
        Self { _mark: Mark::new(socket.as_raw_fd()), socket }
    }
}

/// Connects over TCP. The caller must bound the time.
pub(crate) async fn tcp(address: SocketAddr) -> io::Result<Marked<TcpStream>> {
    let marked = Marked::new(TcpStream::from_std(begin_connecting(&address.into())?.into())?);
    marked.socket.writable().await?;
    if let Some(error) = marked.socket.take_error()? {
        return Err(error);
    }
    // Requests are small and each is waited for. Nagle's algorithm would delay some by a round
    // trip.
    marked.socket.set_nodelay(true)?;
    Ok(marked)
}

/// Connects to a Unix socket. The caller must bound the time.
pub(crate) async fn unix(path: &Path) -> io::Result<Marked<UnixStream>> {
    let socket = begin_connecting(&SockAddr::unix(path)?)?;
    let marked = Marked::new(UnixStream::from_std(socket.into())?);
    marked.socket.writable().await?;
    marked.socket.take_error()?.map_or(Ok(marked), Err)
}

/// Tokio's `connect` hides the descriptor until the server has answered, and a fork can come first.
fn begin_connecting(address: &SockAddr) -> io::Result<OwnedFd> {
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    match socket.connect(address) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket.into()),
    }
}

impl Duplex for Marked<TcpStream> {
    fn tcp(&self) -> Option<&TcpStream> {
        Some(&self.socket)
    }
}

impl Duplex for Marked<UnixStream> {
    fn tcp(&self) -> Option<&TcpStream> {
        None
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Marked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Marked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
