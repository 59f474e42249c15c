//! The state of a connection.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use holdfast_config::settings::ClientClass;
use holdfast_resp::{ArgRoom, Batch, Limits, Output, Protocol, ProtocolError, RequestParser};
use tokio::time::Instant;

use super::jobs::JobReplies;
use super::signs::Departure;
use super::sizes::READ_LEN;
use super::wide_reads::WideReads;
use crate::acl::{Login, User};
use crate::net::Stream;
use crate::net::paths::Path;
use crate::node::Node;
use crate::route::Scratch;
use crate::session::{Client, Origin, Session};

/// A command that was set aside.
pub(super) type OwnedCommand = Vec<Vec<u8>>;

/// A copy that outlives the input buffer.
pub(super) fn owned(args: &[&[u8]]) -> OwnedCommand {
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// What ends a wait of the connection.
pub(super) enum Event {
    /// Bytes arrived.
    Read,
    /// All output is sent.
    Flushed,
    /// Another task ended the client's block.
    Unblocked,
    /// The time is up.
    Deadline,
}

/// Why a connection ends.
pub(super) enum End {
    /// The client sends nothing more. It still gets the replies so far.
    Left,
    /// The client was killed, or has exceeded a limit.
    Gone,
    /// Commands of a client that has left were dropped.
    Reset,
    /// A file for the client cannot be read.
    Failed(std::io::Error),
}

impl From<std::io::Error> for End {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error)
    }
}

/// Changes whenever a client reads or sends anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) sent_len: u64,
    /// A full socket accepts more only after much of it was read, so this shows a slow reader sooner.
    pub(super) unacknowledged_len: u64,
    pub(super) last_used_us: u64,
}

/// Since when a listener with a backlog has made no progress.
#[derive(Debug)]
pub(super) struct Stall {
    pub(super) progress: Progress,
    pub(super) since: Instant,
    pub(super) looked: Instant,
}

/// A client's connection.
pub struct Connection {
    pub(super) node: Arc<Node>,
    /// It comes before the stream, so that it is dropped first.
    pub(super) path: Path,
    pub(super) stream: Stream,
    pub(super) session: Session,
    pub(super) input: BytesMut,
    pub(super) parser: RequestParser,
    pub(super) batch: Batch,
    pub(super) room: ArgRoom,
    pub(super) output: Output,
    pub(super) scratch: Scratch,
    /// Commands that were read and have not run yet, in order.
    pub(super) aside: VecDeque<OwnedCommand>,
    /// A protocol error, which is sent after the replies of the commands before it.
    pub(super) failed: Option<ProtocolError>,
    /// Bytes known to be missing from a large argument.
    pub(super) missing: usize,
    pub(super) wide_reads: WideReads,
    /// Since when the soft output limit has been exceeded.
    pub(super) over_soft_limit: Option<Instant>,
    /// Whether its session began before this member knew the cluster's users.
    pub(super) has_come_early: bool,
    /// Whether a reply is missing, because of the output limit or an outage. No other may follow it.
    pub(super) has_dropped_reply: bool,
    /// Whether the reply that is being written must be sent even in an outage, see `outage`.
    pub(super) owes_reply: bool,
    /// Whether it has sent a message to the other nodes of a cluster.
    pub(super) has_published: bool,
    pub(super) departure: Departure,
    pub(super) jobs: JobReplies,
    pub(super) stall: Option<Box<Stall>>,
    /// Where in the output the replies begin that may acknowledge changes which are not on disk.
    pub(super) held_from: Option<usize>,
    /// The bytes of the replies that wait for a cluster's commit.
    pub(super) held_len: usize,
    /// For `gather`: in which window of its worker it was last served.
    pub(super) served_in: u32,
}

impl Connection {
    /// Creates the connection of a client that was admitted.
    #[must_use]
    pub(crate) fn new(node: Arc<Node>, stream: Stream, path: Path, client: Arc<Client>) -> Self {
        let has_come_early = node.lacks_users();
        let mut session = Session::new(&node.pubsub, Arc::clone(&client), &node.acl);
        log_in_by_certificate(&node, &stream, &mut session);
        let limits = limits(&node, session.authenticated);
        let limit = node.settings.output_buffer_limit(ClientClass::PubSub).hard_bytes;
        let journal = Arc::clone(&node.persist.journal);
        client.outbox.open(journal, usize::try_from(limit).unwrap_or(usize::MAX));
        Self {
            session,
            node,
            path,
            stream,
            input: BytesMut::with_capacity(READ_LEN),
            parser: RequestParser::new(limits),
            batch: Batch::new(),
            room: ArgRoom::new(),
            output: Output::new(),
            scratch: Scratch::default(),
            aside: VecDeque::new(),
            failed: None,
            missing: 0,
            wide_reads: WideReads::default(),
            over_soft_limit: None,
            has_come_early,
            has_dropped_reply: false,
            owes_reply: false,
            has_published: false,
            departure: Departure::default(),
            jobs: JobReplies::default(),
            stall: None,
            held_from: None,
            held_len: 0,
            served_in: u32::MAX,
        }
    }

    /// Prepares it to be served by the current worker.
    ///
    /// # Errors
    /// When the socket cannot be registered there.
    pub fn move_here(self, worker: usize) -> std::io::Result<Self> {
        self.session.client.served_by(worker);
        Ok(Self { stream: self.stream.move_here()?, ..self })
    }

    /// Logs the client in before it sends anything, and lets it speak RESP3.
    #[must_use]
    pub fn logged_in(mut self, user: Arc<User>, origin: Origin) -> Self {
        self.session.origin = origin;
        self.session.log_in(user, Login::None, &self.node.acl);
        self.session.protocol = Protocol::Resp3;
        self.session.client.set_protocol(Protocol::Resp3);
        self
    }
}

/// Logs a client in as the user that its certificate names, if the settings say so.
pub(super) fn log_in_by_certificate(node: &Node, stream: &Stream, session: &mut Session) {
    if node.settings.tls_auth_clients_user()
        && let Some(name) = stream.certificate_name()
        && let Some(user) = node.acl.get(name.as_bytes()).filter(|user| user.is_enabled())
    {
        session.log_in(user, Login::Certificate, &node.acl);
    }
}

/// The limits of what a client may send.
pub(super) fn limits(node: &Node, authenticated: bool) -> Limits {
    let limits = Limits::with_bulk_len_max(node.settings.proto_max_bulk_len())
        .query_buffer(node.settings.client_query_buffer_limit());
    if authenticated { limits.authenticated() } else { limits.unauthenticated() }
}
