//! An open connection to a server: sends bytes, returns whole replies.

use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::net::address::{Identity, NodeKind, Route};
use crate::net::connection::retention::Report;
use crate::net::denial::LinkError;
use crate::net::protocol::{Dialect, Form, Reply, Request, decode, encode};
use crate::net::transport::{Closing, Stream, Tls, stream, tls};

/// How a TLS alert begins, with which a TLS port answers plain text.
const TLS_ALERT: &[u8] = &[21, 3];

/// An open connection, and what is known about the server.
pub(crate) struct Link {
    pub(crate) stream: Stream,
    /// Received bytes that are not a whole reply yet.
    pub(crate) input: BytesMut,
    pub(crate) dialect: Dialect,
    pub(crate) route: Route,
    pub(crate) identity: Identity,
    pub(crate) report: Report,
    /// Whether a proxy is at the other end, which may keep each key on another server.
    pub(crate) is_proxy: bool,
    /// How long the answers of the handshake took.
    pub(crate) round_trip: Duration,
    closing: Closing,
}

impl Link {
    /// Appends `request` with the source of its script, so that no second round trip is needed.
    /// Returns the number of replies that it gets.
    pub(crate) fn write_in_full(
        &self,
        request: &Request,
        out: &mut BytesMut,
        kind: NodeKind,
    ) -> usize {
        if self.is_proxy {
            request.write_for_proxy(out, Form::Source)
        } else {
            request.write(out, Form::Source, self.dialect, kind.key_tag())
        }
    }

    /// Connects, and sends nothing yet. The caller must bound the time.
    pub(crate) async fn open(route: &Route, tls: Option<&Tls>) -> Result<Self, LinkError> {
        Ok(Self {
            stream: stream::open(route, tls).await?,
            input: BytesMut::new(),
            // Assume Holdfast until the server denies it.
            dialect: Dialect::Native,
            route: route.clone(),
            identity: Identity::default(),
            report: Report::default(),
            is_proxy: false,
            round_trip: Duration::ZERO,
            closing: Closing::Deliver,
        })
    }

    /// Sets how the connection ends. It is set ahead, because the process may end at any time.
    pub(crate) fn set_closing(&mut self, closing: Closing) {
        if std::mem::replace(&mut self.closing, closing) != closing
            && let Some(socket) = self.stream.tcp()
        {
            closing.apply_to(socket);
        }
    }

    /// Sends one command, and waits for its reply.
    ///
    /// # Cancel safety
    /// Not safe to drop: the connection must then be closed.
    pub(crate) async fn ask(&mut self, command: &[&[u8]]) -> Result<Reply, LinkError> {
        let mut out = BytesMut::new();
        encode(&mut out, command);
        self.send(&mut out).await?;
        self.reply().await
    }

    /// Writes all of `output`.
    ///
    /// # Cancel safety
    /// Not safe to drop: the connection must then be closed.
    pub(crate) async fn send(&mut self, output: &mut BytesMut) -> Result<(), LinkError> {
        self.stream.write_all_buf(output).await.map_err(|e| e.to_string())?;
        self.stream.flush().await.map_err(|e| e.to_string().into())
    }

    /// Waits for the next reply. Skips push messages.
    ///
    /// # Cancel safety
    /// Safe to drop and to call again: what was received is kept.
    pub(crate) async fn reply(&mut self) -> Result<Reply, LinkError> {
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
    pub(crate) async fn message(&mut self) -> Result<Reply, LinkError> {
        loop {
            match decode(&mut self.input)? {
                Some(reply) => return Ok(reply),
                None if self.input.starts_with(TLS_ALERT) => {
                    let remedy = "write rediss:// in the URL";
                    return Err(LinkError::denial("the server expects TLS", remedy));
                }
                None => {
                    let read = self.stream.read_buf(&mut self.input).await;
                    if read.map_err(|e| tls::explain(&e))? == 0 {
                        return Err("closed by the server".into());
                    }
                }
            }
        }
    }
}
