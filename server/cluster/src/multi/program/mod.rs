//! Programs: jobs across groups whose next command depends on the replies so far, such as scripts.
//!
//! 1. The job joins a queue in group 0 (`queue`). Only the first one runs, so no two wait for each other.
//! 2. Its driver interprets it (`interpret`). Each call is a step in the group of its keys (`calls`), which
//!    locks their slots and keeps the result.
//! 3. It leaves the queue, and then the groups release it (`drive`).
//!
//! A program only rolls forward. If its driver is lost, the leader of group 0 runs it again from its
//! beginning: steps that have run give their kept results. Invariant: a driver learns a result only after
//! its commit, so all drivers make the same calls. `tests/models` checks this protocol.
//!
//! While the queue does not move, other jobs `overtake` it as transactions.

mod calls;
mod copies;
pub(crate) mod drive;
pub(crate) mod interpret;
mod letters;
pub(crate) mod overtake;
pub(crate) mod queue;
mod rehearse;
mod relocate;
mod reserve;
pub(crate) mod shortcut;
