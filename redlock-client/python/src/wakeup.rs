//! A socket that the driver makes readable, to wake an event loop. No call blocks.

#[cfg(unix)]
pub(crate) use unix::{Descriptor, Wakeup};
#[cfg(windows)]
pub(crate) use windows::{Descriptor, Wakeup};

#[cfg(unix)]
mod unix {
    use std::io::{self, Read, Write};
    use std::os::fd::{AsRawFd, RawFd};
    use std::os::unix::net::UnixStream;

    pub(crate) type Descriptor = RawFd;

    /// Has both ends of the socket, so that no write can raise SIGPIPE.
    pub(crate) struct Wakeup {
        reader: UnixStream,
        writer: UnixStream,
    }

    impl Wakeup {
        pub(crate) fn new() -> io::Result<Self> {
            let (reader, writer) = UnixStream::pair()?;
            reader.set_nonblocking(true)?;
            writer.set_nonblocking(true)?;
            Ok(Self { reader, writer })
        }

        pub(crate) fn descriptor(&self) -> Descriptor {
            self.reader.as_raw_fd()
        }

        pub(crate) fn set(&self) {
            // One byte always fits.
            let _ = (&self.writer).write(&[0]);
        }

        pub(crate) fn clear(&self) {
            let _ = (&self.reader).read(&mut [0]);
        }
    }
}

#[cfg(windows)]
mod windows {
    use std::io;
    use std::net::{Ipv4Addr, UdpSocket};
    use std::os::windows::io::{AsRawSocket, RawSocket};

    pub(crate) type Descriptor = RawSocket;

    /// Connected to itself, so it takes nothing from other senders. A pair of TCP sockets would
    /// leave a port in `TIME_WAIT` after each call.
    pub(crate) struct Wakeup(UdpSocket);

    impl Wakeup {
        pub(crate) fn new() -> io::Result<Self> {
            let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
            socket.connect(socket.local_addr()?)?;
            socket.set_nonblocking(true)?;
            Ok(Self(socket))
        }

        pub(crate) fn descriptor(&self) -> Descriptor {
            self.0.as_raw_socket()
        }

        pub(crate) fn set(&self) {
            // One datagram always fits.
            let _ = self.0.send(&[0]);
        }

        pub(crate) fn clear(&self) {
            let _ = self.0.recv(&mut [0]);
        }
    }
}
