//! The links on which entries wait, and none of their bytes is acknowledged. `transport::watch` measures that.
//!
//! Heartbeats and probes say nothing about it: they are short, and pass a link that loses every large packet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::types::{GroupId, NodeId};

/// The way of one group's entries, from this node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    /// The receiver.
    pub to: NodeId,
    /// The group.
    pub group: GroupId,
}

/// A flow that does not move.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stall {
    /// For how long that was observed. Pauses of this process do not count.
    pub duration: Duration,
    /// Whether it has lasted so long that the receiver is told.
    pub is_stuck: bool,
}

/// What is wrong with a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// Requests have stalled on it, and it has not been tried since.
    Suspected,
    /// It does not carry entries.
    Blocked,
}

#[derive(Debug, Default)]
struct State {
    stalls: BTreeMap<Flow, Stall>,
    links: BTreeMap<NodeId, Condition>,
}

/// All groups of a node share it.
#[derive(Debug, Default)]
pub struct Stalls {
    state: Mutex<State>,
    /// Whether a flow stalls. It saves each acknowledged append the lock.
    any: AtomicBool,
    suspicion: Notify,
}

impl Stalls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Notes that entries have waited in vain for some more time.
    pub(crate) fn extend(&self, flow: Flow, duration: Duration) {
        let mut state = self.state();
        state.stalls.entry(flow).or_default().duration += duration;
        self.any.store(true, Relaxed);
    }

    /// Notes that a flow moves, or that its stall tells nothing about the link.
    pub fn end(&self, flow: Flow) {
        if self.any() {
            let mut state = self.state();
            state.stalls.remove(&flow);
            self.any.store(!state.stalls.is_empty(), Relaxed);
        }
    }

    /// Whether any flow stalls.
    #[inline]
    pub fn any(&self) -> bool {
        self.any.load(Relaxed)
    }

    /// All flows that stall.
    pub fn all(&self) -> BTreeMap<Flow, Stall> {
        self.state().stalls.clone()
    }

    /// The stall of a flow, which has no duration if the flow moves.
    pub fn of(&self, flow: Flow) -> Stall {
        self.state().stalls.get(&flow).copied().unwrap_or_default()
    }

    /// Declares a flow stuck until it moves again, and its link blocked.
    pub fn declare_stuck(&self, flow: Flow) {
        let State { stalls, links } = &mut *self.state();
        if let Some(stall) = stalls.get_mut(&flow) {
            stall.is_stuck = true;
            links.insert(flow.to, Condition::Blocked);
        }
    }

    /// Whether the entries of some group are stuck on their way to this node.
    pub fn is_stuck(&self, to: NodeId) -> bool {
        self.any()
            && self.state().stalls.iter().any(|(flow, stall)| flow.to == to && stall.is_stuck)
    }

    /// Remembers that a link does not carry entries. Unlike a stall, this outlasts them: a leader's entries are
    /// discarded when it resigns, but its links are no better for that.
    pub fn block(&self, to: NodeId) {
        self.state().links.insert(to, Condition::Blocked);
    }

    /// Notes that requests have stalled on a link, which may have been bad luck.
    pub fn suspect(&self, to: NodeId) {
        self.state().links.entry(to).or_insert(Condition::Suspected);
        self.suspicion.notify_one();
    }

    /// Waits for [`Self::suspect`]. There is only one caller.
    pub async fn suspicion(&self) {
        self.suspicion.notified().await;
    }

    /// Notes that the link to a node carries large packets.
    pub fn clear(&self, to: NodeId) {
        self.state().links.remove(&to);
    }

    /// The links that are suspected or blocked.
    pub fn links(&self) -> BTreeMap<NodeId, Condition> {
        self.state().links.clone()
    }

    /// The nodes whose links are blocked.
    pub fn blocked(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let blocked = state.links.iter().filter(|(_, link)| **link == Condition::Blocked);
        blocked.map(|(to, _)| *to).collect()
    }

    /// Whether no flow stalls, and no link is suspected or blocked.
    pub fn is_empty(&self) -> bool {
        !self.any() && self.state().links.is_empty()
    }
}
