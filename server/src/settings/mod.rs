//! Applies the configuration to a running node: at the start, after CONFIG SET, and when the log brings a shared setting.
//!
//! The directives themselves are declared and parsed in `holdfast_config`. Invariant: a setting that decides what
//! entries do changes on a member only through the log.

pub(crate) mod backup;
pub mod early;
pub(crate) mod last_cut_over;
pub mod limits;
pub mod masterauth;
pub mod placement;
pub mod profile;
pub mod shared;
pub mod tls;
