//! TLS: certificates and keys, read from files and replaced while the server runs.
//!
//! [`Loaded`] is what was read at one moment, and never changes. [`Tls`] holds the current one. A
//! connection keeps the one that it began with, so a reload ends no connection. This package opens
//! no sockets and knows no configuration directives.

mod acceptor;
mod authority;
mod certificate;
mod handshake;
mod load;
mod outgoing;
mod peers;
mod restated;
#[cfg(test)]
mod tests;
mod tool;
mod trust;

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

pub use acceptor::ClientAcceptor;
pub use authority::{Authority, Credentials};
pub use certificate::{common_name, uncovered_names};
pub use handshake::{HandshakeQueue, shake_in_turn};
pub use load::{ClientCertificates, Loaded, Options};
pub use outgoing::Outgoing;
pub use peers::any_name;
use tokio::net::TcpStream;
pub use tokio_rustls;
pub use tool::ToolOptions;
pub use trust::{Distrust, Trust};

/// The first byte of every TLS connection: a record of the type `handshake`.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The current certificates and keys; none if TLS is not used.
#[derive(Debug, Default)]
pub struct Tls {
    current: RwLock<Option<Arc<Loaded>>>,
    renewing: Mutex<()>,
}

impl Tls {
    /// What new connections use.
    #[must_use]
    pub fn current(&self) -> Option<Arc<Loaded>> {
        self.current.read().clone()
    }

    /// Replaces what new connections use by what `read` returns. One call at a time, so that the
    /// last one to read the settings is also the last one to store.
    ///
    /// # Errors
    /// That of `read`. Then nothing changes.
    pub fn renew<E>(&self, read: impl FnOnce() -> Result<Option<Loaded>, E>) -> Result<(), E> {
        let _one_at_a_time = self.renewing.lock();
        let loaded = read()?.map(Arc::new);
        *self.current.write() = loaded;
        Ok(())
    }
}

/// Waits for the first byte of an accepted connection, and leaves it there. Returns whether a TLS
/// handshake begins with it.
///
/// # Errors
/// `UnexpectedEof` if the peer disconnects without sending anything.
pub async fn begins_handshake(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first == [HANDSHAKE_RECORD]),
    }
}
