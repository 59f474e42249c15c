//! Records: a key with its value and expiry in one allocation.
//!
//! Only this module, `script::bridge` and `value::vector` have `unsafe` code. Every block
//! states the invariant that it relies on, and the module's interface is safe. The benefits,
//! described in `docs/internals`: one allocation and one pointer per key, and cache misses that
//! overlap when commands are pipelined.

pub(crate) mod digest;
mod garbage;
mod layout;
mod prefetch;
mod table;

pub(crate) use garbage::FlushedTable;
pub use garbage::{Garbage, GarbageTable};
pub use garbage::{feed_of, is_lock, is_pinned, is_stream};
pub use layout::{INLINE_VALUE_LEN_MAX, Record, StringValue, Value};
pub use prefetch::{Lines, extract, grow_if_full, iterate_keys};
pub use table::{Table, iterate, iterate_from, memory_len, record_at, record_in};
