//! Messages and change feeds across nodes.

mod feeds;
mod joining;
mod messages;
mod moving_publisher;
mod receivers;
mod silent_nodes;
mod subscriptions;
