//! MIGRATE: moves keys to another server, by DUMP here and RESTORE there.
//!
//! A key is deleted here only if it has not changed since it was sent. Otherwise it is sent again.
//! So no failure between the two servers loses a key; at worst it exists on both.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::BytesMut;
use holdfast_engine::command::{Access, Args, Begin, Find, Flags, Group, KeySpec};
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Effects;
use holdfast_engine::handler::Command;
use holdfast_engine::time::DbIndex;
use holdfast_engine::transaction::{Step, Watch};
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;
use holdfast_tls::Outgoing;

use crate::context;
use crate::node::Node;
use crate::outbound::{self, Client, ConnectError, put_command};
use crate::route::live::Live;
use crate::route::{Answer, At, Call, ServerCommand, deliver};

/// How often a key is sent that changes meanwhile.
const TRIES_MAX: usize = 16;
/// A reply of the target is one line, and no longer than this.
const REPLY_LEN_MAX: usize = 64 * 1024;

/// The arguments of a call.
struct Request<'a> {
    host: &'a [u8],
    port: &'a [u8],
    keys: &'a [&'a [u8]],
    db: i64,
    timeout: Duration,
    copy: bool,
    replace: bool,
    user: Option<&'a [u8]>,
    password: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        const DEFAULT_TIMEOUT_MS: u64 = 1000;
        let mut request = Request {
            host: args[1],
            port: args[2],
            keys: &args[3..4],
            db: 0,
            timeout: Duration::from_millis(DEFAULT_TIMEOUT_MS),
            copy: false,
            replace: false,
            user: None,
            password: None,
        };
        let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let mut rest = &args[6..];
        while let [option, after @ ..] = rest {
            rest = after;
            match after {
                _ if is(option, "copy") => request.copy = true,
                _ if is(option, "replace") => request.replace = true,
                [password, tail @ ..] if is(option, "auth") => {
                    request.password = Some(password);
                    rest = tail;
                }
                [user, password, tail @ ..] if is(option, "auth2") => {
                    (request.user, request.password) = (Some(*user), Some(*password));
                    rest = tail;
                }
                _ if is(option, "keys") => {
                    if !args[3].is_empty() {
                        return Err(CommandError::known(
                            "ERR When using MIGRATE KEYS option, the key argument must be set \
                             to the empty string",
                        ));
                    }
                    request.keys = after;
                    break;
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        let timeout_ms = integer_text(args[5]).ok_or(CommandError::NOT_AN_INTEGER)?;
        request.db = integer_text(args[4]).ok_or(CommandError::NOT_AN_INTEGER)?;
        if let Some(ms) = u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0) {
            request.timeout = Duration::from_millis(ms);
        }
        Ok(request)
    }
}

/// A key as it is sent.
struct Item<'a> {
    key: &'a [u8],
    payload: Vec<u8>,
    /// 0 for none.
    ttl_ms: i64,
    /// The key's version when it was read.
    watch: Watch,
}

/// Runs engine commands as one transaction. Returns `None` if the watched keys have changed.
fn run(
    node: &Arc<Node>,
    db: DbIndex,
    commands: &[&[&[u8]]],
    watches: &[Watch],
) -> Result<Option<Vec<Reply>>, CommandError> {
    let table = holdfast_commands::table();
    let rows = commands.iter().map(|args| table.rows().iter().find(|row| is_row(row, args[0])));
    let steps: Vec<Step<'_>> = rows
        .zip(commands)
        .filter_map(|(row, args)| row.map(|row| Step { row, args, db }))
        .collect();
    let context = context::new(db, node.now(), Touch::No);
    let mut effects = Effects::new(deliver::wanted_events(node));
    let outcomes = node.replica.engine.transaction(
        &steps,
        watches,
        context,
        &Live::new(node),
        &mut effects,
    )?;
    node.changes.fetch_add(std::mem::take(&mut effects.changes), Relaxed);
    deliver::deliver(node, &mut effects, None);
    Ok(outcomes.map(|all| all.into_iter().map(|outcome| outcome.reply).collect()))
}

/// Compares the row's own name, not that of `rename-command`.
fn is_row(row: &Command, name: &[u8]) -> bool {
    row.name.as_bytes().eq_ignore_ascii_case(name)
}

/// Reads the current value of a key. Returns `None` if there is no such key.
fn read<'a>(
    node: &Arc<Node>,
    db: DbIndex,
    key: &'a [u8],
) -> Result<Option<Item<'a>>, CommandError> {
    for _ in 0..TRIES_MAX {
        let context = context::new(db, node.now(), Touch::No);
        let watches = node.replica.engine.watch(&[key], context, &Live::new(node))?;
        let replies = run(node, db, &[&[b"DUMP", key], &[b"PTTL", key]], &watches)?;
        let Some([dumped, ttl]) = replies.as_deref() else { continue };
        let (payload, ttl_ms) = match (dumped, ttl) {
            (Reply::Nil, _) => return Ok(None),
            (Reply::Error(error), _) => return Err(CommandError::clone(error)),
            (Reply::Bulk(payload), Reply::Integer(ttl)) => {
                (payload.as_slice().to_vec(), if *ttl < 0 { 0 } else { (*ttl).max(1) })
            }
            _ => return Ok(None),
        };
        let watch = watches.into_iter().next();
        return Ok(watch.map(|watch| Item { key, payload, ttl_ms, watch }));
    }
    Err(changes_too_fast(key))
}

fn changes_too_fast(key: &[u8]) -> CommandError {
    let key = String::from_utf8_lossy(key);
    CommandError::new(format!(
        "ERR key '{key}' changes too often to be moved: it exists on this server, and perhaps also on the target"
    ))
}

/// Deletes a key if it has not changed since it was sent. Returns whether it did.
fn remove(node: &Arc<Node>, db: DbIndex, item: &Item<'_>) -> Result<bool, CommandError> {
    let watches = std::slice::from_ref(&item.watch);
    match run(node, db, &[&[b"DEL", item.key]], watches)? {
        Some(replies) => match replies.into_iter().next() {
            Some(Reply::Error(error)) => Err(*error),
            _ => Ok(true),
        },
        None => Ok(false),
    }
}

/// Why a key could not be moved.
enum Failure {
    Connecting,
    Writing,
    Reading,
    /// The target replied with this error.
    Told(String),
    /// An error on this server.
    Here(CommandError),
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::Here(error)
    }
}

impl Failure {
    fn error(self) -> CommandError {
        match self {
            Self::Connecting => {
                CommandError::known("IOERR error or timeout connecting to the client")
            }
            Self::Writing => {
                CommandError::known("IOERR error or timeout writing to target instance")
            }
            Self::Reading => {
                CommandError::known("IOERR error or timeout reading from target instance")
            }
            Self::Told(text) => {
                CommandError::new(format!("ERR Target instance replied with error: {text}"))
            }
            Self::Here(error) => error,
        }
    }
}

/// A connection to the target.
struct Target(Client<Outgoing>);

impl Target {
    fn connect(node: &Node, request: &Request<'_>) -> Result<Self, Failure> {
        let host = std::str::from_utf8(request.host).map_err(|_| Failure::Connecting)?;
        let port = std::str::from_utf8(request.port).ok().and_then(|port| port.parse().ok());
        let port: u16 = port.ok_or(Failure::Connecting)?;
        let stream =
            outbound::connect(host, port, request.timeout).map_err(|error| match error {
                ConnectError::Unreachable(_) => Failure::Connecting,
                // Redis notices this only when it writes.
                ConnectError::Refused(_) => Failure::Writing,
            })?;
        let socket = match node.settings.tls_cluster() {
            // As in Redis.
            true => Outgoing::encrypted(node.tls.current(), host, stream).map_err(|error| {
                tracing::warn!("MIGRATE: no TLS connection to the target: {error}");
                Failure::Connecting
            })?,
            false => Outgoing::Plain(stream),
        };
        if request.password.is_some() {
            socket.check_host(host).map_err(|error| {
                tracing::warn!("MIGRATE: the target gets no password, because {error}");
                Failure::Connecting
            })?;
        }
        Ok(Self(Client::new(socket)))
    }

    fn send(&mut self, commands: &[u8]) -> Result<(), Failure> {
        self.0.send_bytes(commands).map_err(|_| Failure::Writing)
    }

    /// Reads one reply. An error is returned without its `-`.
    fn reply(&mut self) -> Result<Result<(), String>, Failure> {
        Ok(match self.0.reply(REPLY_LEN_MAX).map_err(|_| Failure::Reading)? {
            outbound::Reply::Error(error) => Err(error),
            _ => Ok(()),
        })
    }
}

fn encode_restore(out: &mut BytesMut, item: &Item<'_>, replace: bool) {
    let ttl = item.ttl_ms.to_string();
    let args: [&[u8]; 5] = [b"RESTORE", item.key, ttl.as_bytes(), &item.payload, b"REPLACE"];
    put_command(out, &args[..if replace { 5 } else { 4 }]);
}

/// Sends all keys. If the target replied with errors, returns the first one at the end.
fn transfer(
    node: &Arc<Node>,
    db: DbIndex,
    request: &Request<'_>,
    items: Vec<Item<'_>>,
) -> Result<(), Failure> {
    let mut target = Target::connect(node, request)?;
    let db_text = request.db.to_string();
    let mut greeting: Vec<Vec<&[u8]>> = match (request.user, request.password) {
        (Some(user), Some(password)) => vec![vec![b"AUTH", user, password]],
        (None, Some(password)) => vec![vec![b"AUTH", password]],
        _ => Vec::new(),
    };
    greeting.push(vec![b"SELECT", db_text.as_bytes()]);
    // No key may be sent after an error here, because it could get into the wrong database.
    for command in greeting {
        let mut out = BytesMut::new();
        put_command(&mut out, &command);
        target.send(&out)?;
        target.reply()?.map_err(Failure::Told)?;
    }
    let mut out = BytesMut::new();
    for item in &items {
        encode_restore(&mut out, item, request.replace);
    }
    target.send(&out)?;
    let (mut told, mut changed) = (None, Vec::new());
    for item in items {
        match target.reply()? {
            Ok(()) if request.copy || remove(node, db, &item)? => {}
            Ok(()) => changed.push(item.key),
            Err(error) => told = told.or(Some(error)),
        }
    }
    for key in changed {
        move_again(node, db, &mut target, key)?;
    }
    told.map_or(Ok(()), |text| Err(Failure::Told(text)))
}

/// Moves a key that has changed since it was sent. The target has what was sent before.
fn move_again(
    node: &Arc<Node>,
    db: DbIndex,
    target: &mut Target,
    key: &[u8],
) -> Result<(), Failure> {
    for _ in 0..TRIES_MAX {
        // If another client has deleted the key meanwhile, it had been moved before that.
        let Some(item) = read(node, db, key)? else { return Ok(()) };
        let mut out = BytesMut::new();
        encode_restore(&mut out, &item, true);
        target.send(&out)?;
        target.reply()?.map_err(Failure::Told)?;
        if remove(node, db, &item)? {
            return Ok(());
        }
    }
    Err(changes_too_fast(key).into())
}

/// `MIGRATE host port <key | ""> destination-db timeout [COPY] [REPLACE]
/// [AUTH password | AUTH2 username password] [KEYS key [key ...]]`: OK, or NOKEY if no key exists.
fn migrate(call: &mut Call<'_>) -> Answer {
    let request = match Request::parse(call.args) {
        Ok(request) => request,
        Err(error) => return error.into(),
    };
    let (node, db) = (call.node, call.session.db);
    if !node.mode().is_single() {
        return CommandError::known(
            "ERR MIGRATE does not run in a cluster: what it removes would not be in the log; use DUMP, \
             RESTORE and DEL",
        )
        .into();
    }
    if !request.copy
        && node.replica.engine.keyspace().refuses_changes()
        && let Some(error) = node.persist.refusal()
    {
        return error.into();
    }
    let mut items = Vec::with_capacity(request.keys.len());
    for key in request.keys {
        match read(node, db, key) {
            Ok(item) => items.extend(item),
            Err(error) => return error.into(),
        }
    }
    if items.is_empty() {
        return Reply::simple("NOKEY").into();
    }
    // Another thread takes over this worker's other tasks meanwhile.
    match run_long(|| transfer(node, db, &request, items)) {
        Ok(()) => Reply::Ok.into(),
        Err(failure) => failure.error().into(),
    }
}

/// The index of the first key after the option KEYS. Arguments of other options are skipped.
fn keys_option(args: Args<'_>) -> Option<usize> {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let mut at = 6;
    loop {
        let option = args.get(at)?;
        at += match option {
            _ if is(option, "keys") => return Some(at + 1),
            _ if is(option, "auth") => 2,
            _ if is(option, "auth2") => 3,
            _ => 1,
        };
    }
}

fn passwords(args: Args<'_>, hide: &mut dyn FnMut(usize)) {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let mut at = 6;
    while let Some(option) = args.get(at).filter(|option| !is(option, "keys")) {
        let count = if is(option, "auth") { 1 } else { 2 * usize::from(is(option, "auth2")) };
        (at + 1..=at + count).for_each(&mut *hide);
        at += count + 1;
    }
}

/// The option KEYS has keys only if the key argument before it is empty.
fn more_keys(args: Args<'_>) -> Option<usize> {
    keys_option(args).filter(|_| args.get(3).is_some_and(|key| key.is_empty()))
}

fn has_one_key(args: Args<'_>) -> bool {
    keys_option(args).is_none()
}

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::new(
    Command::server("migrate", -6, Group::Generic)
        .keys(&[
            KeySpec {
                begin: Begin::IndexIf(3, has_one_key),
                find: Find::Range { last: 0, step: 1, limit: 0 },
                access: Access::Take,
            },
            KeySpec {
                begin: Begin::Keyword("KEYS", -2, more_keys),
                find: Find::Range { last: -1, step: 1, limit: 0 },
                access: Access::Take,
            },
        ])
        .passwords(passwords)
        // Inside MULTI it would run after the engine's commands, not in its place among them.
        .flags(Flags::WRITE.with(Flags::DANGEROUS).with(Flags::MOVABLE_KEYS).with(Flags::NO_MULTI))
        .flags(Flags::LOCKS_KEYS)
        .doc(
            "2.6.0",
            "This command actually executes a DUMP+DEL in the source instance, and a RESTORE in the target instance. See the pages of these commands for time complexity. Also an O(N) data transfer between the two instances is performed.",
            "host port <key | \"\"> destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] [KEYS key [key ...]]",
            "Atomically transfers a key from one Redis instance to another.",
        )
        .differs("not inside MULTI nor from scripts; a key that changes while it is sent is sent again"),
    At::Here,
    migrate,
)];
