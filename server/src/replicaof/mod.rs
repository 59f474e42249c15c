//! REPLICAOF: this server becomes a replica of a Redis or Valkey server.
//!
//! A thread, the link (`link`), logs in (`handshake`), receives and loads a snapshot (`snapshot`),
//! and then applies the source's changes (`stream`), all over one connection (`wire`). Changes run
//! as commands of a session, as those of clients do; in a cluster the leader has the link and
//! proposes them (`apply`, `cluster`). What INFO shows, and the rule that only one link may change
//! data, are in [`crate::node::source`]. `promotion` decides whether this server may take
//! the source's place, and `withheld` notes what it would then lack.

mod apply;
pub mod bounds;
pub mod cluster;
mod handshake;
mod kept;
mod link;
pub mod promotion;
mod push;
pub mod repropose;
mod snapshot;
mod stream;
mod wire;
mod withheld;

use std::sync::Arc;

use holdfast_raft::runtime::threads::run_long;

use crate::node::Node;
use crate::node::source::Address;
use crate::observe::logging::{self, Role};
use crate::settings::masterauth;
use crate::task;

/// Applies changes of the settings of this module. Called once, at the start.
pub fn follow_settings(node: &Arc<Node>) {
    let weak = Arc::downgrade(node);
    node.config.on_change(&["replica-read-only", "replicaof-state"], move |_| {
        if let Some(node) = weak.upgrade() {
            cluster::follow_log(&node);
            link::update_read_only(&node);
        }
        Ok(())
    });
    // A member has read its log before.
    cluster::follow_log(node);
    if node.source.is_set() {
        link::update_read_only(node);
    }
}

/// Begins to replicate what the configuration or the log names. Called once the data is loaded.
pub fn start(node: &Arc<Node>) {
    if !node.mode().is_single() {
        masterauth::follow(node);
        task::spawn(cluster::run(Arc::clone(node)));
    } else if let Some((host, port)) = node.config.source() {
        tracing::warn!(
            "'replicaof' is configured: every start replaces the data with that of {host}:{port}. \
             After REPLICAOF NO ONE, remove the directive or send CONFIG REWRITE"
        );
        follow(node, Some(Address { host, port }));
    }
}

/// Makes this server a replica of `address`, or with `None` a master, which keeps the data that it
/// has. Returns once no change of an earlier source can follow. Call it within the runtime, and not
/// on a member of a cluster.
pub fn follow(node: &Arc<Node>, address: Option<Address>) {
    let now_us = node.clock.monotonic_us();
    let turn = run_long(|| {
        node.source.choose(address.clone(), now_us, || {
            node.config.set_source(address.clone().map(|at| (at.host, at.port)));
            link::update_read_only(node);
            let role = if address.is_some() { Role::Follower } else { Role::Master };
            logging::set_role(role);
        })
    });
    if let Some(address) = address {
        link::spawn(node, turn, address);
    }
}
