//! `--list-changes`: replays a backup, and prints each change of the matching keys as it happens, so it keeps none.
//!
//! Invariant: a restore of the moment before the time of a change leaves that change out.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_backup::{Archive, Range, Time};
use holdfast_cluster::Applied;
use holdfast_config::ChangeListing;
use holdfast_engine::effects::{EventClass, KeyEvent, Notice};
use holdfast_engine::engine::Engine;
use holdfast_engine::keyspace::View;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::value::glob::Glob;
use holdfast_engine::witness::{Cause, Witness};
use holdfast_raft::types::GroupId;
use parking_lot::Mutex;

use super::loader::{Done, Loader, quoted};

/// Lists the changes. Returns a summary, which says what the list cannot have.
pub(super) fn list(
    archive: &Archive,
    listing: &ChangeListing,
    until: Option<Time>,
) -> Done<String> {
    let since = listing.since.as_deref().map(str::parse::<Time>).transpose()?;
    let (since, until) = (since.unwrap_or(Time(i64::MIN)), until.unwrap_or(Time(i64::MAX)));
    if since > until {
        return Err("--since is later than --until".into());
    }
    let ranges = archive.ranges()?;
    let spans = spans(&ranges, since, until);
    let (Some(&(first, _)), Some(&(_, last))) = (spans.first(), spans.last()) else {
        // The error names the times that the backup covers, or says why there are none.
        archive.restore(Some(if until.0 == i64::MAX { since } else { until }))?;
        return Err("the backup has nothing of that time: see --list-backups".into());
    };
    let mut count = 0;
    let mut reached = first;
    for (from, until) in spans {
        if from > reached {
            print(&format!("the backup lacks any change between {reached} and {from}"));
        }
        count += list_span(archive, &listing.pattern, from, until)?;
        reached = until;
    }
    Ok(format!(
        "{count} {} from {first} to {last}. The backup does not know who sent a command",
        if count == 1 { "change" } else { "changes" }
    ))
}

/// The first and last moment of each range within these limits. After a clock was set back, a time that two ranges have
/// means the later one, as for a restore.
fn spans(ranges: &[Range], since: Time, until: Time) -> Vec<(Time, Time)> {
    let spans = ranges.iter().enumerate().map(|(nth, range)| {
        let later = ranges[nth + 1..].iter().map(|later| Time(later.from.0 - 1));
        (range.from.max(since), later.fold(range.until.min(until), Time::min))
    });
    spans.filter(|(from, until)| from <= until).collect()
}

/// Returns the number of lines.
fn list_span(archive: &Archive, pattern: &[u8], from: Time, until: Time) -> Done<u64> {
    let list = Arc::new(List { glob: Glob::new(pattern), from, printed: Mutex::default() });
    let prepare = |engine: &Engine, log: Option<(GroupId, Arc<Applied>)>| {
        let (group, log) = log.unzip();
        let (list, group) = (Arc::clone(&list), group.unwrap_or(0));
        engine.set_witness(Box::new(Pass { list, group, log, found: AtomicU64::new(0) }));
    };
    // The snapshot of the first moment, and all records from there on, also past later snapshots.
    let mut loader = Loader::new(archive, Some(from))?;
    loader.until = until;
    loader.prepare = Some(&prepare);
    loader.load(&mut |_, _| Ok(()))?;
    let count = list.printed.lock().values().sum();
    Ok(count)
}

/// Ends the process if nobody reads any more, as after `| head`. The rest of the replay could take hours.
fn print(line: &str) {
    if let Err(error) = writeln!(io::stdout(), "{line}") {
        let _ = writeln!(io::stderr(), "the list is incomplete: {error}");
        std::process::exit(1);
    }
}

/// What all passes over one range share.
#[derive(Debug)]
struct List {
    glob: Glob,
    from: Time,
    /// The number of lines of each group. Its records are replayed again for each group that was split from it.
    printed: Mutex<BTreeMap<GroupId, u64>>,
}

/// One replay of the records of a group.
#[derive(Debug)]
struct Pass {
    list: Arc<List>,
    group: GroupId,
    /// `None` for a journal.
    log: Option<Arc<Applied>>,
    /// The number of its lines so far.
    found: AtomicU64,
}

impl Pass {
    /// A restore of a cluster ends at an entry. But it completes a change across groups that was decided in an earlier
    /// entry, and such a change runs at the time of its first one.
    fn time(&self, view: &View<'_>) -> Time {
        let log = self.log.as_ref().filter(|_| view.keyspace().slots() == SlotRange::ALL);
        Time(view.date_of(log.map_or(view.now(), |log| log.entry_time())).0)
    }

    fn add(&self, time: Time, command: &str, state: &str, keys: &str) {
        let number = self.found.fetch_add(1, Relaxed) + 1;
        let mut printed = self.list.printed.lock();
        let count = printed.entry(self.group).or_default();
        if number > *count {
            *count = number;
            print(&format!("{time}  {command:<12}  {keys}  {state}"));
        }
    }

    /// Adds a command that changes whole databases, and has no event for each key.
    fn add_whole(&self, time: Time, cause: Cause<'_>, view: &View<'_>, notices: &[Notice]) {
        // Every group runs it.
        let Cause::Command(row, args) = cause else { return };
        if self.group != 0 {
            return;
        }
        let has_flushed = notices.iter().any(|notice| matches!(notice, Notice::Flushed(_)));
        match (row.name, args) {
            ("flushall", _) if has_flushed => self.add(time, "FLUSHALL", "gone", "all keys"),
            ("flushdb", _) if has_flushed => {
                self.add(time, "FLUSHDB", "gone", &format!("db {}  all keys", view.db().0));
            }
            ("swapdb", [_, one, other]) if view.wrote() => {
                let keys =
                    format!("db {} and {}  all keys", one.escape_ascii(), other.escape_ascii());
                self.add(time, "SWAPDB", "swapped", &keys);
            }
            _ => {}
        }
    }
}

impl Witness for Pass {
    fn called(&self, cause: Cause<'_>, view: &View<'_>, notices: &[Notice]) {
        let time = self.time(view);
        if time < self.list.from {
            return;
        }
        self.add_whole(time, cause, view, notices);
        let mut listed = HashSet::new();
        for notice in notices {
            let Notice::Event(KeyEvent { class, name, db, key, .. }) = notice else { continue };
            let command = match cause {
                // A command has only found the key expired. It is not known since when.
                Cause::Command(..) if *class == EventClass::EXPIRED => continue,
                _ if !self.list.glob.matches(key) || !listed.insert((db.0, &key[..])) => continue,
                Cause::Command(row, _) => row.full_name().replace('|', " ").to_ascii_uppercase(),
                Cause::Server => format!("({name})"),
            };
            let state = match view.stored(*db, key).map(|record| record.expires_at()) {
                None => "gone".to_owned(),
                Some(None) => "exists".to_owned(),
                Some(Some(end)) => format!("exists until {}", Time(view.date_of(end).0)),
            };
            self.add(time, &command, &state, &format!("db {}  {}", db.0, quoted(key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_moment_is_listed_once() {
        let range = |(from, until)| Range { from: Time(from), until: Time(until), snapshots: 1 };
        let ranges = [(10, 20), (30, 50), (40, 60)].map(range);
        for (since, until, expected) in [
            (0, 99, &[(10, 20), (30, 39), (40, 60)][..]),
            (15, 35, &[(15, 20), (30, 35)]),
            (21, 29, &[]),
        ] {
            let found = spans(&ranges, Time(since), Time(until));
            assert_eq!(
                Vec::from_iter(found.iter().map(|(from, until)| (from.0, until.0))),
                expected
            );
        }
    }
}
