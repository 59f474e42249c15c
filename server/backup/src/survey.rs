//! Finds where a source may write.
//!
//! Invariant: a source never adds to a branch that is known to end with a write which it lacks.

use object_store::PutMode;

use crate::archive::{Archive, FIRST, encode};
use crate::branch::{Branch, names};
use crate::error::{Error, if_readable};
use crate::format::{LATEST, Manifest, PROBE, Segment, SegmentId};
use crate::source::{Relation, Source};

/// What a writer knows before it looks.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Before {
    Nothing,
    /// This process has written that branch.
    Wrote(u32),
    /// Another process has written to its branch during its turn.
    Overtaken,
}

/// The branch to write.
pub(crate) struct Place {
    pub(crate) archive: Archive,
    /// The content of `latest`.
    pub(crate) latest: SegmentId,
    /// Its last segment, if it has one that can be read.
    pub(crate) last: Option<(SegmentId, Segment)>,
    /// Whether that is proven to be of the source's history.
    pub(crate) is_own: bool,
    pub(crate) next_chain: u32,
}

pub(crate) fn find(
    root: &Archive,
    source: &dyn Source,
    owner: u64,
    before: Before,
) -> Result<Place, Error> {
    claim(root, owner)?;
    let all = root.branches()?;
    let live = all.iter().filter(|branch| !branch.is_retired).count();
    let is_likely = |branch: &Branch| match before {
        Before::Overtaken => false,
        Before::Wrote(number) if number == branch.archive.branch => true,
        _ => live == 1 && !branch.is_retired,
    };
    let (mut chosen, mut is_own) = (None, false);
    for branch in all.iter().rev() {
        match branch.last.as_ref().map_or(Ok(Relation::Unknown), |last| source.relation(last))? {
            Relation::Own => {
                (chosen, is_own) = (Some(branch), true);
                break;
            }
            Relation::Unknown if is_likely(branch) => chosen = chosen.or(Some(branch)),
            Relation::Unknown | Relation::Foreign => {}
        }
    }
    let new =
        || root.at_branch(all.last().map_or(FIRST, |last| last.archive.branch.saturating_add(1)));
    let archive = chosen.map_or_else(new, |branch| branch.archive.clone());
    let latest = claim(&archive, owner)?;
    let ends = archive
        .snapshots()?
        .pop()
        .map(|id| id.after)
        .into_iter()
        .chain(chosen.map(|branch| branch.end));
    Ok(Place {
        archive,
        latest,
        last: chosen.and_then(|branch| Some((branch.end, branch.last.clone()?))),
        is_own,
        next_chain: ends.fold(latest, SegmentId::max).chain.saturating_add(1),
    })
}

/// Makes sure that the backup is this owner's. Returns the content of `latest`.
fn claim(archive: &Archive, own: u64) -> Result<SegmentId, Error> {
    let none = SegmentId::default();
    let (owner, latest) = match archive.latest() {
        Err(error @ (Error::Missing(_) | Error::Damaged(_))) => {
            let mut manifests = archive.snapshots()?.into_iter().rev();
            let manifest = manifests
                .find_map(|id| if_readable(archive.read::<Manifest>(&id.name())).transpose());
            match (manifest.transpose()?, &error) {
                (Some((owner, _)), _) => (owner, none),
                (None, Error::Missing(_)) => {
                    archive.write(LATEST, own, &[&encode(&none)], PutMode::Create)?;
                    (own, none)
                }
                (None, _) => {
                    return Err(Error::Refused(format!("{error}: give backup-url an empty place")));
                }
            }
        }
        found => found?,
    };
    if owner != own {
        return Err(Error::Refused(format!(
            "backup-url has the backup of another cluster or server ({owner:016x}; this is {own:016x}): give each \
             its own URL, also after a restore"
        )));
    }
    Ok(latest)
}

/// Fails if the store lets an object be created twice.
pub(crate) fn probe(archive: &Archive) -> Result<(), Error> {
    let create = || archive.store.put(PROBE, "If-None-Match\n".into(), PutMode::Create);
    match create().and_then(|()| create()) {
        Err(Error::Exists(_)) => Ok(()),
        Err(error) => Err(error),
        Ok(()) => Err(Error::Refused(
            "the store ignores If-None-Match, so two writers could overwrite each other's records: use one with \
             conditional writes"
                .into(),
        )),
    }
}

/// The alarm, while there is a branch besides this one that is not retired.
pub(crate) fn fork_alarm(archive: &Archive) -> Result<Option<Error>, Error> {
    let mut others = archive.forks()?;
    others.retain(|other| !other.is_retired && other.archive.branch != archive.branch);
    Ok((!others.is_empty()).then(|| {
        Error::Refused(format!(
            "the backup has forked: another copy of this data has written {}. This one writes branch {}. Stop the \
             copy that is not in production, and give its branch to holdfast-server --retire-branch URL --branch NUMBER",
            names(&others),
            archive.branch
        ))
    }))
}
