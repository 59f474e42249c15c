//! The reply of a pop whose jobs the leader keeps. Frozen: logs contain it.
//!
//! The id of the delivery travels inside the reply, and so reaches the client's node on every way that a reply can take.
//! It is a push, which no command on keys answers.

use holdfast_engine::Reply;
use holdfast_engine::keyspace::DeliveryId;

/// Adds the id to a reply.
pub(crate) fn attach(id: DeliveryId, reply: Reply) -> Reply {
    Reply::Push(vec![Reply::Integer(id as i64), reply])
}

/// Takes the id out of a reply that has one, and leaves what the client gets.
#[inline]
pub(crate) fn detach(reply: &mut Reply) -> Option<DeliveryId> {
    let Reply::Push(parts) = reply else { return None };
    let [Reply::Integer(id), _] = parts[..] else { return None };
    *reply = parts.pop()?;
    Some(id as DeliveryId)
}
