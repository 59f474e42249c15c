//! Fetches the committed entries of all groups, in rounds.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use holdfast_engine::slots::{SLOTS, SlotRange};
use holdfast_engine::time::Date;
use holdfast_raft::log::READ_LEN_MAX;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{Entry, GroupId};
use tokio::time::timeout;

use super::captures::STEP_MAX;
use super::format::{EntriesEncoder, Fingerprint, Progress, Round};
use crate::entry::codec::{Wire, wire_struct};
use crate::error::{OperationError, refused};
use crate::groups::table::Groups;
use crate::machine::held::applying::{find_proposal, skips};
use crate::peers::links::Target;
use crate::protocol::rpc::{EncodedReply, numbered_requests};
use crate::state::applied::ERA_TERMS;
use crate::state::multi::directory::FIRST_ENTRY;

/// A segment takes no further entries once it has this many bytes.
const SEGMENT_LEN_AIM: usize = 8 << 20;
/// About the most bytes of entries in an answer to another member. Its copies count as data on both.
const ANSWER_LEN_MAX: usize = 256 << 10;
/// How many groups are asked for entries at a time.
const ASKED_MAX: usize = 8;
/// An entry may be very large.
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(30);

/// The next entries of all groups.
#[derive(Debug)]
pub struct Collected {
    /// For [`Replay::take`](super::Replay::take).
    pub records: Bytes,
    /// For the next call, on any node.
    pub position: Vec<u8>,
    /// Also for that call, and for [`is_own`](super::is_own).
    pub fingerprint: Vec<u8>,
    /// They include each write that was acknowledged before this time. `None` if more must follow.
    pub time: Option<Date>,
    /// The greatest fencing token so far.
    pub token: u64,
}

/// Why there are none.
#[derive(Debug)]
pub enum Halt {
    /// A group does not serve now.
    Unavailable(io::Error),
    /// The logs do not continue the position, for this reason.
    Gap(String),
}

impl From<io::Error> for Halt {
    fn from(error: io::Error) -> Self {
        Self::Unavailable(error)
    }
}

/// How far a group is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    pub(super) next: u64,
    slots: SlotRange,
    pub(super) era: u64,
    token: u64,
}

wire_struct!(Head: next, slots, era, token);

numbered_requests! {
    /// For the node that leads a group: an index above all its committed entries.
    23 => GetHead { group: GroupId } -> Head;
    /// For a member: the first of these committed entries. None if they are gone.
    24 => GetEntries { group: GroupId, from: u64, to: u64 } -> Vec<Entry>;
}

impl EncodedReply for Head {}
impl EncodedReply for Vec<Entry> {}

fn sets_dates(entry: &Entry) -> bool {
    find_proposal(entry, |proposal| proposal.sets_dates().then_some(())).is_some()
}

/// Reads the committed entries of all groups for a backup.
pub struct Collector {
    groups: Arc<Groups>,
}

impl Collector {
    pub(crate) fn new(groups: &Arc<Groups>) -> Self {
        Self { groups: Arc::clone(groups) }
    }

    /// The entries that follow a position.
    ///
    /// # Errors
    /// See [`Halt`].
    pub fn collect<'a>(
        &'a self,
        position: &'a [u8],
        fingerprint: &'a [u8],
    ) -> BoxFuture<'a, Result<Collected, Halt>> {
        Box::pin(async move {
            let mut progress =
                Progress::decoded(position).map_err(|error| Halt::Gap(error.to_string()))?;
            let mut fingerprint =
                Fingerprint::of(fingerprint).map_err(|error| Halt::Gap(error.to_string()))?;
            // Also in the middle of a round, because it finds the gaps.
            let new = self.begin_round(&mut progress).await?;
            let round = progress.round.take().unwrap_or(new);
            let mut entries = EntriesEncoder::default();
            let mut settled = None;
            while settled.is_none() && entries.len() < SEGMENT_LEN_AIM {
                let missing = round.until.iter().map(|(group, to)| {
                    (
                        *group,
                        progress.fetched.get(group).map_or(FIRST_ENTRY.index + 1, |of| *of)..*to,
                    )
                });
                let missing: Vec<_> =
                    missing.filter(|(_, range)| !range.is_empty()).take(ASKED_MAX).collect();
                settled = missing.is_empty().then(|| round.settled.clone());
                let fetched = try_join_all(
                    missing.iter().map(|(group, range)| self.entries(*group, range.clone())),
                )
                .await?;
                for ((group, range), more) in missing.into_iter().zip(fetched) {
                    if more.iter().any(|entry| skips(entry).is_some()) {
                        return Err(Halt::Gap(format!("group {group} has skipped an entry")));
                    }
                    // Invariant: a chain has one offset of dates, so its times ascend.
                    if more.iter().any(sets_dates) {
                        return Err(Halt::Gap("the cluster's dates were corrected".to_owned()));
                    }
                    progress.fetched.insert(group, range.start + more.len() as u64);
                    fingerprint.extend(group, &more);
                    entries.extend(group, &more);
                }
            }
            let (time, token) = (settled.is_some().then_some(round.time), round.token);
            if time.is_some() {
                progress.ended.extend(round.emptied);
                progress.settled = round.settled;
            } else {
                progress.round = Some(round);
            }
            Ok(Collected {
                records: entries.finish(settled),
                position: progress.encoded().into(),
                fingerprint: fingerprint.encoded().into(),
                time,
                token,
            })
        })
    }

    async fn begin_round(&self, progress: &mut Progress) -> Result<Round, Halt> {
        let time = self.groups.home().date();
        let (first, second) = (self.heads(progress).await?, self.heads(progress).await?);
        if let Some(group) =
            self.groups.home().applied().ledger().layout.retired.difference(&progress.ended).next()
        {
            return Err(Halt::Gap(format!("the log of the merged group {group} is gone")));
        }
        if let Some((group, _)) = second
            .iter()
            .find(|(group, head)| *progress.eras.entry(**group).or_default() != head.era)
        {
            return Err(Halt::Gap(format!("group {group} was recovered")));
        }
        // All directories were replaced by older copies.
        if let Some((group, _)) =
            second.iter().find(|(group, head)| progress.fetched.get(group) > Some(&head.next))
        {
            return Err(Halt::Gap(format!("the log of group {group} is shorter than it was")));
        }
        let indexes = |heads: &BTreeMap<GroupId, Head>| {
            heads.iter().map(|(group, head)| (*group, head.next)).collect()
        };
        let emptied = first
            .iter()
            .filter(|(_, head)| head.slots.is_empty())
            .map(|(group, _)| *group)
            .collect();
        Ok(Round {
            time,
            settled: indexes(&first),
            until: indexes(&second),
            emptied,
            token: second.values().map(|head| head.token).max().unwrap_or(0),
        })
    }

    pub(super) async fn heads(&self, progress: &Progress) -> io::Result<BTreeMap<GroupId, Head>> {
        let map = self.groups.look();
        let views: Vec<_> = map
            .all()
            .map(|route| &route.view)
            .filter(|view| !progress.ended.contains(&view.id))
            .collect();
        let asked = views.iter().map(|view| async {
            self.groups
                .peers()
                .call_or(view.leader, GetHead { group: view.id }, self.serve_head(view.id))
                .await
                .map(|head| (view.id, head))
        });
        let mut heads = try_join_all(asked).await?;
        heads.sort_by_key(|(_, head)| head.slots.first);
        let end = heads.iter().try_fold(0, |end, (_, head)| {
            (head.slots.first <= end).then_some(head.slots.end.max(end))
        });
        let is_known = |group: &GroupId| {
            progress.ended.contains(group)
                || map.group(*group).is_some()
                || self.groups.is_retired(*group)
        };
        match end == Some(SLOTS) && progress.fetched.keys().all(is_known) {
            true => Ok(heads.into_iter().collect()),
            false => Err(io::Error::other("the groups are changing")),
        }
    }

    /// At least the first of these entries, from any member that has it.
    pub(super) async fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
    ) -> Result<Vec<Entry>, Halt> {
        let route = self
            .groups
            .map()
            .group(group)
            .cloned()
            .ok_or_else(|| io::Error::other("the groups are changing"))?;
        let mut halt = Halt::Gap(format!("group {group} no longer has entry {}", range.start));
        for node in [route.nearest()].into_iter().chain(
            route.view.voters.iter().copied().filter(|id| self.groups.peers().answers_probes(*id)),
        ) {
            let request = GetEntries { group, from: range.start, to: range.end };
            let found = if node == self.groups.id() {
                self.own_entries(group, range.clone(), READ_LEN_MAX).await
            } else {
                self.groups
                    .peers()
                    .call_within(Target::Node(node), &request, ENTRIES_TIMEOUT)
                    .await
                    .map_err(|error| error.at(node).into())
            };
            match found {
                Ok(entries) if entries.is_empty() => {}
                Ok(entries) => return Ok(entries),
                Err(error) => halt = error.into(),
            }
        }
        Err(halt)
    }

    /// Answers [`GetEntries`].
    pub(crate) async fn serve_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
    ) -> io::Result<Vec<Entry>> {
        // With several groups, most entries come this way, and short answers could not keep up.
        let len_max = if self.groups.are_several() { READ_LEN_MAX } else { ANSWER_LEN_MAX };
        self.own_entries(group, range, len_max).await
    }

    async fn own_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        len_max: usize,
    ) -> io::Result<Vec<Entry>> {
        let behind =
            || io::Error::other(format!("node {} is behind in group {group}", self.groups.id()));
        let raft = self.groups.replica(group).ok_or_else(behind)?;
        timeout(STEP_MAX, raft.applied().reaches(range.start + 1)).await.map_err(|_| behind())?;
        // Later ones may not be the committed ones.
        let (log, end) = (
            raft.running().ok_or_else(behind)?.log.clone(),
            range.end.min(raft.applied().next_index()),
        );
        tasks::blocking(move || log.read_recent(range.start..end, len_max)).await
    }

    /// Answers [`GetHead`].
    pub(crate) async fn serve_head(&self, group: GroupId) -> Result<Head, OperationError> {
        let failed = || refused(format!("group {group} has no leader with a majority"));
        let raft = self.groups.replica(group).ok_or_else(failed)?;
        loop {
            let slots = raft.slots();
            raft.confirm_leadership().await.map_err(|_| failed())?;
            let (next, token) =
                (raft.applied().next_index(), raft.engine().keyspace().locks().token());
            if slots == raft.slots() {
                return Ok(Head { next, slots, era: raft.term() / ERA_TERMS, token });
            }
        }
    }

    pub(crate) fn groups(&self) -> &Groups {
        &self.groups
    }
}
