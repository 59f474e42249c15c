//! The Lua scripts, for operations of several commands that must be atomic on a node.
//!
//! Plain Redis and Valkey need them for everything but taking one key. Holdfast needs them only for
//! several resources at once.

use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use data_encoding::HEXLOWER;
use sha1::{Digest, Sha1};

use crate::net::protocol::codec::encode;

/// A script and the SHA-1 digest under which servers cache it.
pub(crate) struct Script {
    source: &'static str,
    sha: String,
}

impl Script {
    fn new(source: &'static str) -> Self {
        Self { source, sha: HEXLOWER.encode(&Sha1::digest(source)) }
    }
}

/// Takes all keys or none. Keys that this owner already has do not count as taken, so the request
/// can be repeated. Holdfast's quarantine recognises a classic lock only by `NX`.
pub(crate) static TAKE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:take
for i = 1, #KEYS do
  local v = redis.pcall('get', KEYS[i])
  if v and v ~= ARGV[1] then return 0 end
end
for i = 1, #KEYS do
  if not redis.call('set', KEYS[i], ARGV[1], 'NX', 'PX', ARGV[2]) then
    redis.call('set', KEYS[i], ARGV[1], 'PX', ARGV[2])
  end
end
return 1",
    )
});

/// Returns 1 if extended, 0 if a key is missing, -1 if another owner has one. Never shortens a TTL:
/// if the extension finds no quorum, the old lease must stay valid.
pub(crate) static EXTEND: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:extend
local missing = false
for i = 1, #KEYS do
  local v = redis.pcall('get', KEYS[i])
  if not v then missing = true elseif v ~= ARGV[1] then return -1 end
end
if missing then return 0 end
for i = 1, #KEYS do
  if redis.call('pttl', KEYS[i]) < tonumber(ARGV[2]) then redis.call('pexpire', KEYS[i], ARGV[2]) end
end
return 1",
    )
});

/// Deletes the keys that this owner holds. Returns 1 if it held all of them. Publishes the release
/// for [`bell`](crate::waiting::bell), also where the key is missing: waiters may listen to a node
/// outside the holder's majority. A user who may not publish can release all the same.
pub(crate) static RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:release
local n = 0
for i = 1, #KEYS do
  local v = redis.pcall('get', KEYS[i])
  if v == ARGV[1] then n = n + redis.call('del', KEYS[i]) end
  if v == ARGV[1] or not v then redis.pcall('publish', 'redlock:released:' .. KEYS[i], '') end
end
if n == #KEYS then return 1 end
return 0",
    )
});

/// Takes the place of [`RELEASE`] during a shortest hold: sets the TTL of the keys that this owner
/// holds. Returns 1 if it held all of them.
pub(crate) static KEEP: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:keep
local n = 0
for i = 1, #KEYS do
  if redis.pcall('get', KEYS[i]) == ARGV[1] then n = n + redis.call('pexpire', KEYS[i], ARGV[2]) end
end
if n == #KEYS then return 1 end
return 0",
    )
});

/// Adds the given parties to a set, and returns all that are in it. Sets expire after the TTL. New
/// parties are published for [`bell`](crate::waiting::bell).
pub(crate) static MEET: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:meet
local new = 0
for i = 2, #ARGV do new = new + redis.call('sadd', KEYS[1], ARGV[i]) end
redis.call('pexpire', KEYS[1], ARGV[1])
if new > 0 then redis.pcall('publish', 'redlock:released:' .. KEYS[1], '') end
return redis.call('smembers', KEYS[1])",
    )
});

/// Takes all locks under one token, or none and returns `false`. A repetition by the same owner
/// only renews the TTL: each lock keeps its token, which is the one returned.
pub(crate) static LOCK_TAKE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:lock-take
local token = 0
for i = 1, #KEYS do
  local r = redis.pcall('LOCK.ACQUIRE', KEYS[i], ARGV[1], ARGV[2], unpack(ARGV, 3))
  if not r or r.err then
    for j = 1, i - 1 do redis.call('LOCK.RELEASE', KEYS[j], ARGV[1]) end
    return r
  end
  if r[1] > token then token = r[1] end
end
for i = 1, #KEYS do
  redis.call('LOCK.RENEW', KEYS[i], ARGV[1], ARGV[2], 'FENCE', string.format('%.0f', token))
end
return {token, tonumber(ARGV[2])}",
    )
});

/// Renews all locks. Returns their token, or `false` if this owner does not hold one of them.
pub(crate) static LOCK_RENEW: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:lock-renew
local token = false
for i = 1, #KEYS do
  local r = redis.pcall('LOCK.RENEW', KEYS[i], ARGV[1], unpack(ARGV, 2))
  if not r or type(r) == 'table' then return r end
  token = r
end
return token",
    )
});

/// Releases the locks that this owner holds. Returns 1 if it held all of them.
pub(crate) static LOCK_RELEASE: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:lock-release
local n = 0
for i = 1, #KEYS do
  if redis.pcall('LOCK.RELEASE', KEYS[i], ARGV[1]) == 1 then n = n + 1 end
end
if n == #KEYS then return 1 end
return 0",
    )
});

/// As [`KEEP`], for native locks. Unlike [`LOCK_RENEW`] it goes on after a lock that is lost.
pub(crate) static LOCK_KEEP: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        "-- redlock:lock-keep
local n = 0
for i = 1, #KEYS do
  if type(redis.pcall('LOCK.RENEW', KEYS[i], ARGV[1], ARGV[2])) == 'number' then n = n + 1 end
end
if n == #KEYS then return 1 end
return 0",
    )
});

/// Whether a script is called by its digest or by its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Form {
    Digest,
    Source,
}

impl Script {
    /// Appends a call of the script.
    pub(crate) fn write(&self, out: &mut BytesMut, form: Form, keys: &[Bytes], values: &[&[u8]]) {
        let count = keys.len().to_string();
        let mut args: Vec<&[u8]> = match form {
            Form::Digest => vec![b"EVALSHA", self.sha.as_bytes()],
            Form::Source => vec![b"EVAL", self.source.as_bytes()],
        };
        args.push(count.as_bytes());
        args.extend(keys.iter().map(AsRef::<[u8]>::as_ref));
        args.extend_from_slice(values);
        encode(out, &args);
    }
}
