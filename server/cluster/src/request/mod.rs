//! The path of a client's command, on the node that the client is connected to. That node may lead or follow.
//!
//! **SET.** The connection's task pushes batches into its `pipeline`, and polls it. `forward` runs each batch on that
//! task if this node leads (`leader::active`). Otherwise it queues the batch on the link to the leader, where a task of
//! `leader::forwarded` runs it. The reply waits in `leader::uncommitted` until its record is committed.
//!
//! **GET.** A read waits for a read index, and then runs on this node (`read`). If a write is queued behind it, both go
//! to the leader instead (`pipeline::backlog`).
//!
//! **BLPOP** is sent like SET. If it finds nothing, the pipeline stops, and `blocked` waits in the leader's queues.
//!
//! `router` is the slow path, which runs one batch at a time across elections. It takes whatever the pipeline must send
//! again, the server's own commands, and all batches under MONITOR, CLIENT PAUSE or several groups.
//! Both paths share the `result` of a command and the rules in `retry`. If a reply is lost, `recover` looks for it in
//! the log. If a pop's reply can reach no client, `give_back` returns the job, or `deliveries` has the leader return it.

pub(crate) mod blocked;
pub(crate) mod client;
pub(crate) mod deliveries;
mod forward;
pub(crate) mod give_back;
pub(crate) mod job;
mod lone;
pub(crate) mod pipeline;
mod questions;
pub(crate) mod read;
mod recover;
pub(crate) mod result;
pub(crate) mod retry;
pub(crate) mod router;
pub(crate) mod session;
mod watch;
