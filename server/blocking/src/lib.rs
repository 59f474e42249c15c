//! Clients that wait: for keys, for locks, or for the end of CLIENT PAUSE. One server, a cluster and its simulation
//! use the same queues. Nothing here is replicated.

mod awaited;
mod elsewhere;
mod line;
mod locks;
mod pause;
mod polls;
mod queues;
mod state;
mod undo;
mod waiter;

pub use awaited::AwaitedKeys;
pub use elsewhere::Elsewhere;
pub use locks::LockQueues;
pub use pause::{Pause, PauseScope};
pub use queues::{Attempt, Place, Queues, SWEEP_INTERVAL};
pub use undo::undoing;
pub use waiter::{
    BlockedClient, BlockingCommand, Delegation, Key, Progress, Served, TurnSender, Waiter,
    WaiterOrigin, may_block,
};
