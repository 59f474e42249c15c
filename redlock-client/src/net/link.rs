//! An open connection to a server: sends bytes, returns whole replies.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::net::codec::{Reply, decode};
use crate::net::command::Dialect;
use crate::net::peers::ServerId;
use crate::net::stream::Stream;

/// An open connection, and what is known about the server.
pub(crate) struct Link {
    pub(crate) stream: Stream,
    /// Received bytes that are not a whole reply yet.
    pub(crate) input: BytesMut,
    pub(crate) dialect: Dialect,
    /// The server process at the other end, if it says which one it is.
    pub(crate) server: Option<ServerId>,
    /// Whether a proxy is at the other end, which may keep each key on another server.
    pub(crate) is_proxy: bool,
    /// How long the answers of the handshake took.
    pub(crate) round_trip: Duration,
}

impl Link {
    pub(crate) fn new(stream: Stream) -> Self {
        // Assume Holdfast until the server denies it.
        Self {
            stream,
            input: BytesMut::new(),
            dialect: Dialect::Native,
            server: None,
            is_proxy: false,
            round_trip: Duration::ZERO,
        }
    }

    /// Writes all of `output`.
    ///
    /// # Cancel safety
    /// Not safe to drop: the connection must then be closed.
    pub(crate) async fn send(&mut self, output: &mut BytesMut) -> Result<(), String> {
        self.stream.write_all_buf(output).await.map_err(|e| e.to_string())?;
        self.stream.flush().await.map_err(|e| e.to_string())
    }

    /// Waits for the next reply. Skips push messages.
    ///
    /// # Cancel safety
    /// Safe to drop and to call again: what was received is kept.
    pub(crate) async fn reply(&mut self) -> Result<Reply, String> {
        loop {
            match self.message().await? {
                Reply::Push(_) => {}
                reply => return Ok(reply),
            }
        }
    }

    /// Waits for the next reply or push message.
    ///
    /// # Cancel safety
    /// As [`reply`](Self::reply).
    pub(crate) async fn message(&mut self) -> Result<Reply, String> {
        loop {
            match decode(&mut self.input)? {
                Some(reply) => return Ok(reply),
                None => {
                    let read = self.stream.read_buf(&mut self.input).await;
                    if read.map_err(|e| e.to_string())? == 0 {
                        return Err("closed by the server".to_owned());
                    }
                }
            }
        }
    }
}
