//! A client within the process, for the commands of one request.
//!
//! Its commands take the way of every other client's: through a connection of their own, which the
//! server serves like those of its port. Its replies are JSON.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use data_encoding::HEXLOWER;
use hyper::{Response, StatusCode};
use redis_protocol::resp3::decode::complete::decode;
use redis_protocol::resp3::types::OwnedFrame;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::ReadHalf;
use tokio::time::{Instant, timeout_at};

use super::page::{Page, text};
use super::peer::Peer;
use crate::acl::User;
use crate::net::listener::connect_within;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::outbound::put_command;
use crate::session::Origin;

/// Longest replies to a request, in bytes.
const REPLIES_LEN_MAX: usize = 16 << 20;
/// Bytes to read at a time.
const READ_LEN: usize = 256 << 10;
/// Time for all commands of a request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A command's name and arguments.
pub(super) type Command = Vec<Vec<u8>>;

/// A command in the form that the table of commands takes.
pub(super) fn args_of(command: &[Vec<u8>]) -> Vec<&[u8]> {
    command.iter().map(Vec::as_slice).collect()
}

/// A connection to this node. It ends when it is dropped.
pub(super) struct LocalClient {
    stream: UnixStream,
    deadline: Instant,
}

impl LocalClient {
    /// Connects as `user`. CLIENT LIST shows the addresses of `peer`.
    pub(super) fn connect(
        server: (&Arc<Node>, &Arc<Workers>),
        peer: &Peer,
        user: Arc<User>,
        origin: Origin,
    ) -> io::Result<Self> {
        let addresses = (peer.addr.to_string(), peer.local.clone());
        let stream = connect_within(server, addresses, user, origin)?;
        Ok(Self { stream, deadline: Instant::now() + TIMEOUT })
    }

    /// Sends all commands and reads their replies.
    pub(super) async fn ask(&mut self, commands: &[Command]) -> io::Result<Vec<Value>> {
        let mut request = BytesMut::new();
        commands.iter().for_each(|command| put_command(&mut request, command));
        let (reader, mut writer) = self.stream.split();
        // Both run at once, because a long request may wait until some of its replies are read.
        let both = async {
            tokio::try_join!(read_replies(reader, commands.len()), writer.write_all(&request))
        };
        let late =
            |_| io::Error::new(io::ErrorKind::TimedOut, "the commands have not ended in time");
        let (replies, ()) = timeout_at(self.deadline, both).await.map_err(late)??;
        Ok(replies)
    }

    /// Sends a command and reads its reply.
    pub(super) async fn ask_one(&mut self, command: Command) -> io::Result<Value> {
        Ok(self.ask(&[command]).await?.remove(0))
    }
}

/// The answer to a request whose commands have no replies. They may have run.
pub(super) fn failure_page(error: &io::Error) -> Response<Page> {
    let status = match error.kind() {
        io::ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::BAD_GATEWAY,
    };
    text(status, format!("{error}\n"))
}

async fn read_replies(mut reader: ReadHalf<'_>, count: usize) -> io::Result<Vec<Value>> {
    let (mut input, mut replies) = (BytesMut::new(), Vec::new());
    let mut left = REPLIES_LEN_MAX;
    while replies.len() < count {
        match decode(&input).map_err(io::Error::other)? {
            Some((frame, len)) => {
                input.advance(len);
                if !matches!(frame, OwnedFrame::Push { .. }) {
                    replies.push(value_of(frame));
                }
            }
            None => {
                input.reserve(READ_LEN);
                let len = reader.read_buf(&mut input).await?;
                if len == 0 {
                    return Err(io::Error::other("the server has closed the connection"));
                }
                left = left
                    .checked_sub(len)
                    .ok_or_else(|| io::Error::other("the replies are too long: ask for less"))?;
            }
        }
    }
    Ok(replies)
}

/// Bytes as JSON: a string, or hex digits if they are no text.
pub(super) fn bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "hex": HEXLOWER.encode(bytes) }),
    }
}

/// A reply as JSON.
fn value_of(frame: OwnedFrame) -> Value {
    let list = |frames: Vec<OwnedFrame>| Value::Array(frames.into_iter().map(value_of).collect());
    match frame {
        OwnedFrame::BlobString { data, .. }
        | OwnedFrame::SimpleString { data, .. }
        | OwnedFrame::BigNumber { data, .. }
        | OwnedFrame::VerbatimString { data, .. }
        | OwnedFrame::ChunkedString(data) => bytes(&data),
        OwnedFrame::SimpleError { data, .. } => json!({ "error": data }),
        OwnedFrame::BlobError { data, .. } => {
            json!({ "error": String::from_utf8_lossy(&data) })
        }
        OwnedFrame::Boolean { data, .. } => data.into(),
        OwnedFrame::Null | OwnedFrame::Hello { .. } => Value::Null,
        OwnedFrame::Number { data, .. } => data.into(),
        OwnedFrame::Double { data, .. } => data.into(),
        OwnedFrame::Array { data, .. } | OwnedFrame::Push { data, .. } => list(data),
        OwnedFrame::Set { data, .. } => list(data.into_iter().collect()),
        OwnedFrame::Map { data, .. } => {
            let fields = data.into_iter().map(|(name, value)| {
                let name = match value_of(name) {
                    Value::String(name) => name,
                    other => other.to_string(),
                };
                (name, value_of(value))
            });
            Value::Object(fields.collect::<Map<_, _>>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_become_json() {
        let of = |text: &[u8]| decode(text).ok().flatten().map(|(frame, _)| value_of(frame));
        assert_eq!(of(b"*3\r\n:1\r\n_\r\n$1\r\nx\r\n"), Some(json!([1, null, "x"])));
        assert_eq!(of(b"%1\r\n+a\r\n*0\r\n"), Some(json!({"a": []})));
        assert_eq!(of(b"-ERR no\r\n"), Some(json!({"error": "ERR no"})));
    }
}
