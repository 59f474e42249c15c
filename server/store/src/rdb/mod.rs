//! RDB files. The engine's `dump` encodes and decodes the keys in them.
//!
//! A file holds `REDIS0010`, fields about the file, the keys of each database, an end mark and a
//! CRC-64. Version 10 is written, which Redis 7.0 loads, but 12 for a dump with expiring fields. Files of any Redis or Valkey version are
//! read if all types in them are known. What RDB cannot express is kept in AUX fields, which Redis
//! skips. This module must not depend on the node.

mod dates;
mod fields;
mod input;
mod loaded;
mod read;
#[cfg(test)]
mod tests;
mod verify;
mod write;

pub use dates::WritersDates;
pub(crate) use fields::AUX_DATE;
pub use fields::begins_file;
pub use loaded::Loaded;
pub use read::{Expired, Pick, RdbError, ReadOptions, read, read_picked};
pub use verify::verify;
pub(crate) use write::mark_field_expiries;
pub use write::{Joined, Written, write, write_functions, write_part};
