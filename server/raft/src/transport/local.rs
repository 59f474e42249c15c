//! Who passes for a member if neither a secret nor a certificate proves it: only a process of the same user on this
//! machine, which could read this node's files anyway. Both ends of a connection check that.
//!
//! The rule does not depend on the clients' passwords. So a password that is set later finds no stranger among the
//! members, and cannot lock a member out. The exception is a peer whose user the system does not tell.

use std::io;
use std::net::SocketAddr;

use super::handshake::Secret;
use super::socket::Socket;

/// Why a peer is not trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distrust {
    /// It belongs to another user.
    OtherUser,
    /// Its user is unknown, and this node's clients must log in.
    UnknownUser,
}

impl Distrust {
    /// The text for the operators of both nodes.
    #[must_use]
    pub fn reason(self) -> String {
        let fault = match self {
            Self::OtherUser => "the two nodes run as different users",
            Self::UnknownUser => {
                "clients must log in, the two nodes are not known to run as the same user of one machine"
            }
        };
        format!("{fault}, and no raft-secret is set: give all members the same one")
    }
}

/// Checks the other end of a connection that its process has opened or accepted. Returns `None` if it is trusted, as
/// far as the handshake succeeds.
///
/// # Errors
/// If the connection is closed.
pub fn check(socket: &Socket, secret: &Secret) -> io::Result<Option<Distrust>> {
    let (Socket::Plain(stream), true) = (socket, secret.is_empty()) else { return Ok(None) };
    let is_same_user = match (stream.local_addr()?, stream.peer_addr()?) {
        (SocketAddr::V4(local), SocketAddr::V4(peer)) => {
            holdfast_os::is_tcp_peer_same_user(local, peer)
        }
        // Members without a secret listen on IPv4 only.
        _ => None,
    };
    Ok(match is_same_user {
        Some(true) => None,
        Some(false) => Some(Distrust::OtherUser),
        None if secret.is_data_public() => None,
        None => Some(Distrust::UnknownUser),
    })
}
