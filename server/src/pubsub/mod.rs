//! Publish and subscribe on this node: channels, patterns and shard channels.
//!
//! Each session owns a [`Subscriptions`], which registers it in the [`Registry`] and removes it
//! everywhere when dropped. Messages go to a [`PushSink`], which `net` implements with a bounded
//! outbox. A message is encoded once, not once per subscriber. This module must never know or wait
//! for a connection, nor hold a map's lock while it delivers messages.

pub mod census;
mod confirmations;
mod inlet;
mod message;
mod name;
mod registry;
mod subscriptions;
mod topic;

pub use confirmations::Confirmations;
pub use message::{Carrier, PushMessage, encode_push};
pub use name::Name;
pub use registry::Registry;
pub use subscriptions::{Left, Subscriptions};
pub use topic::PushSink;

#[cfg(test)]
mod tests;
