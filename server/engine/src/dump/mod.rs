//! Values in RDB's format, for DUMP, RESTORE and snapshots.
//!
//! [`encode()`] writes a value. [`decode()`] reads every format that Redis up to 8.12 wrote. Both
//! work on memory and `std::io::Read`; files and their framing belong to `holdfast-store`. RDB does
//! not preserve the exact encoding of a value. A [`Form`] beside it does, so that a replica loaded
//! from a snapshot iterates in the same order as the leader. [`record`] adds key and expiry, and
//! [`payload`] is the format of DUMP.

pub mod compact;
mod crc64;
mod decode;
mod encode;
mod extras;
mod form;
mod hash;
pub(crate) mod image;
pub mod journal;
pub mod kind;
pub mod lzf;
pub(crate) mod packed;
pub mod payload;
pub mod record;
mod set;
mod sink;
mod source;
mod spool;
mod stream;
mod template;

pub use crc64::crc64;
pub use decode::{decode, known};
pub use encode::encode;
pub use extras::Extras;
pub use form::{Decoded, Fit, Form};
pub use sink::{Closed, Drain, Sink};
pub use source::{DumpError, Source, Writer};
pub use template::read_template;

/// The RDB version that is written: the newest that redis-server 7.0 reads.
pub const RDB_VERSION_WRITTEN: u16 = 10;
/// The newest RDB version of a DUMP payload in a journal or a log: that of Redis 8.8. See [`payload::downgrade`].
pub const RDB_VERSION_MAX: u16 = 14;
/// The RDB version of Valkey 9. Redis uses lower numbers.
pub const RDB_VERSION_VALKEY: u16 = 80;
/// The RDB version of files and DUMP payloads with field expiries.
pub const RDB_VERSION_FIELD_EXPIRY: u16 = 12;
