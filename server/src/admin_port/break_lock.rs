//! `/break`: removes what an operator has seen of a lock, and nothing that came later.
//!
//! One script compares and removes, so nothing can come between the two. Members of every release
//! can run it, so it needs no version of the protocol.
//!
//! Invariant: the script does nothing that DEL of its key could not do. It therefore runs for every
//! user who may send that DEL, whether or not the user may run scripts. `/break-obstacles` tells that beforehand.

use std::io;
use std::sync::Arc;

use holdfast_engine::time::DbIndex;
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

use super::commands;
use super::local_client::{self, Command, LocalClient, args_of};
use super::page::{self, Page, text};
use super::peer::Peer;
use crate::acl::User;
use crate::net::workers::Workers;
use crate::node::Node;
use crate::route::table;
use crate::session::Origin;

/// The path of this page.
pub(super) const PATH: &str = "/break";
/// The path of the page that tells which locks a user cannot break.
pub(super) const OBSTACLES_PATH: &str = "/break-obstacles";
/// Longest request in bytes. It has room for the tokens of the most holders that a lock can have.
pub(super) const BODY_LEN_MAX: usize = 2 << 20;

const SCRIPT: &str = include_str!("break_lock.lua");
const SHAPE: &str =
    "send {\"db\": 0, \"key\": \"NAME\", \"tokens\": [TOKEN, …], \"delayed_ms\": 0}\n";

/// What the operator has seen of a lock.
#[derive(Debug, PartialEq, Eq)]
struct Shown {
    db: DbIndex,
    key: Vec<u8>,
    /// The tokens of its holders.
    tokens: Vec<u64>,
    /// What was left of its lock-delay. A longer delay has begun since.
    delayed_ms: u64,
}

impl Shown {
    fn parse(body: &[u8]) -> Option<Self> {
        let fields: Value = serde_json::from_slice(body).ok()?;
        Some(Self {
            db: parse_db(&fields)?,
            key: commands::argument(&fields["key"])?,
            tokens: fields["tokens"]
                .as_array()?
                .iter()
                .map(Value::as_u64)
                .collect::<Option<_>>()?,
            delayed_ms: fields["delayed_ms"].as_u64()?,
        })
    }

    fn eval(&self) -> Command {
        let start = [b"EVAL", SCRIPT.as_bytes(), b"1", &self.key].map(<[u8]>::to_vec);
        let numbers = [self.delayed_ms].into_iter().chain(self.tokens.iter().copied());
        start.into_iter().chain(numbers.map(|number| number.to_string().into_bytes())).collect()
    }
}

/// The SELECT of a database. Database 0 needs none.
fn select(db: DbIndex) -> Option<Command> {
    (db.0 != 0).then(|| vec![b"SELECT".to_vec(), db.0.to_string().into_bytes()])
}

fn parse_db(fields: &Value) -> Option<DbIndex> {
    Some(DbIndex(fields["db"].as_u64()?.try_into().ok()?))
}

/// Why `user` cannot break a lock.
fn obstacle(user: &User, db: DbIndex, key: &[u8]) -> Option<&'static str> {
    let may_run = |db, args: &[&[u8]]| {
        let entry = table().resolve(args);
        entry.is_ok_and(|entry| user.check(Some(db), entry.id, entry.row, args).is_ok())
    };
    if !select(db).is_none_or(|select| may_run(DbIndex(0), &args_of(&select))) {
        Some("NOPERM this user may not run SELECT for this database")
    } else if !may_run(db, &[b"DEL", key]) {
        Some("NOPERM this user may not run DEL on this key")
    } else if table().resolve(&[b"EVAL", SCRIPT.as_bytes(), b"1", key]).is_err() {
        Some("ERR rename-command has removed EVAL, which this needs: send LOCK.RELEASE instead")
    } else {
        None
    }
}

/// Answers `{"db": 0, "keys": […]}` with the error that breaking each key would get, or null. Nothing runs, so ACL LOG
/// gets no entry.
pub(super) fn obstacles(user: &User, body: &[u8]) -> Response<Page> {
    let judge = || -> Option<Value> {
        let fields: Value = serde_json::from_slice(body).ok()?;
        let (db, keys) = (parse_db(&fields)?, fields["keys"].as_array()?);
        keys.iter().map(|key| Some(obstacle(user, db, &commands::argument(key)?))).collect()
    };
    match judge() {
        Some(answer) => page::json(StatusCode::OK, &answer),
        None => text(StatusCode::BAD_REQUEST, "send {\"db\": 0, \"keys\": [\"NAME\", …]}\n"),
    }
}

/// Answers a request with `{"outcome": …}` or `{"error": …}`, and logs that.
pub(super) async fn run(
    server: (&Arc<Node>, &Arc<Workers>),
    peer: &Peer,
    user: Arc<User>,
    body: &[u8],
) -> Response<Page> {
    let Some(shown) = Shown::parse(body) else { return text(StatusCode::BAD_REQUEST, SHAPE) };
    let request = format!(
        "admin port: the user '{}' at {} asks to break the lock '{:.100}' in database {}",
        user.shown_name(),
        peer.addr,
        shown.key.escape_ascii().to_string(),
        shown.db.0
    );
    // This comes first, because the request may be cut off while the script runs.
    tracing::warn!("{request}");
    let reply = match obstacle(&user, shown.db, &shown.key) {
        Some(error) => Ok(json!({ "error": error })),
        None => compare_and_break(server, peer, user, &shown).await,
    };
    match reply {
        Ok(Value::String(outcome)) => {
            tracing::warn!("{request}: {}", describe(&outcome));
            page::json(StatusCode::OK, &json!({ "outcome": outcome }))
        }
        Ok(error) => {
            tracing::warn!("{request}: the answer is the error {}", error["error"]);
            page::json(StatusCode::OK, &error)
        }
        Err(error) => {
            tracing::warn!("{request}: the outcome is unknown: {error}");
            local_client::failure_page(&error)
        }
    }
}

/// Returns the reply of the script, or the error of SELECT.
async fn compare_and_break(
    server: (&Arc<Node>, &Arc<Workers>),
    peer: &Peer,
    user: Arc<User>,
    shown: &Shown,
) -> io::Result<Value> {
    let mut client = LocalClient::connect(server, peer, user, Origin::CheckedAction)?;
    // The script must wait for this reply. After an error it would run in database 0.
    if let Some(select) = select(shown.db) {
        let reply = client.ask_one(select).await?;
        if reply != "OK" {
            return Ok(reply);
        }
    }
    client.ask_one(shown.eval()).await
}

/// The script's reply in words for the log.
fn describe(outcome: &str) -> &str {
    match outcome {
        "broken" => "it was broken",
        "partly" => "the holders that were shown are removed, and later ones remain",
        "free" => "nothing was done, because it is free",
        "taken" => "nothing was done, because it has another holder",
        "delayed" => "nothing was done, because it is in a new lock-delay",
        other => other,
    }
}
