//! What happens while another owner has the lock. Start at [`acquire`].
//!
//! This decides who asks when, and so is about fairness and load. It must never count a lock as held
//! that a quorum has not granted.

pub(crate) mod acquire;
pub(crate) mod bell;
pub(crate) mod choice;
pub(crate) mod contender;
pub(crate) mod gather;
pub(crate) mod local_queue;
pub(crate) mod outage;
pub(crate) mod presence;
pub(crate) mod queueing;
pub(crate) mod retry;
pub(crate) mod retrying;
pub(crate) mod rivals;
pub(crate) mod runoff;
pub(crate) mod silence;
pub(crate) mod ticket;
pub(crate) mod turn;
pub(crate) mod wait;
pub(crate) mod waiters;
