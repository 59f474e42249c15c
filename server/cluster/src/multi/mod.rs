//! All that exists only for several groups. With one group, nothing of it runs but the constructors.
//!
//! `routing` hands a job that one group cannot run to the `coordinator`. `plan` divides a transaction, `transactions`
//! commits it, and `merge` makes one reply of its parts. `program` runs scripts across groups. `operator` splits, moves
//! and merges groups, by orders to their leaders, and `placement` starts and discards this node's replicas.

pub(crate) mod coordinator;
pub(crate) mod crossings;
pub(crate) mod dispatch;
pub(crate) mod events;
pub(crate) mod evict;
mod freezing;
pub(crate) mod leases;
mod maintenance;
pub(crate) mod merge;
pub(crate) mod operator;
pub(crate) mod placement;
pub(crate) mod plan;
pub(crate) mod program;
mod reads;
mod retry;
mod routing;
pub(crate) mod settings;
pub(crate) mod transactions;
pub(crate) mod waiters;

use std::sync::Arc;

use holdfast_raft::runtime::tasks;

use self::coordinator::Coordinator;
use self::events::Streams;
use self::freezing::GroupFreezer;
use self::maintenance::Maintenance;
use self::operator::Operator;
use self::placement::{Placement, ReplicaFactory};
use self::program::queue::ProgramQueue;
use self::routing::GroupRouter;
use self::settings::SettingsSync;
use self::transactions::Transactions;
use self::waiters::turns::Turns;
use crate::groups::gossip::Gossip;
use crate::groups::local::LocalGroup;
use crate::groups::orders::Orders;
use crate::multi::dispatch::Dispatcher;
use crate::node::rollback::RollbackRepair;

/// The parts that a node has for several groups.
pub(crate) struct Multi {
    pub(crate) router: Arc<GroupRouter>,
    pub(crate) freezer: Arc<GroupFreezer>,
    pub(crate) programs: Arc<ProgramQueue>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) settings: Arc<SettingsSync>,
    pub(crate) operator: Arc<Operator>,
    maintenance: Arc<Maintenance>,
    pub(crate) placement: Arc<Placement>,
}

impl Multi {
    pub(crate) fn new(
        gossip: &Arc<Gossip>,
        orders: &Arc<Orders>,
        rollback: &Arc<RollbackRepair>,
        factory: Box<dyn ReplicaFactory>,
    ) -> Self {
        let groups = gossip.groups();
        groups.home().leader.set_turns(Arc::new(Turns::new(&groups.home().leader)));
        let dispatcher = &Arc::new(Dispatcher::new(groups, gossip));
        let transactions = Arc::new(Transactions::new(groups, dispatcher));
        let programs = Arc::new(ProgramQueue::new(groups, gossip, dispatcher));
        let coordinator =
            Arc::new(Coordinator::new(groups, gossip, dispatcher, &transactions, &programs));
        let streams = Arc::new(Streams::new(groups, gossip));
        let settings = Arc::new(SettingsSync::new(groups, gossip, dispatcher));
        let operator = Arc::new(Operator::new(groups, gossip, dispatcher, orders, &programs));
        let maintenance = Arc::new(Maintenance::new(
            groups,
            dispatcher,
            &transactions,
            &programs,
            &streams,
            &settings,
            orders,
        ));
        let placement = Arc::new(Placement::new(groups, rollback, &maintenance, factory));
        Self {
            router: Arc::new(GroupRouter {
                groups: Arc::clone(groups),
                dispatcher: Arc::clone(dispatcher),
                coordinator: Arc::clone(&coordinator),
            }),
            freezer: Arc::new(GroupFreezer {
                dispatcher: Arc::clone(dispatcher),
                transactions,
                programs: Arc::clone(&programs),
            }),
            programs,
            coordinator,
            streams,
            settings,
            operator,
            maintenance,
            placement,
        }
    }

    /// Starts their tasks, once this node is a member and there are several groups.
    pub(crate) fn start(&self, home: &Arc<LocalGroup>) {
        tasks::spawn(Arc::clone(&self.placement).keep_replicas());
        tasks::spawn(Arc::clone(&self.streams).track());
        tasks::spawn(Arc::clone(&self.programs).adopt_programs());
        tasks::spawn(Arc::clone(&self.maintenance).maintain(Arc::clone(home)));
    }
}
