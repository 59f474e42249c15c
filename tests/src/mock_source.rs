//! The source of a replica, which sends whatever bytes a test chooses.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

/// A snapshot with the key `k`, without a checksum.
pub const SNAPSHOT: &[u8] = b"REDIS0011\x00\x01k\x03new\xff\0\0\0\0\0\0\0\0";

/// Accepts a replica, and answers its log-in and its PSYNC.
///
/// # Panics
/// If the replica hangs up.
#[must_use]
pub fn greet(listener: &TcpListener, answer: &str) -> (TcpStream, String) {
    let (mut stream, _) = listener.accept().unwrap();
    let mut asked = vec![0; 1024];
    loop {
        let len = stream.read(&mut asked).unwrap();
        assert!(len > 0);
        let request = String::from_utf8_lossy(&asked[..len]).into_owned();
        let reply = match request.lines().nth(2) {
            Some("PSYNC") => {
                stream.write_all(answer.as_bytes()).unwrap();
                return (stream, request);
            }
            Some("PING") => "+PONG\r\n",
            _ if request.contains("version") => "-ERR Unrecognized\r\n",
            _ => "+OK\r\n",
        };
        stream.write_all(reply.as_bytes()).unwrap();
    }
}

/// Lets a replica begin at byte 100, and sends it `sent`.
#[must_use]
pub fn send_as_source(listener: &TcpListener, sent: &[u8]) -> TcpStream {
    let (mut stream, _) = greet(listener, &format!("+FULLRESYNC {} 100\r\n", "a".repeat(40)));
    // The replica may have closed the connection already.
    let _ = stream.write_all(sent);
    stream
}

/// [`SNAPSHOT`] as a source sends it, and then these changes.
#[must_use]
pub fn with_snapshot(changes: &[u8]) -> Vec<u8> {
    let len = format!("${}\r\n", SNAPSHOT.len());
    [len.as_bytes(), SNAPSHOT, changes].concat()
}
