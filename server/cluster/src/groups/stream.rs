//! The latest messages and keyspace events of a group, by log index. `events::follow` reads them.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::entry::codec::{Wire, wire_struct};
use crate::remote::Publication;

/// A replica keeps messages for this long, which is more than an election takes, and no more bytes than this.
const KEPT_FOR: Duration = Duration::from_secs(15);
const KEPT_LEN_MAX: usize = 32 << 20;

/// Which messages a node asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wish {
    /// Those from this index on.
    pub(crate) from: u64,
    /// It has had no subscribers before this time.
    pub(crate) age_ms: u64,
    /// It wants an answer once all entries below this index are applied, even if they have no messages.
    pub(crate) until: u64,
}

/// The messages of some entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Page {
    /// Set if earlier ones are no longer kept: how long ago the last of them was published.
    pub(crate) missed_ms: Option<u64>,
    pub(crate) messages: Vec<Publication>,
    /// The index after those entries.
    pub(crate) next: u64,
}

wire_struct!(Wish: from, age_ms, until);
wire_struct!(Page: missed_ms, messages, next);

/// What a node has of one group.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    pub(crate) kept: Mutex<Recent>,
    pub(crate) grown: Notify,
    /// While this node follows the leader: its subscribers have the messages below this index.
    pub(crate) reached: watch::Sender<Option<u64>>,
    /// Publishers wait until it has reached this index.
    pub(crate) awaited: watch::Sender<u64>,
}

/// The messages that a node's replica has applied.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    messages: VecDeque<(u64, Instant, Publication)>,
    len: usize,
    /// The index and the time of the last message that is not kept.
    dropped: Option<(u64, Instant)>,
    /// From this index on, the subscribers of this node get their messages from the leader.
    pub(crate) followed_from: Option<u64>,
}

fn len_of(message: &Publication) -> usize {
    size_of::<Publication>() + message.channel.len() + message.payload.len()
}

impl Recent {
    pub(crate) fn push(&mut self, index: u64, message: Publication) {
        self.len += len_of(&message);
        self.messages.push_back((index, Instant::now(), message));
        self.trim();
    }

    /// Notes that the entries up to this one may have had messages which are not kept.
    pub(crate) fn skip(&mut self, index: u64, at: Instant) {
        self.dropped = self.dropped.max(Some((index, at)));
    }

    pub(crate) fn trim(&mut self) {
        while self
            .messages
            .front()
            .is_some_and(|(_, at, _)| self.len > KEPT_LEN_MAX || at.elapsed() > KEPT_FOR)
            && let Some((index, at, message)) = self.messages.pop_front()
        {
            self.len -= len_of(&message);
            self.skip(index, at);
        }
    }

    /// The index after the last entry that has had a message.
    pub(crate) fn end(&self) -> u64 {
        self.messages
            .back()
            .map(|last| last.0)
            .max(self.dropped.map(|last| last.0))
            .map_or(0, |last| last + 1)
    }

    /// The wished messages below the index `next`.
    pub(crate) fn page(&self, wish: Wish, next: u64) -> Page {
        let age_of =
            |at: Instant| Some(at.elapsed().as_millis() as u64).filter(|ms| *ms <= wish.age_ms);
        let first = self.messages.partition_point(|(index, ..)| *index < wish.from);
        let wished = self
            .messages
            .range(first..)
            .filter(|(index, at, _)| *index < next && age_of(*at).is_some());
        Page {
            missed_ms: self
                .dropped
                .filter(|(index, _)| *index >= wish.from)
                .and_then(|(_, at)| age_of(at)),
            messages: wished.map(|(.., message)| message.clone()).collect(),
            next: next.max(wish.from),
        }
    }
}
