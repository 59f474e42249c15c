//! The rules of Redis Cluster about a command's slots: MOVED and CROSSSLOT.

use holdfast_cluster::LocalGroup;
use holdfast_config::HostPort;
use holdfast_engine::command::Args;
use holdfast_engine::slots::slot_of;
use holdfast_engine::{CommandError, Reply};

use super::classify::{Kind, each_queued, tagged};
use crate::node::Node;
use crate::route::table::{CommandEntry, table};
use crate::session::Session;

/// Returns `MOVED …` if the client speaks the protocol of Redis Cluster, the command names a key,
/// and another node is known to lead.
#[inline(always)]
#[must_use]
pub fn moved(
    node: &Node,
    session: &Session,
    raft: &LocalGroup,
    (kind, entry): (Kind, &CommandEntry),
    args: Args<'_>,
) -> Option<Reply> {
    let reads_here = session.readonly && kind == Kind::Read;
    if !session.moves
        || !node.shows_cluster()
        || session.queue.is_some()
        || reads_here
        || !matches!(kind, Kind::Read | Kind::Write)
    {
        return None;
    }
    redirection(node, raft, entry, args)
}

/// The MOVED that names the leader of the command's first key, if that is another node.
fn redirection(
    node: &Node,
    raft: &LocalGroup,
    entry: &CommandEntry,
    args: Args<'_>,
) -> Option<Reply> {
    let mut first = None;
    entry.row.each_named_key(args, |key| _ = first.get_or_insert(key));
    let slot = slot_of(first?);
    let cluster = node.groups.get()?;
    let (id, known) = cluster
        .groups
        .owner_of(&[slot])
        .filter(|owner| !owner.leads())?
        .client()
        .known()
        .leadership()
        .leader?;
    raft.running().filter(|own| own.id != id)?;
    let leader = cluster
        .groups
        .nodes()
        .remove(&id)
        .or(Some(known))
        .filter(|of| !of.client_addr.is_empty())?;
    let (host, port) = host_and_port(&leader.client_addr);
    Some(Reply::error(CommandError::new(format!("MOVED {slot} {host}:{port}"))))
}

/// Splits the address of a member as Redis names hosts to its clients: IPv6 without brackets.
#[must_use]
pub fn host_and_port(address: &str) -> (&str, u16) {
    let address = HostPort::split_or_host(address);
    (address.bare_host(), address.port_number().unwrap_or(0))
}

/// Whether a command, or the transaction that it runs, names keys of more than one slot.
#[must_use]
pub fn crosses_slots(
    session: &Session,
    (kind, entry): (Kind, &CommandEntry),
    args: Args<'_>,
) -> bool {
    let (mut first, mut crosses) = (None, false);
    let mut look = |entry: &CommandEntry, args: Args<'_>| {
        entry.row.each_named_key(args, |key| {
            let slot = slot_of(key);
            crosses |= *first.get_or_insert(slot) != slot;
        });
    };
    match kind {
        Kind::Exec => {
            look(entry, args);
            each_queued(session, look);
        }
        Kind::Once => {
            if let Ok((_, args)) = tagged(args)
                && let Ok(entry) = table().resolve(args)
            {
                look(entry, args);
            }
        }
        _ => look(entry, args),
    }
    crosses
}
