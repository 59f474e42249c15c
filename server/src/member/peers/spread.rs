//! Passes CONFIG SET on to the other members, for the directives that they apply to this node's clients too.
//!
//! The values travel outside the log. So each member has them as if a client had set them there: they need no
//! majority, and its file counts again at its next start, unless CONFIG REWRITE has followed.

use std::fmt;
use std::time::Duration;

use futures_util::future::join_all;
use holdfast_cluster::LocalGroup;
use holdfast_cluster::host::Memory;
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_config::agreement::directive;
use holdfast_config::commands;
use holdfast_config::directive::Directive;
use holdfast_config::rewrite::rewrite_spread;
use holdfast_config::settings::Origin;
use holdfast_engine::{CommandError, CommandResult, Reply};
use holdfast_raft::runtime::threads::run_long;
use holdfast_raft::types::NodeId;

use super::agreement;
use super::members::ANNOUNCE_EVERY;
use crate::node::Node;
use crate::node::memory_limits::{MemoryLimit, room_of_this_machine};
use crate::route::memory;

/// Asks for a [`Capacity`].
pub(crate) const CAPACITY: &[u8] = b"member.capacity";
/// Brings names and values. The answer is that of CONFIG SET.
pub(crate) const SET: &[u8] = b"member.config-set";
/// Asks a member to save the values that were spread. The answer is OK, or a string with the reason, because an error
/// would look like that of a release which lacks the request.
pub(crate) const REWRITE: &[u8] = b"member.config-rewrite";
const MAXMEMORY: &[u8] = b"maxmemory";
/// A member that takes a limit announces it in two requests, each of which may wait for a silent third member.
const TIMEOUT: Duration = ANNOUNCE_EVERY.saturating_mul(3);

/// The memory of a member. No limit, and a machine of unknown size, count as the greatest number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    limit: u64,
    /// The highest limit that its machine can hold.
    room: u64,
    refuses_writes: bool,
}

impl Capacity {
    pub(crate) fn of(node: &Node) -> Self {
        let limit = MemoryLimit::of(&node.settings);
        Self {
            limit: limit.map_or(u64::MAX, |limit| limit.bytes),
            room: room_of_this_machine().unwrap_or(u64::MAX),
            refuses_writes: limit.is_some_and(MemoryLimit::is_exceeded)
                && memory::level(node) >= Memory::Exhausted,
        }
    }

    /// A later release may add numbers.
    pub(crate) fn encode(self) -> Reply {
        let numbers = [self.limit, self.room, self.refuses_writes.into()];
        Reply::Array(numbers.map(|number| Reply::Integer(number.cast_signed())).into())
    }

    fn decode(reply: &Reply) -> Option<Self> {
        use Reply::Integer;
        let Reply::Array(numbers) = reply else { return None };
        let [Integer(limit), Integer(room), Integer(refuses), ..] = numbers[..] else {
            return None;
        };
        Some(Self {
            limit: limit.cast_unsigned(),
            room: room.cast_unsigned(),
            refuses_writes: refuses != 0,
        })
    }
}

/// What a new `maxmemory` does to another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Takes,
    Keeps,
    /// It must keep a limit by which the cluster would go on refusing writes.
    Blocks,
}

fn judge(limit: u64, own: Capacity, other: Capacity) -> Verdict {
    // An operator who exceeds even this machine wants no protection.
    if limit <= other.limit || limit <= other.room || limit > own.room {
        Verdict::Takes
    } else if other.refuses_writes {
        Verdict::Blocks
    } else {
        Verdict::Keeps
    }
}

/// Another member.
struct Other {
    id: NodeId,
    addr: String,
    is_lost: bool,
}

impl fmt::Display for Other {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} at {}", self.id, self.addr)
    }
}

impl Other {
    fn all(raft: &LocalGroup) -> Vec<Self> {
        let status = raft.monitor.status();
        let others = status.members.iter().filter(|one| one.id != status.id);
        others
            .map(|one| Self { id: one.id, addr: one.member.to_string(), is_lost: one.is_lost })
            .collect()
    }

    /// `None` if it is silent, or refuses.
    async fn ask(&self, raft: &LocalGroup, request: Vec<Vec<u8>>) -> Option<Reply> {
        if self.is_lost {
            return None;
        }
        raft.call(self.id, &RunCommand(request), TIMEOUT).await.ok()
    }
}

/// The request that each other member gets.
#[derive(Default)]
pub struct Spread(Vec<(Other, Vec<Vec<u8>>)>);

impl Spread {
    /// Decides who gets which of these names and values, and changes nothing.
    ///
    /// # Errors
    /// If a higher `maxmemory` could not end the refusal of writes.
    pub async fn plan(
        node: &Node,
        raft: &LocalGroup,
        pairs: &[[Vec<u8>; 2]],
    ) -> Result<Self, CommandError> {
        if pairs.is_empty() {
            return Ok(Self::default());
        }
        let limit = pairs.iter().find(|[name, _]| name == MAXMEMORY).map(|[_, value]| {
            let bytes = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            bytes.filter(|bytes| *bytes != 0).unwrap_or(u64::MAX)
        });
        let requests = Other::all(raft).into_iter().map(|other| async move {
            let keeps_limit = match limit {
                Some(limit) => keeps_limit(node, raft, &other, limit).await?,
                None => false,
            };
            let taken = pairs.iter().filter(|[name, _]| !(keeps_limit && name == MAXMEMORY));
            let request = std::iter::once(SET.to_vec()).chain(taken.flatten().cloned());
            Ok((other, Vec::from_iter(request)))
        });
        let requests = join_all(requests).await.into_iter();
        let mut requests = requests.collect::<Result<Vec<_>, CommandError>>()?;
        requests.retain(|(_, request)| request.len() > 1);
        Ok(Self(requests))
    }

    /// Returns once the members that answer have the values.
    pub async fn send(self, raft: &LocalGroup) {
        let calls = self.0.into_iter().map(|(other, request)| async move {
            if other.ask(raft, request).await != Some(Reply::Ok) {
                // The comparison of the settings names any difference that matters.
                tracing::debug!("{other} has not taken a CONFIG SET");
            }
        });
        join_all(calls).await;
    }
}

async fn keeps_limit(
    node: &Node,
    raft: &LocalGroup,
    other: &Other,
    limit: u64,
) -> Result<bool, CommandError> {
    // With several groups, each member has other keys, and a limit to match.
    if !node.replica.engine.keyspace().group_rules().members_share_maxmemory {
        return Ok(true);
    }
    let told = other.ask(raft, vec![CAPACITY.to_vec()]).await;
    let Some(capacity) = told.as_ref().and_then(Capacity::decode) else { return Ok(true) };
    match judge(limit, Capacity::of(node), capacity) {
        Verdict::Takes => Ok(false),
        Verdict::Keeps => Ok(true),
        Verdict::Blocks => Err(CommandError::new(format!(
            "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - the cluster is full by the \
             limit of {other}, whose machine has room for {} bytes. Choose at most that, give it more \
             memory, or send this command to that node",
            capacity.room
        ))),
    }
}

/// Notes that there is something to save, unless a CONFIG SET has left these values as they were.
pub fn note_change(node: &Node, before: &[(&'static str, Vec<u8>)]) {
    if node.config.changed(Directive::is_spread) != before {
        node.agreement.note_spread();
    }
}

/// Answers [`SET`].
pub(crate) async fn accept(node: &Node, args: &[Vec<u8>]) -> CommandResult {
    if !args.iter().step_by(2).all(|name| directive(name).is_some_and(Directive::is_spread)) {
        return Err(CommandError::known("ERR members do not pass this directive on"));
    }
    let limit = MemoryLimit::of(&node.settings);
    let before = node.config.changed(Directive::is_spread);
    commands::set(&node.config, &Vec::from_iter(args.iter().map(Vec::as_slice)), Origin::Local)?;
    note_change(node, &before);
    if MemoryLimit::of(&node.settings) != limit {
        agreement::announce(node).await;
    }
    Ok(Reply::Ok)
}

/// Answers [`REWRITE`]. All other lines of the file stay as they are, because its operator may have edited them.
pub(crate) fn rewrite(node: &Node) -> Reply {
    if !node.agreement.has_unsaved_spread() || node.config.path().is_none() {
        return Reply::Ok;
    }
    run_long(|| rewrite_spread(&node.config))
        .inspect(|_| node.agreement.note_saved())
        .unwrap_or_else(|error| Reply::bulk(error.text().as_bytes()))
}

/// Has the other members save the values that were spread. This node has saved them.
///
/// # Errors
/// Names a member that could not, or those that are silent although there is something to save.
pub async fn rewrite_others(node: &Node, raft: &LocalGroup) -> CommandResult {
    let others = Other::all(raft);
    let calls = others.iter().map(|other| other.ask(raft, vec![REWRITE.to_vec()]));
    let mut silent = Vec::new();
    for (other, reply) in others.iter().zip(join_all(calls).await) {
        match reply {
            Some(Reply::Bulk(reason)) => {
                let reason = String::from_utf8_lossy(&reason);
                return Err(CommandError::new(format!("{reason} ({other})")));
            }
            Some(_) => {}
            None => silent.push(other.to_string()),
        }
    }
    if !silent.is_empty() && node.agreement.has_unsaved_spread() {
        return Err(CommandError::new(format!(
            "ERR Rewriting config file: no answer from {}. A member starts with the values of its own file, and the \
             lowest maxmemory holds for all. Edit that file before it starts. The other members have saved theirs",
            silent.join(" and ")
        )));
    }
    node.agreement.note_saved();
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Blocks, Keeps, Takes};
    use super::*;

    #[test]
    fn a_member_follows_unless_that_would_overload_its_machine() {
        let own = Capacity { limit: 4, room: 12, refuses_writes: false };
        for (limit, refuses_writes, verdict) in [
            (2, false, Takes),
            (6, true, Takes),
            (7, false, Keeps),
            (7, true, Blocks),
            (13, true, Takes),
            (u64::MAX, true, Takes),
        ] {
            let other = Capacity { limit: 4, room: 6, refuses_writes };
            assert_eq!(judge(limit, own, other), verdict, "{limit}");
        }
    }

    #[test]
    fn a_capacity_is_frozen_and_may_grow() {
        let reply =
            |numbers: &[i64]| Reply::Array(numbers.iter().copied().map(Reply::Integer).collect());
        let capacity = Capacity::decode(&reply(&[-1, 6, 1, 99])).expect("a capacity");
        assert_eq!((capacity.limit, capacity.room), (u64::MAX, 6));
        assert_eq!(capacity.encode(), reply(&[-1, 6, 1]));
    }
}
