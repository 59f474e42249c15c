//! `/command`: runs the console's commands, with the permissions of the user who sent them.
//!
//! The body is an array of commands, each an array of arguments. The answer is an array of replies.
//! An argument or reply that is no UTF-8 text is `{"hex": "…"}`, and an error is `{"error": "…"}`.

use std::sync::Arc;

use data_encoding::HEXLOWER_PERMISSIVE;
use holdfast_engine::command::Flags;
use hyper::{Response, StatusCode};
use serde_json::Value;

use super::local_client::{self, Command, LocalClient, args_of};
use super::page::{self, Page, text};
use super::peer::Peer;
use crate::acl::User;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::route::table;
use crate::session::Origin;

/// The path of this page.
pub(super) const PATH: &str = "/command";
/// Longest request in bytes.
pub(super) const BODY_LEN_MAX: usize = 64 << 10;
/// Most commands of a request.
const COMMANDS_MAX: usize = 64;

/// Whether the commands of a request may change its user: AUTH, HELLO and RESET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logins {
    Allowed,
    Refused,
}

/// Runs the commands of a request.
pub(super) async fn run(
    server: (&Arc<Node>, &Arc<Workers>),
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
    let changes: Vec<_> =
        commands.iter().map(|command| describe_change(peer, &user, command)).collect();
    // These come first, because some commands end the request or the process.
    changes.iter().flatten().for_each(|change| tracing::warn!("{change}"));
    let replies =
        async { LocalClient::connect(server, peer, user, Origin::Console)?.ask(&commands).await };
    match replies.await {
        Ok(replies) => {
            for (change, reply) in changes.iter().zip(&replies) {
                if let (Some(change), Some(error)) = (change, reply.get("error")) {
                    tracing::warn!("{change}: the answer is the error {error}");
                }
            }
            page::json(StatusCode::OK, &Value::Array(replies))
        }
        Err(error) => {
            for change in changes.iter().flatten() {
                tracing::warn!("{change}: the outcome is unknown: {error}");
            }
            local_client::failure_page(&error)
        }
    }
}

/// Whether a command is one of those that run before a login, whatever the permissions.
fn may_log_in(command: &[Vec<u8>]) -> bool {
    table().resolve(&args_of(command)).is_ok_and(|entry| entry.row.flags.has(Flags::NO_AUTH))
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

/// An argument from its JSON form.
pub(super) fn argument(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.clone().into_bytes()),
        Value::Number(number) => Some(number.to_string().into_bytes()),
        Value::Object(fields) => {
            HEXLOWER_PERMISSIVE.decode(fields.get("hex")?.as_str()?.as_bytes()).ok()
        }
        _ => None,
    }
}

/// The line for the log, if a command changes data or the cluster: its name and the argument after that.
fn describe_change(peer: &Peer, user: &User, command: &Command) -> Option<String> {
    let args = args_of(command);
    let entry = table().named(&args)?;
    let flags = entry.row.flags;
    if !flags.has(Flags::WRITE) && !flags.has(Flags::ADMIN.with(Flags::NO_MULTI)) {
        return None;
    }
    let after_name = if entry.row.parent.is_some() { 2 } else { 1 };
    let target = args.get(after_name).map(|arg| arg.escape_ascii().to_string());
    Some(format!(
        "admin port: the user '{}' at {} asks for '{}' on '{:.100}'",
        user.shown_name(),
        peer.addr,
        entry.full_name,
        target.unwrap_or_default()
    ))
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
            assert_eq!(argument(&local_client::bytes(value)).as_deref(), Some(value));
        }
    }
}
