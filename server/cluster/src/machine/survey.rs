//! Lets a member that restarts run Raft before it has its data, so that it votes and stores the log meanwhile.
//!
//! A survey of the snapshot's head and the committed entries finds the members and the users. openraft is told that
//! all this is applied, and the state machine makes that true before it takes anything else.
//!
//! Invariant: no client sees the history that is replayed: neither its data, nor its messages, nor its users.

use std::io;
use std::time::Duration;

use holdfast_raft::log::LogStore;
use holdfast_raft::types::{Entry, LogId, StoredMembership};
use openraft::EntryPayload;

use crate::entry::batch::{Decoder, Proposal};
use crate::host::Environment;
use crate::state::applied::Position;
use crate::state::shared::{Shared, Users, UsersInForce};

/// How often a replica that loads looks for changes of users.
const FOLLOW_EVERY: Duration = Duration::from_millis(20);

/// What a replica will have, besides its data, once it has applied the committed entries of its files.
pub(crate) struct Survey {
    pub(super) last: Option<LogId>,
    pub(super) membership: StoredMembership,
    pub(super) protocol: u8,
    shared: Shared,
    has_new_users: bool,
    /// Whether there are or were several groups. Then only the replay tells which replicas this node has.
    pub(crate) has_groups: bool,
}

pub(super) fn index_after(last: Option<LogId>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}

/// The first entries from `next` to before `until`, at least one.
pub(super) fn read_from(log: &LogStore, next: u64, until: u64) -> io::Result<Vec<Entry>> {
    let entries = log.read(next, until)?;
    match entries.first() {
        Some(first) if first.log_id.index == next => Ok(entries),
        _ => Err(io::Error::other(format!("entry {next} is not in the Raft log"))),
    }
}

impl Survey {
    /// Continues the head of a snapshot with the committed entries.
    pub(super) fn take(position: Position, shared: Shared, log: &LogStore) -> io::Result<Self> {
        let mut survey = Self {
            last: position.last,
            membership: position.membership,
            protocol: position.protocol,
            has_groups: shared.group.is_some(),
            shared,
            has_new_users: false,
        };
        while survey.read_on(log)? {}
        Ok(survey)
    }

    /// What openraft is told to be applied.
    pub(super) fn promise(&self) -> (Option<LogId>, StoredMembership) {
        (self.last, self.membership.clone())
    }

    pub(super) fn users(&self) -> Users {
        self.shared.users_below(index_after(self.last))
    }

    /// Takes in the next few MiB of committed entries. Returns whether there were any.
    fn read_on(&mut self, log: &LogStore) -> io::Result<bool> {
        let next = index_after(self.last);
        let until = index_after(log.committed());
        if next < until {
            read_from(log, next, until)?.into_iter().try_for_each(|entry| self.note(entry))?;
        }
        Ok(next < until)
    }

    /// Puts the users of new entries in force, so that a revoked password does not work for as long as the load takes.
    /// Ends at an entry that it cannot read.
    pub(super) async fn follow_users(
        &mut self,
        log: &LogStore,
        users: &UsersInForce,
        node: &Environment,
    ) {
        loop {
            let read = self.read_on(log);
            if std::mem::take(&mut self.has_new_users) {
                users.replace(&self.users(), node);
            }
            match read {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => tokio::time::sleep(FOLLOW_EVERY).await,
                Err(_) => return,
            }
        }
    }

    fn note(&mut self, entry: Entry) -> io::Result<()> {
        match entry.payload {
            EntryPayload::Normal(batch) => self.note_proposals(&batch.0, entry.log_id)?,
            EntryPayload::Membership(members) => {
                self.membership = StoredMembership::new(Some(entry.log_id), members)
            }
            EntryPayload::Blank => {}
        }
        self.last = Some(entry.log_id);
        Ok(())
    }

    fn note_proposals(&mut self, bytes: &[u8], id: LogId) -> io::Result<()> {
        let (header, mut decoder) = Decoder::new(bytes)?;
        self.protocol = self.protocol.max(header.protocol);
        decoder.records()?;
        // How many of the next proposals have the ticket of another term, and do not run.
        let mut void = 0_usize;
        while let Some(proposal) = decoder.next()? {
            let runs = void == 0;
            void = void.saturating_sub(1);
            match proposal {
                Proposal::Ticket(ticket, count) if ticket.term != id.leader_id.term => void = count,
                Proposal::User if runs => {
                    self.shared.note_user(&decoder.args);
                    self.has_new_users = true;
                }
                Proposal::Across { .. } => self.has_groups = true,
                _ => {}
            }
        }
        Ok(())
    }
}
