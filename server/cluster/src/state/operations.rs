//! What a node knows of the autopilot, of operators' long commands and of the backup. None of it is replicated.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::entry::codec::{Wire, wire_struct};

/// The report has this many actions.
const ACTIONS_MAX: usize = 20;

/// What the autopilot tells operators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// What it waits for.
    pub waits_for: Vec<String>,
    /// What it has done, with the Unix time in seconds, newest first.
    pub actions: Vec<(i64, String)>,
}

wire_struct!(Report: waits_for, actions);

/// One for each node.
#[derive(Debug)]
pub struct Operations {
    /// Taken while this node rebalances the cluster or drains a node.
    pub(crate) balancing: Arc<Semaphore>,
    /// Set at a founder until its groups have other voters. A write would have one copy, so none is taken.
    pub(crate) is_forming: AtomicBool,
    /// The time up to which the backup is complete; 0 if unknown, -1 for none. Nodes tell it one another.
    pub backed_up_ms: AtomicI64,
    report: Mutex<Report>,
}

impl Default for Operations {
    fn default() -> Self {
        let (is_forming, backed_up_ms, report) = Default::default();
        Self { balancing: Arc::new(Semaphore::new(1)), is_forming, backed_up_ms, report }
    }
}

impl Operations {
    /// `false` while this node founds a cluster by `raft-peers`.
    pub fn is_formed(&self) -> bool {
        !self.is_forming.load(Relaxed)
    }

    /// Whether this node rebalances the cluster or drains a node.
    pub fn is_balancing(&self) -> bool {
        self.balancing.available_permits() == 0
    }

    /// This node's report if it leads group 0, or else its copy of the leader's.
    pub fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock()
    }

    pub(crate) fn note_action(&self, unix_ms: i64, text: String) {
        tracing::info!("autopilot: {text}");
        let actions = &mut self.report().actions;
        actions.insert(0, (unix_ms / 1000, text));
        actions.truncate(ACTIONS_MAX);
    }

    pub(crate) fn note_waits(&self, waits: Vec<String>) {
        let before = std::mem::replace(&mut self.report().waits_for, waits.clone());
        waits
            .iter()
            .filter(|text| !before.contains(text))
            .for_each(|text| tracing::info!("autopilot: waiting for {text}"));
    }
}
