//! The table `redis`, except for `call` and `pcall`, which are in `crate::script::bridge::command`.
//! Source: <https://redis.io/docs/latest/develop/interact/programmability/lua-api/>

use sha1::{Digest, Sha1};

use super::args::{Args, Builtin, LibResult, none, one, one_string};
use super::{LibError, RespVersion, Sha, number};
use crate::script::bridge::builtin::set_functions;
use crate::script::bridge::maker::Maker;
use crate::script::bridge::value::Value;

/// The version of Redis that we report: to scripts, in RDB files, and by default to clients.
pub const REDIS_VERSION: &str = "7.4.0";
/// `0x00MMmmpp`
const REDIS_VERSION_NUM: i32 = 0x0007_0400;

const LEVELS: [(&str, i32); 4] =
    [("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)];
const REPLICATION: [(&str, i32); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

/// Bytes to hash between two checks whether the script may continue.
const PIECE: usize = 64 << 10;

const FUNCTIONS: &[Builtin] = &[
    Builtin::new("sha1hex", sha1hex),
    Builtin::new("error_reply", error_reply),
    Builtin::new("status_reply", status_reply),
    Builtin::new("set_repl", set_repl),
    Builtin::new("replicate_commands", |_| one(Value::Boolean(true))),
    Builtin::new("breakpoint", |_| one(Value::Boolean(false))),
    Builtin::new("debug", |_| none()),
    Builtin::new("log", log),
    Builtin::new("setresp", setresp),
    Builtin::new("acl_check_cmd", acl_check_cmd),
];

/// The functions and constants.
pub(crate) fn table<'a>(maker: &Maker<'a>) -> Result<Value<'a>, LibError> {
    let table = maker.table(None)?;
    for (name, value) in LEVELS.into_iter().chain(REPLICATION) {
        maker.set_field(table, name, Value::Number(value.into()))?;
    }
    maker.set_field(table, "REDIS_VERSION", maker.string(REDIS_VERSION.as_bytes())?)?;
    maker.set_field(table, "REDIS_VERSION_NUM", Value::Number(REDIS_VERSION_NUM.into()))?;
    set_functions(maker, table, FUNCTIONS, None)?;
    Ok(Value::Table(table))
}

fn sha1hex<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() != 1 {
        return Err(LibError::Reply("ERR wrong number of arguments"));
    }
    let mut sha = Sha1::new();
    if let Value::String(_) | Value::Number(_) = args.get(1) {
        for piece in args.string(1)?.chunks(PIECE) {
            args.charge(piece.len() / 2)?;
            sha.update(piece);
        }
    }
    one_string(args, Sha::from(sha).as_bytes())
}

/// `{err = "CODE message"}`; a message of one word gets the code ERR.
fn error_reply<'a>(args: &Args<'a>) -> LibResult<'a> {
    let (1, Value::String(text)) = (args.len(), args.get(1)) else {
        return wrong_type(args);
    };
    let text = text.as_bytes();
    args.charge(text.len() / 8)?;
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let mut line = if text.contains(&b' ') { Vec::new() } else { b"ERR ".to_vec() };
    line.extend(text.strip_suffix(b"\r\n").unwrap_or(text));
    one(args.maker.record("err", &line)?)
}

fn status_reply<'a>(args: &Args<'a>) -> LibResult<'a> {
    let (1, Value::String(text)) = (args.len(), args.get(1)) else {
        return wrong_type(args);
    };
    one(args.maker.record("ok", text.as_bytes())?)
}

fn wrong_type<'a>(args: &Args<'a>) -> LibResult<'a> {
    one(args.maker.record("err", b"ERR wrong number or type of arguments")?)
}

/// Checks its argument but has no effect, because the engine decides how scripts are replicated.
fn set_repl<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() != 1 {
        return Err(LibError::Reply("ERR redis.set_repl() requires two arguments."));
    }
    if !(0..=3).contains(&args.integer(1).unwrap_or(0)) {
        return Err(LibError::Reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    none()
}

fn log<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() < 2 {
        return Err(LibError::Reply("ERR redis.log() requires two arguments or more."));
    }
    let Value::Number(_) = args.get(1) else {
        return Err(LibError::Reply("ERR First argument must be a number (log level)."));
    };
    let level = args.integer(1)?;
    if !(0..=3).contains(&level) {
        return Err(LibError::Reply("ERR Invalid debug level."));
    }
    let mut text = Vec::new();
    for position in 2..=args.len() {
        if let Ok(part) = args.string(position) {
            if position > 2 {
                text.push(b' ');
            }
            args.charge(part.len() / 8)?;
            text.extend_from_slice(part);
        }
    }
    args.shared.ask(|caller| caller.log(level, &text));
    none()
}

fn setresp<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() != 1 {
        return Err(LibError::Reply("ERR redis.setresp() requires one argument."));
    }
    let version = match args.number(1) {
        Ok(2.0) => RespVersion::Resp2,
        Ok(3.0) => RespVersion::Resp3,
        _ => return Err(LibError::Reply("ERR RESP version must be 2 or 3.")),
    };
    args.shared.resp3.set(version == RespVersion::Resp3);
    args.shared.ask(|caller| caller.set_resp(version));
    none()
}

fn acl_check_cmd<'a>(args: &Args<'a>) -> LibResult<'a> {
    if args.len() == 0 {
        return Err(LibError::Reply(
            "ERR Please specify at least one argument for this redis.acl_check_cmd() call",
        ));
    }
    let mut owned: Vec<Vec<u8>> = Vec::with_capacity(args.len());
    for position in 1..=args.len() {
        args.charge(10)?;
        owned.push(match args.get(position) {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Number(n) => number::Text::new(n).as_bytes().to_vec(),
            _ => {
                return Err(LibError::Reply(
                    "ERR redis.acl_check_cmd() require strings or integers arguments",
                ));
            }
        });
    }
    let slices: Vec<&[u8]> = owned.iter().map(Vec::as_slice).collect();
    match args.shared.ask(|caller| caller.acl_check(&slices)).flatten() {
        Some(allowed) => one(Value::Boolean(allowed)),
        None => Err(LibError::Reply("ERR Invalid command passed to redis.acl_check_cmd()")),
    }
}
