//! What a client can subscribe to.

use bytes::Bytes;

/// A channel, a shard channel or a pattern. Each kind is a namespace of its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Name {
    /// The name of SUBSCRIBE.
    Channel(Bytes),
    /// The name of SSUBSCRIBE.
    ShardChannel(Bytes),
    /// The pattern of PSUBSCRIBE.
    Pattern(Bytes),
}

impl Name {
    pub(super) fn bytes(&self) -> &Bytes {
        let (Self::Channel(bytes) | Self::ShardChannel(bytes) | Self::Pattern(bytes)) = self;
        bytes
    }
}
