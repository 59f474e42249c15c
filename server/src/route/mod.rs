//! Everything between a parsed command and its reply.
//!
//! [`mod@admit`] decides whether a command may run now. [`mod@run`] runs it on this node; in a
//! cluster `member::propose` turns it into a proposal. [`mod@exec`] is EXEC for both. [`mod@wake`]
//! serves clients that are blocked on keys. [`mod@deliver`] sends messages, events and wake-ups to
//! other clients. A command that must wait returns what it waits for, and the connection then
//! waits. Replies are encoded by `holdfast_resp`, and only the connection touches the socket.

pub mod admit;
pub mod client_line;
pub mod deliver;
pub mod exec;
pub mod from_script;
pub mod lazyfree;
pub(crate) mod libraries;
pub mod live;
pub mod measure;
pub mod memory;
mod reload;
pub mod rename;
pub mod replay;
pub mod rights;
pub mod run;
mod stale;
pub mod table;
pub mod tally;
pub(crate) mod track;
mod unknown;
pub mod waiting;
pub mod wake;

pub use admit::{admit, after_command, refuse, send};
pub use run::{Flow, Scratch, dispatch, run};
pub use table::{Answer, At, Call, CommandEntry, RunBy, Runner, ServerCommand, install, table};
pub use tally::Tally;
pub use waiting::{Waiting, WantedCopies};
