//! The wait before a change of subscriptions, in which this node delivers the old messages of the log.
//!
//! One wait serves all commands that had arrived when it began, so a pipeline does not pay a round trip for each. The
//! subscriptions that are next in line listen early meanwhile (`pubsub::inlet`), and the first new message for one of them
//! ends the wait. So a slow or dead leader delays confirmations, but costs no message.

use std::pin::pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use holdfast_cluster::Cluster;
use holdfast_engine::command::Flags;
use holdfast_engine::handler::Channels;
use holdfast_raft::runtime::threads::park_while;
use holdfast_resp::{Parsed, Status};

use super::elsewhere::CATCH_UP_PATIENCE;
use super::facts::has_stuck_replica;
use crate::member::classify::{needs_only_session, reads_no_data, subscribes, tells_time};
use crate::net::connection::sizes::READ_AHEAD_MAX;
use crate::net::connection::state::{Connection, End, OwnedCommand};
use crate::pubsub::Name;
use crate::route;
use crate::session::Session;

/// What the last wait has done for a connection's next commands. Both numbers count from the next one.
#[derive(Debug, Default)]
pub(super) struct OldMessages {
    /// How many need no wait of their own.
    covered: usize,
    /// How many were examined for subscriptions that can listen early.
    examined: usize,
}

impl OldMessages {
    /// Whether the next command had arrived before the last wait.
    pub(super) fn are_delivered(&self) -> bool {
        self.covered > 0
    }

    /// Notes that the next command has been taken.
    #[inline]
    pub(super) fn note_taken(&mut self, session: &mut Session) {
        self.advance(session, self.examined.saturating_sub(1));
    }

    /// Notes that the next command waits for something else. That may take long, and kept messages have no limit.
    pub(super) fn note_other_wait(&mut self, session: &mut Session) {
        self.advance(session, 0);
    }

    #[inline]
    fn advance(&mut self, session: &mut Session, examined: usize) {
        self.covered = self.covered.saturating_sub(1);
        if std::mem::replace(&mut self.examined, examined) > 0 && examined == 0 {
            session.subscriptions.stop_listening_early();
        }
    }

    /// Notes a write of the client itself. Its messages are old for all later commands.
    pub(super) fn note_write(&mut self) {
        self.covered = 0;
    }

    /// Waits for the command at the front of those that are set aside.
    pub(super) async fn wait(
        &mut self,
        connection: &mut Connection,
        cluster: &Cluster,
    ) -> Result<(), End> {
        // A member that is loading delivers no message of a script or transaction.
        let node = Arc::clone(&connection.node);
        connection.waiting_for(park_while(|| node.persist.loading.is_active())).await?;
        if cluster.home().applied().is_loading() {
            // This wait must not end early, or the client would get the messages of the whole log.
            self.covered = connection.aside.len();
            return connection.finishing(deliver(cluster)).await;
        }
        connection.session.note_listening(node.clock.monotonic_us());
        let mut parsed_len = 0;
        self.look_ahead(connection, &mut parsed_len);
        self.covered = connection.aside.len();
        let mut delivered = pin!(deliver(cluster));
        let mut message = pin!(connection.session.subscriptions.until_early_message());
        let mut is_open = true;
        loop {
            let read = connection.input.len() < READ_AHEAD_MAX;
            tokio::select! {
                biased;
                () = &mut message => {
                    self.covered = self.examined;
                    return Ok(());
                }
                () = &mut delivered => return Ok(()),
                event = connection.event(None, read), if is_open => match event {
                    Ok(_) => self.look_ahead(connection, &mut parsed_len),
                    // As in `Connection::finishing`, what the client has sent still runs.
                    Err(End::Left) => is_open = false,
                    Err(killed) => return Err(killed),
                },
            }
        }
    }

    /// Examines the commands that have arrived, up to the first that could depend on them or wait for anything else.
    fn look_ahead(&mut self, connection: &mut Connection, parsed_len: &mut usize) {
        loop {
            if self.examined == connection.aside.len() && *parsed_len < READ_AHEAD_MAX {
                *parsed_len += set_input_aside(connection);
            }
            match connection.aside.get(self.examined) {
                Some(command) if listen_early(&mut connection.session, command) => {
                    self.examined += 1;
                }
                _ => return,
            }
        }
    }
}

/// Lets the client listen to what a command will subscribe to. Returns whether later commands may do so before it has run.
fn listen_early(session: &mut Session, command: &OwnedCommand) -> bool {
    let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    let Ok(entry) = route::table().resolve(&args) else { return false };
    if !subscribes(session, entry) {
        let unsubscribes =
            entry.row.flags.has(Flags::PUBSUB) && entry.row.flags.has(Flags::IN_SUBSCRIBER_MODE);
        // The PING of a tracking client has a wait of its own.
        let echoes = reads_no_data(entry) && !tells_time(entry) && session.tracking.is_none();
        return unsubscribes || echoes || needs_only_session(session, entry);
    }
    let kind: fn(Bytes) -> Name = match entry.row.channels {
        Channels::Patterns => Name::Pattern,
        // SSUBSCRIBE names its channels like keys, because shard channels have hash slots.
        _ if entry.row.keys.is_empty() => Name::Channel,
        _ => Name::ShardChannel,
    };
    for arg in &args[1..] {
        let name = kind(Bytes::copy_from_slice(arg));
        if session.unrestricted || session.user.may_listen(arg, matches!(name, Name::Pattern(_))) {
            session.subscriptions.listen_early(name);
        }
    }
    true
}

/// Sets the complete commands of the input aside. Returns their length.
fn set_input_aside(connection: &mut Connection) -> usize {
    let Connection { parser, input, batch, aside, failed, missing, .. } = connection;
    if failed.is_some() || input.is_empty() {
        return 0;
    }
    let Parsed { consumed, status } = parser.parse(input, batch);
    aside.extend((0..batch.len()).map(|nth| batch.command(nth, input).map(Vec::from).collect()));
    input.advance(consumed);
    match status {
        Status::Ready => *missing = 0,
        Status::Partial { missing: len } => *missing = len,
        Status::Failed(error) => *failed = Some(error),
    }
    consumed
}

/// Ends once this node has delivered all messages that are committed now, or the leader does not answer.
async fn deliver(cluster: &Cluster) {
    let subscribers = &cluster.subscribers;
    let caught_up = async {
        if subscribers.may_have_old_messages() {
            subscribers.skip_old_messages().await;
        }
        if !has_stuck_replica(cluster) {
            let _ = tokio::time::timeout(CATCH_UP_PATIENCE, subscribers.catch_up()).await;
        }
    };
    tokio::select! {
        biased;
        () = caught_up => {}
        () = subscribers.until_leader_is_overdue() => {}
    }
}
