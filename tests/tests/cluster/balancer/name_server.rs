//! A DNS server on loopback that knows one name: `a.example.com`.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};

const HEADER_LEN: usize = 12;
const NAME: &[u8] = b"\x01a\x07example\x03com\0";
/// The type A and the class IN.
const ADDRESS: [u8; 4] = [0, 1, 0, 1];
const NO_SUCH_NAME: u8 = 3;

pub(super) struct NameServer {
    pub(super) addr: SocketAddr,
    known: Arc<Mutex<Option<Ipv4Addr>>>,
}

impl NameServer {
    /// At first the name does not exist.
    pub(super) fn start() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let server = Self { addr: socket.local_addr().unwrap(), known: Arc::default() };
        let known = Arc::clone(&server.known);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((len, from)) = socket.recv_from(&mut query) {
                let _ = socket.send_to(&answer(&query[..len], *known.lock().unwrap()), from);
            }
        });
        server
    }

    pub(super) fn set(&self, ip: Ipv4Addr) {
        *self.known.lock().unwrap() = Some(ip);
    }
}

fn answer(query: &[u8], known: Option<Ipv4Addr>) -> Vec<u8> {
    let name_len = query[HEADER_LEN..].iter().position(|byte| *byte == 0).unwrap() + 1;
    let question = &query[HEADER_LEN..][..name_len + ADDRESS.len()];
    let known = known.filter(|_| question.starts_with(NAME));
    let code = if known.is_some() { 0 } else { NO_SUCH_NAME };
    let record = known.filter(|_| question.ends_with(&ADDRESS)).map(|ip| {
        let ttl_s = 1_u32.to_be_bytes();
        [NAME, &ADDRESS, &ttl_s, &[0, 4], &ip.octets()].concat()
    });
    let counts = [0, 1, 0, record.is_some().into(), 0, 0, 0, 0];
    [&query[..2], &[0x81, 0x80 | code], &counts, question, &record.unwrap_or_default()].concat()
}
