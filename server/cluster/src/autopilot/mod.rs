//! A cluster that runs itself.
//!
//! Each node finds its way into the cluster (`forming`) by what its peers tell of themselves (`card`, `verdict`).
//! From then on the leader of group 0 compares what should be with what is (`plan`), and makes one change at a time
//! (`pilot`). `weight` finds the groups that have grown too large, and `setbacks` the nodes that cannot lead.
//! `preference` keeps the leader in one zone.

pub mod card;
mod forming;
pub(crate) mod pilot;
mod plan;
mod preference;
mod setbacks;
pub(crate) mod verdict;
pub(crate) mod weight;

pub use card::{Card, Peer, Presence};
pub use forming::{Contents, Former, Restart, Site, wait_until_dispensable};
pub use preference::Preference;
