//! Every command of the server. Those of the engine are listed in `holdfast_commands`.

use crate::route::{self, ServerCommand};

/// Every row of the server, family by family.
const FAMILIES: &[&[ServerCommand]] = &[
    crate::route::transaction::ROWS,
    crate::admin::acl::ROWS,
    crate::admin::client::ROWS,
    crate::admin::cluster::ROWS,
    crate::admin::command::ROWS,
    crate::admin::config::ROWS,
    crate::admin::connection::ROWS,
    crate::admin::debug::ROWS,
    crate::admin::autopilot::ROWS,
    crate::admin::groups::ROWS,
    crate::admin::hot_keys::ROWS,
    crate::admin::info::ROWS,
    crate::admin::memory::ROWS,
    crate::admin::migrate::ROWS,
    crate::admin::persistence::ROWS,
    crate::admin::raft::ROWS,
    crate::admin::raft_status::ROWS,
    crate::admin::replication::ROWS,
    crate::admin::reports::ROWS,
    crate::admin::script::ROWS,
    crate::admin::sentinel::ROWS,
    crate::admin::server::ROWS,
    crate::admin::subscribe::ROWS,
    crate::admin::sync::ROWS,
];

/// Completes the command table. Call it once, before a node is created.
pub fn install() {
    route::install(FAMILIES);
}
