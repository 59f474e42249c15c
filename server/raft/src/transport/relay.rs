//! Connections that go through a third node, because the direct link has failed.
//!
//! The relay opens a connection of its own in the name of the first node, and passes frames on in both
//! directions. It connects only to members, at the addresses that it knows for them.

use std::io;

use super::frame::{Connection, FrameReader, FrameWriter};
use super::handshake::{HANDSHAKE_TIMEOUT, Hello, Purpose, Secret};
use super::message as msg;
use super::socket::Encryption;
use crate::peers::versions::Versions;
use crate::runtime::threads::run_copy;
use crate::types::NodeId;
use crate::wire::{self, Reader};

/// What a node needs to connect to another one.
pub(crate) type Credentials<'a> = (&'a Secret, &'a Encryption);

/// Opens the connection that `hello` asks for through the node at `relay_addr`.
pub async fn open(
    relay_addr: &str,
    hello: &Hello,
    (secret, encryption): Credentials<'_>,
) -> io::Result<Connection> {
    let mut connection =
        Connection::open(relay_addr, &first_hop(hello), secret, encryption).await?;
    extend(&mut connection, hello).await?;
    connection.show_as_link_to(hello.to);
    Ok(connection)
}

/// The beginning of the connection to a relay, for the connection that `hello` asks for.
pub fn first_hop(hello: &Hello) -> Hello {
    Hello { purpose: Purpose::Control, group: 0, to: 0, ..*hello }
}

/// Turns a connection to a relay into the one that `hello` asks for.
///
/// # Errors
/// Of the kind `Other` if the relay answers that it could not connect.
pub async fn extend(connection: &mut Connection, hello: &Hello) -> io::Result<()> {
    let asked = connection.ask(msg::RELAY, |out| {
        out.extend_from_slice(&[hello.purpose.number(), hello.versions.oldest]);
        out.push(hello.versions.newest);
        wire::put_u32(out, hello.group);
        wire::put_u64(out, hello.to);
    });
    let answer = tokio::time::timeout(2 * HANDSHAKE_TIMEOUT, asked).await?;
    connection.version = Reader::new(&msg::expect(answer, msg::RELAYED)?).u8("version")?;
    Ok(())
}

/// Serves a request for a relay, until either side ends its connection. `of_sender` is the hello of
/// the connection on which it came.
pub async fn serve(
    (mut near, of_sender): (Connection, &Hello),
    request: &[u8],
    addr_of: impl FnOnce(NodeId) -> Option<String>,
    (secret, encryption): Credentials<'_>,
) -> io::Result<()> {
    let mut from = Reader::new(request);
    let purpose = Purpose::read(&mut from)?;
    let versions = Versions { oldest: from.u8("version")?, newest: from.u8("version")? };
    let (group, to) = (from.u32("group")?, from.u64("node")?);
    let hello = Hello { purpose, group, to, versions, ..*of_sender };
    let far = match addr_of(to) {
        Some(addr) => Connection::open(&addr, &hello, secret, encryption).await,
        None => Err(io::Error::other(format!("the relay knows no node {to}"))),
    };
    let far = match far {
        Ok(far) => far,
        Err(error) => return msg::fail(&mut near.writer, &error.to_string()).await,
    };
    near.writer.send(msg::RELAYED, |out| out.push(far.version)).await?;
    tokio::select! {
        biased;
        end = pass_on(near.reader, far.writer) => end,
        end = pass_on(far.reader, near.writer) => end,
    }
}

async fn pass_on(mut from: FrameReader, mut to: FrameWriter) -> io::Result<()> {
    while let Some((kind, body)) = from.next().await? {
        run_copy(body.len(), || to.push(kind, |out| out.extend_from_slice(&body)))?;
        to.flush().await?;
    }
    Ok(())
}
