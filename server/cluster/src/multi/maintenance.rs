//! What the leader of one of several groups does periodically: it finishes what lost nodes have left undone.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::types::HOME_GROUP;
use tokio::time::Instant;

use super::events::Streams;
use super::program::queue::ProgramQueue;
use super::settings::{SettingsSync, take_own_limits};
use super::transactions::Transactions;
use crate::entry::action::Action;
use crate::groups::local::LocalGroup;
use crate::groups::map::GroupView;
use crate::groups::orders::Orders;
use crate::groups::table::Groups;
use crate::multi::dispatch::Dispatcher;

/// How often a leader looks for work that others have left undone.
const INTERVAL: Duration = Duration::from_millis(500);

/// The periodic work for several groups.
pub(crate) struct Maintenance {
    groups: Arc<Groups>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
    programs: Arc<ProgramQueue>,
    streams: Arc<Streams>,
    settings: Arc<SettingsSync>,
    orders: Arc<Orders>,
}

impl Maintenance {
    pub(crate) fn new(
        groups: &Arc<Groups>,
        dispatcher: &Arc<Dispatcher>,
        transactions: &Arc<Transactions>,
        programs: &Arc<ProgramQueue>,
        streams: &Arc<Streams>,
        settings: &Arc<SettingsSync>,
        orders: &Arc<Orders>,
    ) -> Self {
        Self {
            groups: Arc::clone(groups),
            dispatcher: Arc::clone(dispatcher),
            transactions: Arc::clone(transactions),
            programs: Arc::clone(programs),
            streams: Arc::clone(streams),
            settings: Arc::clone(settings),
            orders: Arc::clone(orders),
        }
    }

    /// Does a replica's periodic work whenever it leads.
    pub(crate) async fn maintain(self: Arc<Self>, raft: Arc<LocalGroup>) {
        let (mut ticks, mut emptied) = (raft.peers().ticks(INTERVAL), None);
        loop {
            ticks.tick().await;
            take_own_limits(self.groups.home(), &raft);
            self.streams.trim_events(raft.group());
            if !raft.leads() || !raft.has_quorum() || raft.held().is_some() {
                continue;
            }
            tokio::join!(
                self.transactions.resolve_overdue(&raft),
                self.transactions.forget_finished(&raft),
                self.programs.release_ended(&raft),
                self.retire_if_empty(&raft, &mut emptied),
                self.settings.follow_settings(&raft),
                self.orders.maintain_learners(&raft)
            );
        }
    }

    /// As the leader of a group without slots: ends it, once no other group needs a decision or a result of it.
    pub(super) async fn retire_if_empty(&self, raft: &LocalGroup, since: &mut Option<Instant>) {
        let is_emptied = GroupView::of(raft).is_some_and(|view| view.slots.is_empty());
        // The backup needs its last entries.
        if is_emptied
            && since.get_or_insert_with(Instant::now).elapsed() >= raft.env().settings.backup_hold()
            && raft.open_transactions() == (0, 0)
            && !self.groups.is_retired(raft.group())
        {
            self.dispatcher.act(HOME_GROUP, &Action::Retire { group: raft.group() }).await;
        }
    }
}
