//! `/command`: runs the console's commands, with the permissions of the user who sent them.
//!
//! The commands take the way of every other client's: through a connection of their own, which the
//! server serves like those of its port. The body is an array of commands, each an array of
//! arguments. The answer is an array of replies. An argument or reply that is no UTF-8 text is
//! `{"hex": "…"}`, and an error is `{"error": "…"}`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use data_encoding::HEXLOWER_PERMISSIVE;
use holdfast_engine::command::{Args, Flags};
use hyper::{Response, StatusCode};
use redis_protocol::resp3::decode::complete::decode;
use redis_protocol::resp3::types::OwnedFrame;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::page::{self, Page, text};
use super::peer::Peer;
use crate::acl::User;
use crate::net::listener::connect_within;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::outbound::put_command;
use crate::route::table;

/// The path of this page.
pub(super) const PATH: &str = "/command";
/// Most commands of a request.
const COMMANDS_MAX: usize = 64;
/// Longest replies to a request, in bytes.
const REPLIES_LEN_MAX: usize = 16 << 20;
/// Bytes to read at a time.
const READ_LEN: usize = 256 << 10;
/// Time for all commands of a request.
const TIMEOUT: Duration = Duration::from_secs(30);

type Command = Vec<Vec<u8>>;

/// Whether the commands of a request may change its user: AUTH, HELLO and RESET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logins {
    Allowed,
    Refused,
}

/// Runs the commands of a request.
pub(super) async fn run(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    peer: &Peer,
    (user, logins): (Arc<User>, Logins),
    body: &[u8],
) -> Response<Page> {
    let commands = match parse(body) {
        Ok(commands) => commands,
        Err(error) => return text(StatusCode::BAD_REQUEST, format!("{error}\n")),
    };
    if logins == Logins::Refused && commands.iter().any(|command| may_log_in(command)) {
        return text(
            StatusCode::FORBIDDEN,
            "a request cannot change its user: send that user's name and password by Basic \
             authentication\n",
        );
    }
    for command in &commands {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        log_change(peer, &user, &args);
    }
    let addresses = (peer.addr.to_string(), peer.local.clone());
    let replies = async {
        let stream = connect_within((node, workers), addresses, user)?;
        ask(stream, &commands).await
    };
    match tokio::time::timeout(TIMEOUT, replies).await {
        Ok(Ok(replies)) => page::json(StatusCode::OK, &Value::Array(replies)),
        Ok(Err(error)) => text(StatusCode::BAD_GATEWAY, format!("{error}\n")),
        Err(_) => text(StatusCode::GATEWAY_TIMEOUT, "the commands have not ended in time\n"),
    }
}

/// Whether a command is one of those that run before a login, whatever the permissions.
fn may_log_in(command: &[Vec<u8>]) -> bool {
    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    table().resolve(&args).is_ok_and(|entry| entry.row.flags.has(Flags::NO_AUTH))
}

/// Reads the commands from a request's body.
fn parse(body: &[u8]) -> Result<Vec<Command>, String> {
    let shape = || "send [[\"COMMAND\", \"argument\"], …]".to_owned();
    let value: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let commands = value.as_array().ok_or_else(shape)?;
    if commands.is_empty() || commands.len() > COMMANDS_MAX {
        return Err(format!("send 1 to {COMMANDS_MAX} commands"));
    }
    let command = |command: &Value| -> Option<Command> {
        let args = command.as_array().filter(|args| !args.is_empty())?;
        args.iter().map(argument).collect()
    };
    commands.iter().map(command).collect::<Option<_>>().ok_or_else(shape)
}

fn argument(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.clone().into_bytes()),
        Value::Number(number) => Some(number.to_string().into_bytes()),
        Value::Object(fields) => {
            HEXLOWER_PERMISSIVE.decode(fields.get("hex")?.as_str()?.as_bytes()).ok()
        }
        _ => None,
    }
}

/// Bytes as JSON: a string, or hex digits if they are no text.
pub(super) fn bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "hex": HEXLOWER_PERMISSIVE.encode(bytes) }),
    }
}

/// Logs a command that changes data or the cluster: its name and the argument after that.
fn log_change(peer: &Peer, user: &User, args: Args<'_>) {
    let table = table();
    let Some(id) = table.id_of(args).map(usize::from) else { return };
    let (Some(row), Some(name)) = (table.rows().get(id), table.names().get(id)) else { return };
    let operates = Flags::ADMIN.with(Flags::NO_MULTI);
    if !row.flags.has(Flags::WRITE) && !row.flags.has(operates) {
        return;
    }
    let after_name = if name.contains('|') { 2 } else { 1 };
    let target = args.get(after_name).map(|arg| arg.escape_ascii().to_string());
    tracing::warn!(
        "admin port: the user '{}' at {} runs '{name}' on '{:.100}'",
        user.shown_name(),
        peer.addr,
        target.unwrap_or_default()
    );
}

/// Sends all commands and reads their replies.
async fn ask(stream: UnixStream, commands: &[Command]) -> io::Result<Vec<Value>> {
    let mut request = BytesMut::new();
    commands.iter().for_each(|command| put_command(&mut request, command));
    let (mut reader, mut writer) = stream.into_split();
    let read = async {
        let (mut input, mut replies) = (BytesMut::new(), Vec::new());
        let mut left = REPLIES_LEN_MAX;
        while replies.len() < commands.len() {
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
                    left = left.checked_sub(len).ok_or_else(|| {
                        io::Error::other("the replies are too long: ask for less")
                    })?;
                }
            }
        }
        Ok(replies)
    };
    // Both at once: a long request may wait until some of its replies are read.
    let write = async {
        writer.write_all(&request).await?;
        Ok::<_, io::Error>(writer)
    };
    // The writer is dropped, and the connection ends, once all replies are here.
    tokio::try_join!(read, write).map(|(replies, _writer)| replies)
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
    fn commands_are_arrays_of_arguments() {
        let parsed = parse(br#"[["GET", "k"], ["SET", {"hex": "ff00"}, 5]]"#);
        let get = vec![b"GET".to_vec(), b"k".to_vec()];
        let set = vec![b"SET".to_vec(), vec![0xff, 0], b"5".to_vec()];
        assert_eq!(parsed, Ok(vec![get, set]));
        for bad in ["", "{}", "[]", "[[]]", "[[null]]", r#"[[{"hex": "f"}]]"#, r#"["PING"]"#] {
            assert!(parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn bytes_come_back() {
        for value in [&b"text \"quoted\""[..], b"\xff\x00", b""] {
            assert_eq!(argument(&bytes(value)).as_deref(), Some(value));
        }
    }

    #[test]
    fn replies_become_json() {
        let of = |text: &[u8]| decode(text).ok().flatten().map(|(frame, _)| value_of(frame));
        assert_eq!(of(b"*3\r\n:1\r\n_\r\n$1\r\nx\r\n"), Some(json!([1, null, "x"])));
        assert_eq!(of(b"%1\r\n+a\r\n*0\r\n"), Some(json!({"a": []})));
        assert_eq!(of(b"-ERR no\r\n"), Some(json!({"error": "ERR no"})));
    }
}
