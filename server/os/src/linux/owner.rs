//! Asks the kernel which user has the other end of a TCP connection within this machine, see sock_diag(7).

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddrV4;

use super::tcp::open_sock_diag;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// That of a `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_LEN: u32 = 72;
/// Offsets in the reply, which is a `nlmsghdr` and an `inet_diag_msg`.
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;
const STATE_LISTEN: u8 = 10;

/// Whether the socket at `peer` that is connected to `local` belongs to the user of this process. `None` if no process
/// of this machine has it open, or the kernel does not tell.
#[must_use]
pub fn is_tcp_peer_same_user(local: SocketAddrV4, peer: SocketAddrV4) -> Option<bool> {
    let mut kernel = open_sock_diag()?;
    kernel.write_all(&request(peer, local)).ok()?;
    let mut reply = [0; INODE_AT + 4];
    kernel.read_exact(&mut reply).ok()?;
    // Without such a connection, the kernel describes a listener at that address, if there is one.
    let is_connection = reply[TYPE_AT..].starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes())
        && reply[STATE_AT] != STATE_LISTEN;
    // A socket that was closed has no inode, and may be listed as root's.
    let is_open = reply[INODE_AT..] != [0; 4];
    let own_user = rustix::process::geteuid().as_raw();
    let is_same = reply[USER_AT..INODE_AT] == own_user.to_ne_bytes();
    let is_ambiguous = is_same && stands_for_many(own_user);
    (is_connection && is_open && !is_ambiguous).then_some(is_same)
}

/// Whether this is the overflow id, and this process is in a user namespace that shows it for every user that it lacks.
fn stands_for_many(user: u32) -> bool {
    const OVERFLOW_DEFAULT: u32 = 65534;
    let overflow = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    let has_all_users = |map: String| map.split_whitespace().eq(["0", "0", "4294967295"]);
    user == overflow.trim().parse().unwrap_or(OVERFLOW_DEFAULT)
        && !fs::read_to_string("/proc/self/uid_map").is_ok_and(has_all_users)
}

/// Asks for the socket at `from` that is connected to `to`.
fn request(from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    let mut bytes = REQUEST_LEN.to_ne_bytes().to_vec();
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
    // No sequence number, and no sender.
    bytes.extend([0; 8]);
    bytes.extend([libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0]);
    // Any state.
    bytes.extend([0xff; 4]);
    bytes.extend(from.port().to_be_bytes());
    bytes.extend(to.port().to_be_bytes());
    for end in [from, to] {
        bytes.extend(end.ip().octets());
        bytes.extend([0; 12]);
    }
    // Any interface, and any cookie.
    bytes.extend([0; 4]);
    bytes.extend([0xff; 8]);
    bytes
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_peer_has_a_user_only_while_its_connection_is_open() {
        let at = |port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        let listener = TcpListener::bind(at(0)).expect("a port");
        let local = at(listener.local_addr().expect("an address").port());
        let stream = TcpStream::connect(local).expect("a connection");
        let (_accepted, peer) = listener.accept().expect("a connection");
        let peer = at(peer.port());
        assert_eq!(is_tcp_peer_same_user(local, peer), Some(true));
        assert_eq!(is_tcp_peer_same_user(peer, local), Some(true));
        assert_eq!(is_tcp_peer_same_user(at(1), local), None, "a listener is no peer");
        assert_eq!(crate::portable::is_tcp_peer_same_user(local, peer), None);
        drop(stream);
        assert_eq!(is_tcp_peer_same_user(local, peer), None);
    }
}
