//! A message for many clients, encoded at most once per protocol.

use std::sync::OnceLock;

use bytes::Bytes;
use holdfast_alloc::buffers::Buffer;
use holdfast_engine::Reply;
use holdfast_resp::{Protocol, SHARED_LEN_MIN, encode_into};

use super::name::Name;

/// How a message has reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Carrier {
    /// It is an effect of a command. In a cluster it comes with the log, so a node that lags gets it late.
    Log,
    /// It has bypassed the log, as that of a plain PUBLISH does in a cluster.
    Direct,
}

/// A push: a message that a client receives without a request.
///
/// The RESP2 and RESP3 encodings mostly differ in the first byte only, but each must be contiguous.
/// Each is made when a receiver first needs it, and shared by all.
#[derive(Debug)]
pub struct PushMessage {
    reply: Reply,
    /// The RESP2 form, if it differs: there an invalidation is a message on a channel.
    reply_resp2: Option<Reply>,
    resp2: OnceLock<Bytes>,
    resp3: OnceLock<Bytes>,
    carrier: Carrier,
}

impl PushMessage {
    /// Any push. `items` are those of [`Reply::Push`].
    #[must_use]
    pub fn new(items: Vec<Reply>) -> Self {
        let (resp2, resp3) = (OnceLock::new(), OnceLock::new());
        Self { reply: Reply::Push(items), reply_resp2: None, resp2, resp3, carrier: Carrier::Log }
    }

    /// `invalidate keys`: these keys have changed.
    #[must_use]
    pub fn invalidation<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Self {
        Self::invalidate(Reply::Array(keys.into_iter().map(|key| Reply::bulk(key)).collect()))
    }

    /// `invalidate nil`: every key may have changed.
    #[must_use]
    pub fn invalidation_of_all() -> Self {
        Self::invalidate(Reply::Nil)
    }

    fn invalidate(keys: Reply) -> Self {
        let channel = Reply::bulk(b"__redis__:invalidate");
        let message = Reply::Push(vec![Reply::bulk(b"message"), channel, keys.clone()]);
        let push = Self::new(vec![Reply::bulk(b"invalidate"), keys]);
        Self { reply_resp2: Some(message), ..push }
    }

    /// `message channel payload`
    #[must_use]
    pub fn message(channel: &[u8], payload: &[u8]) -> Self {
        Self::new(vec![Reply::bulk(b"message"), Reply::bulk(channel), Reply::bulk(payload)])
    }

    /// `smessage channel payload`
    #[must_use]
    pub fn shard_message(channel: &[u8], payload: &[u8]) -> Self {
        Self::new(vec![Reply::bulk(b"smessage"), Reply::bulk(channel), Reply::bulk(payload)])
    }

    /// `pmessage pattern channel payload`
    #[must_use]
    pub fn pattern_message(pattern: &[u8], channel: &[u8], payload: &[u8]) -> Self {
        Self::new(vec![
            Reply::bulk(b"pmessage"),
            Reply::bulk(pattern),
            Reply::bulk(channel),
            Reply::bulk(payload),
        ])
    }

    pub(super) fn carried_by(self, carrier: Carrier) -> Self {
        Self { carrier, ..self }
    }

    pub(super) fn carrier(&self) -> Carrier {
        self.carrier
    }

    /// The subscription that a message is for; `None` for other pushes.
    pub(super) fn subscription(&self) -> Option<Name> {
        let Reply::Push(items) = &self.reply else { return None };
        let [Reply::Bulk(kind), Reply::Bulk(name), ..] = &items[..] else { return None };
        let name = Bytes::copy_from_slice(name);
        match &kind[..] {
            b"message" => Some(Name::Channel(name)),
            b"smessage" => Some(Name::ShardChannel(name)),
            b"pmessage" => Some(Name::Pattern(name)),
            _ => None,
        }
    }

    /// The encoded message. Cheap to clone; [`Output::push`](holdfast_resp::Output::push) shares long
    /// ones.
    #[must_use]
    pub fn encoded(&self, protocol: Protocol) -> &Bytes {
        let (cell, reply) = match protocol {
            Protocol::Resp2 => (&self.resp2, self.reply_resp2.as_ref().unwrap_or(&self.reply)),
            Protocol::Resp3 => (&self.resp3, &self.reply),
        };
        cell.get_or_init(|| encode_push(reply, protocol))
    }
}

/// Encodes a push. A long one is shared by the outputs of its receivers, and is a part of [`Buffer::Messages`] until the
/// last of them has sent it.
#[must_use]
pub fn encode_push(reply: &Reply, protocol: Protocol) -> Bytes {
    /// More than the header and the line end of an item.
    const FRAME_LEN_MAX: usize = 24;
    let len_of = |item: &Reply| match item {
        Reply::Bulk(bytes) => FRAME_LEN_MAX + bytes.len(),
        _ => FRAME_LEN_MAX,
    };
    // Otherwise the line end after a long payload would double the capacity.
    let mut bytes = Vec::with_capacity(match reply {
        Reply::Push(items) => items.iter().map(len_of).sum(),
        _ => 0,
    });
    encode_into(reply, protocol, &mut bytes);
    if bytes.len() < SHARED_LEN_MIN {
        return bytes.into();
    }
    Bytes::from_owner(Buffer::Messages.vec(|| bytes))
}
