//! RDB's value types. They are persisted and must never be renumbered.

/// A string.
pub const STRING: u8 = 0;
/// Elements one by one.
pub const LIST: u8 = 1;
/// Members one by one.
pub const SET: u8 = 2;
/// Members with scores as text.
pub const ZSET: u8 = 3;
/// Fields and values one by one.
pub const HASH: u8 = 4;
/// Members with binary scores.
pub const ZSET_2: u8 = 5;
/// A value of a module, of previews of Redis 4.
pub const MODULE_PRE_GA: u8 = 6;
/// A value of a module.
pub const MODULE: u8 = 7;
/// A hash of Redis 2.4.
pub const HASH_ZIPMAP: u8 = 9;
/// A small list of Redis 3.0 and older.
pub const LIST_ZIPLIST: u8 = 10;
/// A set of integers.
pub const SET_INTSET: u8 = 11;
/// A small sorted set of Redis 6.2 and older.
pub const ZSET_ZIPLIST: u8 = 12;
/// A small hash of Redis 6.2 and older.
pub const HASH_ZIPLIST: u8 = 13;
/// A list of Redis 6.2 and older: ziplists.
pub const LIST_QUICKLIST: u8 = 14;
/// A stream of Redis 5 and 6.
pub const STREAM: u8 = 15;
/// A small hash.
pub const HASH_LISTPACK: u8 = 16;
/// A small sorted set.
pub const ZSET_LISTPACK: u8 = 17;
/// A list: listpacks and single long elements.
pub const LIST_QUICKLIST_2: u8 = 18;
/// A stream of Redis 7.0.
pub const STREAM_2: u8 = 19;
/// A small set of Redis 7.2.
pub const SET_LISTPACK: u8 = 20;
/// A stream of Redis 7.2.
pub const STREAM_3: u8 = 21;
/// A hash with expiring fields, of previews of Redis 7.4. Valkey 9 uses the number for another
/// format.
pub const HASH_METADATA_PRE_GA: u8 = 22;
/// A small hash with expiring fields, of previews of Redis 7.4.
pub const HASH_LISTPACK_EX_PRE_GA: u8 = 23;
/// A hash with expiring fields, of Redis 7.4.
pub const HASH_METADATA: u8 = 24;
/// A small hash with expiring fields, of Redis 7.4.
pub const HASH_LISTPACK_EX: u8 = 25;
/// A stream of Redis 8.6.
pub const STREAM_4: u8 = 26;
/// A stream of Redis 8.8.
pub const STREAM_5: u8 = 27;
/// An array of Redis 8.8.
pub const ARRAY: u8 = 28;
/// A template hash of Redis 8.10: its fields, and a listpack of its values.
pub const TEMPLATE_LISTPACK: u8 = 29;
/// The same in a file, which has the fields once for all keys.
pub const TEMPLATE_LISTPACK_REF: u8 = 30;
/// A template hash of Redis 8.10: its fields, and its values one by one.
pub const TEMPLATE_ARRAY: u8 = 31;
/// The same in a file.
pub const TEMPLATE_ARRAY_REF: u8 = 32;
/// A compressed bitmap of Redis 8.12.
pub const BITMAP: u8 = 33;
/// A small set with expiring members, of Redis 8.12.
pub const SET_LISTPACK_EX: u8 = 34;
/// A set with expiring members, of Redis 8.12.
pub const SET_METADATA: u8 = 35;
/// A path hash of Valkey 9.2.
pub const VALKEY_PATH_HASH: u8 = 23;

/// A list node that is one long element, stored as a plain string.
pub const NODE_PLAIN: u64 = 1;
/// A list node that is a listpack.
pub const NODE_PACKED: u64 = 2;
