//! `/metrics`: what the server counts, in the OpenMetrics format.
//!
//! Fields of INFO have the names that redis_exporter gives them, so that its dashboards work: see
//! `names`. `raft` uses the words of etcd. `own` has what neither of them knows, such as locks.
//! The values are read when somebody asks.

mod family;
mod names;
mod own;
mod raft;

use hyper::{Response, StatusCode};
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use self::family::Families;
use super::page::{Page, answer, text};
use crate::commands::info;
use crate::node::Node;

/// The path of this page.
pub(super) const PATH: &str = "/metrics";
/// The type of the answer.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The sections of INFO that become metrics.
const SECTIONS: &[&[u8]] = &[b"everything"];

/// The page.
pub(super) fn page(node: &Node) -> Response<Page> {
    let mut families = Families::default();
    names::collect(&info::text(node, None, SECTIONS), node.clock.date().unix_s(), &mut families);
    own::collect(node, &mut families);
    if let Some(raft) = node.mode().raft() {
        raft::collect(node, raft, &mut families);
    }
    let mut registry = Registry::default();
    registry.register_collector(Box::new(families));
    let mut out = String::new();
    match encode(&mut out, &registry) {
        Ok(()) => answer(StatusCode::OK, OPEN_METRICS, Page::Whole(Some(out.into()))),
        Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, "the metrics could not be encoded\n"),
    }
}
