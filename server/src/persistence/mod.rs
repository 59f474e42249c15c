//! What a node loads at its start, and when it saves: dumps, the journal, and the state of its locks and its clock.
//!
//! The formats of these files are in `holdfast_store`. It must never delete or replace a file that holds data which it has
//! not loaded.

mod beside_redis;
pub mod clock;
pub(crate) mod config_file;
pub(crate) mod deleted_files;
pub mod feeds;
pub(crate) mod ignored_files;
pub(crate) mod import;
pub mod locks;
pub(crate) mod lost_locks;
pub mod redis_aof;
pub mod saves;
pub(crate) mod stored_data;
