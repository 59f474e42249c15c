//! Finds out which process answers at an address in the name of a member.
//!
//! A visit is a probe whose sender has the id of its receiver. A member answers it with the random number of its
//! process, and it changes nothing that is known of any other member.

use std::io;

use holdfast_raft::peers::vitals::Vitals;
use holdfast_raft::runtime::notices;
use holdfast_raft::transport::frame::{Connection, open_socket};
use holdfast_raft::transport::handshake::{Hello, Purpose};
use holdfast_raft::transport::{message as msg, relay};
use holdfast_raft::types::NodeId;

use crate::entry::codec::Wire;
use crate::peers::Peers;

/// A connection on the way to a member's address.
pub(super) struct Visit {
    connection: Connection,
    hello: Hello,
    vitals: Vitals,
}

impl Visit {
    /// Connects to `addr`, where the member `id` should be.
    pub(super) async fn direct(peers: &Peers, id: NodeId, addr: &str) -> io::Result<Self> {
        let hello = Hello { from: id, ..peers.hello(Purpose::Control, id) };
        Self::open(peers, addr, hello, &hello).await
    }

    /// Connects to the other member at `addr`, for a visit of this node's own address. [`Self::relay`] must follow.
    pub(super) async fn through(peers: &Peers, addr: &str) -> io::Result<Self> {
        let hello = peers.hello(Purpose::Control, peers.id());
        Self::open(peers, addr, hello, &relay::first_hop(&hello)).await
    }

    async fn open(peers: &Peers, addr: &str, hello: Hello, first_hop: &Hello) -> io::Result<Self> {
        let options = peers.options();
        let (socket, version) =
            open_socket(addr, first_hop, &options.secret, &options.encryption).await?;
        let mut vitals = Vitals { mark: peers.doubt().mark(0), ..Vitals::default() };
        if hello.to == peers.id()
            && let Ok(mut own_addr) = socket.local_addr()
        {
            // The operator must find this process, and its configuration may be a copy too.
            own_addr.set_port(options.client_port);
            vitals.addr = Some(own_addr.to_string());
        }
        Ok(Self { connection: Connection::new(socket, version), hello, vitals })
    }

    /// Has the other member connect to the address that it knows for this one.
    pub(super) async fn relay(&mut self) -> io::Result<()> {
        relay::extend(&mut self.connection, &self.hello).await
    }

    /// The random number of the process at the other end.
    pub(super) async fn ask_for_run(mut self) -> io::Result<u64> {
        let answer = self.connection.ask(msg::PROBE, |out| self.vitals.put(out)).await;
        Ok(Vitals::decoded(&msg::expect(answer, msg::PROBED)?)?.mark.run)
    }
}

/// Answers a visit, and warns if it comes from another process with this member's files.
pub(crate) async fn answer_visit(
    peers: &Peers,
    bytes: &[u8],
    connection: &mut Connection,
) -> io::Result<()> {
    let visitor = Vitals::decoded(bytes)?;
    if visitor.mark.run != peers.doubt().run()
        && let Some(addr) = visitor.addr
    {
        notices::warn(format!(
            "the server at {} was started with a copy of this member's directory, and knows raft-secret. \
             Stop it, or make it a separate cluster: see 'A copy of the disks' in docs/operating/backup.md",
            addr.escape_debug()
        ));
    }
    let vitals = Vitals { mark: peers.doubt().mark(0), ..Vitals::default() };
    connection.writer.send(msg::PROBED, |out| vitals.put(out)).await
}
