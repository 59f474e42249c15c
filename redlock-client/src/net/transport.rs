//! Byte streams over TCP, TLS and Unix sockets.
//!
//! Nothing here may know what the bytes mean.

mod duplex;
#[cfg_attr(windows, path = "transport/windows_socket.rs")]
pub(crate) mod socket;
pub(crate) mod stream;
#[cfg_attr(not(feature = "tls"), path = "transport/no_tls.rs")]
pub(crate) mod tls;

pub(crate) use stream::{Closing, Stream};
pub(crate) use tls::Tls;
