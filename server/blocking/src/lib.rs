//! Clients that wait: for keys, for locks, or for the end of CLIENT PAUSE. One server, a cluster and its simulation
//! use the same queues. Nothing here is replicated.

mod locks;
mod pause;
mod queues;
mod waiter;

pub use locks::LockQueues;
pub use pause::{Pause, PauseScope};
pub use queues::{Attempt, Eligible, Place, Queues, SWEEP_INTERVAL};
pub use waiter::{
    BlockedClient, BlockingCommand, Key, Progress, TurnSender, Waiter, WaiterOrigin, may_block,
};
