//! Branches: the histories of copies of one source that have written to the same URL.
//!
//! Each is a whole backup. Branch 1 is at the URL itself, and the others are in `branches/NUMBER`. Nothing in the
//! store tells which is the real one, so the operator decides.

use object_store::PutMode;

use crate::archive::{Archive, FIRST, encode};
use crate::error::{Error, if_readable};
use crate::format::{BRANCHES, RECORDS, RETIRED, Segment, SegmentId};

/// A branch that has at least one segment.
pub struct Branch {
    /// Its objects.
    pub archive: Archive,
    /// The last segment of its newest chain.
    pub(crate) end: SegmentId,
    /// `None` if that is damaged.
    pub(crate) last: Option<Segment>,
    /// The operator has said that it is not the one to restore, and it has not grown since.
    pub(crate) is_retired: bool,
}

impl std::fmt::Display for Branch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "branch {}{}",
            self.archive.branch,
            if self.is_retired { " (retired)" } else { "" }
        )?;
        let Some(last) = &self.last else { return Ok(()) };
        write!(f, ", last written at {}", last.time)?;
        last.lineage
            .iter()
            .try_for_each(|lineage| write!(f, " by {}", lineage.writer.escape_debug()))
    }
}

pub(crate) fn names<'a>(branches: impl IntoIterator<Item = &'a Branch>) -> String {
    branches.into_iter().map(Branch::to_string).collect::<Vec<_>>().join("; ")
}

impl Archive {
    /// The numbers of all branches but the first.
    pub(crate) fn later_branches(&self) -> Result<Vec<u32>, Error> {
        let mut numbers = self.at_branch(FIRST).store.numbered_folders(BRANCHES)?;
        numbers.retain(|number| *number > FIRST);
        Ok(numbers)
    }

    /// All branches, in order.
    pub(crate) fn branches(&self) -> Result<Vec<Branch>, Error> {
        let numbers = std::iter::once(FIRST).chain(self.later_branches()?);
        numbers.filter_map(|number| self.at_branch(number).into_branch().transpose()).collect()
    }

    /// All branches if the backup has ever forked, or else none.
    ///
    /// # Errors
    /// If the store fails.
    pub fn forks(&self) -> Result<Vec<Branch>, Error> {
        if self.later_branches()?.is_empty() { Ok(Vec::new()) } else { self.branches() }
    }

    fn into_branch(self) -> Result<Option<Branch>, Error> {
        let Some(end) = self.end()? else { return Ok(None) };
        let (last, retired) =
            (if_readable(self.segment(end))?, if_readable(self.read::<SegmentId>(RETIRED))?);
        Ok(Some(Branch {
            archive: self,
            end,
            last,
            is_retired: retired.is_some_and(|(_, at)| end <= at),
        }))
    }

    fn end(&self) -> Result<Option<SegmentId>, Error> {
        let latest = if_readable(self.latest())?.unwrap_or_default().1;
        for chain in self.store.numbered_folders(RECORDS)?.into_iter().rev() {
            // `latest` spares a list of the whole chain.
            let near = (latest.chain == chain).then_some(latest);
            for from in near.into_iter().chain([SegmentId { chain, number: 0 }]) {
                if let Some(&(end, _)) = self.segments_from(from)?.last() {
                    return Ok(Some(end));
                }
            }
        }
        Ok(None)
    }

    /// The branch with this number or, without one, the only branch that is not retired.
    ///
    /// # Errors
    /// If there is no such branch, or the operator must choose.
    pub fn choose(&self, number: Option<u32>) -> Result<Self, Error> {
        let all = self.forks()?;
        let is_meant = |branch: &&Branch| {
            number.map_or(!branch.is_retired, |number| number == branch.archive.branch)
        };
        match (&all.iter().filter(is_meant).collect::<Vec<_>>()[..], number) {
            ([only], _) => Ok(only.archive.clone()),
            (_, None | Some(FIRST)) if all.is_empty() => Ok(self.at_branch(FIRST)),
            (_, Some(number)) => {
                Err(Error::Refused(format!("it has no branch {number}: see --list-backups")))
            }
            (_, None) => Err(Error::Refused(format!(
                "it has forked, because copies of one cluster or server have written to it. Choose with --branch \
                 NUMBER: {}",
                names(&all)
            ))),
        }
    }

    /// Notes that a branch is not the one to restore. That holds until it grows.
    ///
    /// # Errors
    /// If there is no such branch, or no other one.
    pub fn retire(&self, number: u32) -> Result<(), Error> {
        let archive = self.choose(Some(number))?;
        let (named, others): (Vec<_>, Vec<_>) =
            self.forks()?.into_iter().partition(|branch| branch.archive.branch == number);
        match named.first() {
            Some(Branch { end, .. }) if others.iter().any(|other| !other.is_retired) => {
                archive.write(RETIRED, archive.latest()?.0, &[&encode(end)], PutMode::Overwrite)
            }
            _ => Err(Error::Refused("no other branch would be left".into())),
        }
    }
}
