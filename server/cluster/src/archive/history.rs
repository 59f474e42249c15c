//! Tells whether a backup ends in this cluster's own history.
//!
//! A copy of the cluster has the same id, and may elect the same node in the same term. So only the bytes of entries
//! tell the two apart.

use std::io;

use futures_util::future::BoxFuture;

use super::collect::{Collector, Halt};
use super::format::{Anchor, Fingerprint, Indexes, Progress};
use crate::entry::codec::Wire;

/// Whether the logs have what a backup has at this position; `None` if they are compacted beyond it.
///
/// # Errors
/// If a group does not serve.
pub fn is_own<'a>(
    collector: &'a Collector,
    position: &'a [u8],
    fingerprint: &'a [u8],
) -> BoxFuture<'a, io::Result<Option<bool>>> {
    Box::pin(async move {
        let (theirs, fingerprint) = (Progress::decoded(position)?, Fingerprint::of(fingerprint)?);
        let map = collector.groups().look();
        let ended = map
            .all()
            .filter(|route| route.view.slots.is_empty())
            .map(|route| route.view.id)
            .collect();
        let mut is_known = true;
        // A group that only one side has needs no look: the entry of its split is in another one.
        for (group, head) in collector.heads(&Progress { ended, ..Progress::default() }).await? {
            let Some(&next) = theirs.fetched.get(&group) else { continue };
            if next > head.next || theirs.eras.get(&group) > Some(&head.era) {
                return Ok(Some(false));
            }
            for anchor in fingerprint.groups.get(&group).into_iter().flatten() {
                match collector.entries(group, anchor.index..anchor.index + 1).await {
                    Ok(entries) if Anchor::of(&entries[0]) != *anchor => return Ok(Some(false)),
                    Ok(_) => {}
                    // The log of a copy would hardly be compacted at the very same entry.
                    Err(Halt::Gap(_)) => {
                        is_known &= next == head.next
                            || collector.entries(group, next..next + 1).await.is_ok()
                    }
                    Err(Halt::Unavailable(error)) => return Err(error),
                }
            }
        }
        Ok(is_known.then_some(true))
    })
}

/// The fingerprint of snapshots. The entries that have frozen their groups are recent and unique.
pub(super) async fn fingerprint_at(collector: &Collector, nexts: &Indexes) -> io::Result<Vec<u8>> {
    let mut fingerprint = Fingerprint::default();
    for (&group, &next) in nexts {
        match collector.entries(group, next - 1..next).await {
            Ok(entries) => fingerprint.extend(group, &entries),
            Err(Halt::Gap(_)) => {}
            Err(Halt::Unavailable(error)) => return Err(error),
        }
    }
    Ok(fingerprint.encoded().into())
}
