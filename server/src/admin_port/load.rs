//! `/load`: the busiest commands of the server or of its whole cluster, and for a user who may list them, the busiest clients.

use hyper::{Response, StatusCode};
use serde_json::json;

use super::page::{self, Page};
use super::sign_in;
use crate::acl::User;
use crate::member::peers::load::{self, Load};
use crate::node::Node;

/// The path of this page.
pub(super) const PATH: &str = "/load";

/// Answers after the second that it measures.
pub(super) async fn page(node: &Node, user: &User) -> Response<Page> {
    let Load { clients, commands, missing } = load::measure(node).await;
    let clients = (!sign_in::is_denied(user, sign_in::CLIENT_LIST)).then_some(clients);
    let answer = json!({ "clients": clients, "commands": commands, "missing_nodes": missing });
    page::json(StatusCode::OK, &answer)
}
