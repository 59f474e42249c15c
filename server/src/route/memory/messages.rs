//! Estimates the memory that the messages about evictions take, so that no write evicts further keys for them.

use holdfast_engine::effects::{Audience, EventClass, KeyEvent, Notice};

use crate::node::Node;

/// Notes the messages that the evictions among `notices` are about to cause.
#[inline]
pub fn note(node: &Node, notices: &[Notice]) {
    if !node.wanted_events().intersects(EventClass::EVICTED) {
        return;
    }
    for notice in notices {
        if let Notice::Event(event) = notice
            && event.class.intersects(EventClass::EVICTED)
        {
            let count = node.tracking.listener_count(&event.key) + subscriber_count(node, event);
            node.eviction.note_messages(&event.key, count);
        }
    }
}

fn subscriber_count(node: &Node, KeyEvent { db, key, name, class, .. }: &KeyEvent) -> usize {
    if !EventClass(node.settings.notify_keyspace_events().bits()).intersects(*class) {
        return 0;
    }
    let of_key = [format!("__keyspace@{}__:", db.0).as_bytes(), &key[..]].concat();
    let of_event = format!("__keyevent@{}__:{name}", db.0).into_bytes();
    [of_key, of_event].iter().map(|channel| node.pubsub.receivers(Audience::Channel, channel)).sum()
}
