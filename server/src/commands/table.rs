//! Every command of the server. Those of the engine are listed in `holdfast_commands`.

use crate::route::{self, ServerCommand};

/// Every row of the server, family by family.
const FAMILIES: &[&[ServerCommand]] = &[
    super::transaction::ROWS,
    super::acl::ROWS,
    super::client::ROWS,
    super::cluster::ROWS,
    super::command::ROWS,
    super::config::ROWS,
    super::client::connection::ROWS,
    super::debug::ROWS,
    super::raft::autopilot::ROWS,
    super::raft::groups::ROWS,
    super::info::hot_keys::ROWS,
    super::info::ROWS,
    super::info::memory::ROWS,
    super::migrate::ROWS,
    super::persistence::ROWS,
    super::raft::ROWS,
    super::raft::status::ROWS,
    super::replication::ROWS,
    super::info::reports::ROWS,
    super::script::ROWS,
    super::replication::sentinel::ROWS,
    super::server::ROWS,
    super::subscribe::ROWS,
    super::replication::sync::ROWS,
];

/// Completes the command table. Call it once, before a node is created.
pub fn install() {
    route::install(FAMILIES);
}
