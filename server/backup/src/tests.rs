//! Writes backups of a counter, and reads them back.

use std::io::Read;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use super::*;

/// Counts to `end`, one number in each segment. Its time is its count, in seconds.
struct Counter {
    owner: u64,
    count: AtomicI64,
    backed_up: AtomicI64,
    end: i64,
    retention_s: u64,
    status: Status,
}

fn number(bytes: &[u8]) -> i64 {
    i64::from_le_bytes(bytes.try_into().unwrap())
}

impl Source for Counter {
    fn turn(&self) -> Option<Turn> {
        let is_refused = self.status.error().is_some_and(|text| text.contains("another cluster"));
        (self.backed_up.load(SeqCst) < self.end && !is_refused)
            .then_some(Turn { owner: self.owner, number: 0 })
    }

    fn name(&self) -> String {
        "a counter".into()
    }

    fn flushes(&self) -> Vec<Flush> {
        Vec::new()
    }

    fn relation(&self, segment: &Segment) -> Result<Relation, Error> {
        let is_own = number(&segment.position) <= self.count.load(SeqCst);
        Ok(if is_own { Relation::Own } else { Relation::Foreign })
    }

    fn schedule(&self) -> Schedule {
        Schedule {
            lag: Duration::ZERO,
            interval: Duration::from_secs(8),
            retention: Duration::from_secs(self.retention_s),
        }
    }

    fn now(&self) -> Time {
        Time(self.count.load(SeqCst) * 1000)
    }

    fn profile(&self) -> Vec<u8> {
        b"a secret".to_vec()
    }

    fn is_pressing(&self) -> bool {
        false
    }

    fn snapshot(&self) -> Result<Snapshot, Error> {
        let count = self.count.load(SeqCst);
        let files: Vec<Box<dyn Read + Send>> =
            vec![Box::new(std::io::Cursor::new(count.to_le_bytes()))];
        Ok(Snapshot {
            time: Time(count * 1000),
            position: count.to_le_bytes().into(),
            fingerprint: Vec::new(),
            about: Vec::new(),
            files,
        })
    }

    fn changes(&self, Segment { position, .. }: &Segment) -> Result<Changes, Error> {
        let next = self.end.min(number(position) + 1);
        self.count
            .compare_exchange(number(position), next, SeqCst, SeqCst)
            .map_err(|_| Error::Gap("it has jumped".into()))?;
        Ok(Changes {
            records: next.to_le_bytes().to_vec().into(),
            position: next.to_le_bytes().into(),
            fingerprint: Vec::new(),
            time: Some(self.now()),
            token: next as u64,
        })
    }

    fn note_backed_up(&self, time: Option<Time>) {
        self.backed_up.store(time.unwrap_or_default().0 / 1000, SeqCst);
    }
}

struct Place(tempfile::TempDir);

impl Place {
    /// Its name has spaces, which the URL must keep.
    fn new() -> Self {
        Self(tempfile::TempDir::with_prefix("holdfast backup ").unwrap())
    }

    fn archive(&self, key: Option<&str>) -> Archive {
        let key = key.map(|text| {
            std::fs::write(self.0.path().join("key"), text)
                .map(|()| Key::read(&self.0.path().join("key")).unwrap())
                .unwrap()
        });
        Archive::new(
            Store::at(&Location {
                url: format!("file://{}/b", self.0.path().display()),
                ..Location::default()
            })
            .unwrap(),
            key,
        )
    }
}

fn count(archive: &Archive, owner: u64, counts: std::ops::Range<i64>, retention_s: u64) {
    let counter = Counter {
        owner,
        count: counts.start.into(),
        backed_up: 0.into(),
        end: counts.end,
        retention_s,
        status: Status::default(),
    };
    back_up(archive, &counter, &counter.status);
}

fn restored(archive: &Archive, until: Option<i64>) -> Result<i64, Error> {
    let (restore, mut bytes) = (archive.restore(until.map(|s| Time(s * 1000)))?, Vec::new());
    restore.files(&|| {}).next().unwrap().read_to_end(&mut bytes)?;
    let (mut count, mut segments) = (number(&bytes), restore.segments());
    while Some(count) != until
        && let Some(segment) = segments.next()
    {
        let next = number(&segment?.records);
        assert!(next <= count + 1, "{next} follows {count}");
        count = count.max(next);
    }
    Ok(count)
}

fn ranges(archive: &Archive) -> Vec<(i64, i64)> {
    archive.ranges().unwrap().iter().map(|of| (of.from.0 / 1000, of.until.0 / 1000)).collect()
}

#[test]
fn a_successor_continues_the_chain_and_a_gap_begins_another() {
    let place = Place::new();
    let archive = place.archive(None);
    [1..3, 3..5, 8..10].into_iter().for_each(|counts| count(&archive, 1, counts, 0));
    count(&archive, 2, 10..20, 1);
    assert_eq!(ranges(&archive), [(1, 5), (8, 10)]);
    for time in 0..12 {
        match restored(&archive, Some(time)) {
            Ok(count) => assert_eq!(count, time),
            Err(error) => assert!(
                [0, 6, 7, 11].contains(&time) && error.to_string().contains("which covers 1970"),
                "{time}: {error}"
            ),
        }
    }
    for time in [2000, 9000] {
        let restore = archive.restore(Some(Time(time))).unwrap();
        assert_eq!((restore.last_token, restore.begins), (10, Time(1000)));
    }
}

#[test]
fn pruning_keeps_every_moment_of_the_retention() {
    let place = Place::new();
    let archive = place.archive(None);
    [1..2, 5..7, 20..40].into_iter().for_each(|counts| count(&archive, 1, counts, 5));
    let [(from @ 21..=35, 40)] = ranges(&archive)[..] else { panic!("{:?}", ranges(&archive)) };
    (from..=40).for_each(|time| assert_eq!(restored(&archive, Some(time)), Ok(time)));
    assert!(archive.store.names("records").unwrap().len() < 20);
    assert_eq!(archive.store.names("parts").unwrap().len(), archive.snapshots().unwrap().len());
}

#[test]
fn each_object_that_is_missing_cut_or_altered_is_named() {
    for key in [None, Some("0123456789abcdef0123456789abcdef")] {
        let place = Place::new();
        let archive = place.archive(key);
        count(&archive, 1, 1..4, 0);
        // The first segment only claims the chain's number.
        for name in archive
            .store
            .names("")
            .unwrap()
            .into_iter()
            .filter(|name| !name.ends_with("/0000000000") && name != "probe")
        {
            let path = place.0.path().join("b").join(&name);
            let (whole, mut flipped) =
                (std::fs::read(&path).unwrap(), std::fs::read(&path).unwrap());
            flipped[whole.len() / 2] ^= 1;
            for bytes in [Some(&flipped[..]), Some(&whole[..whole.len() - 1]), Some(&[]), None] {
                bytes
                    .map_or_else(
                        || std::fs::remove_file(&path),
                        |bytes| std::fs::write(&path, bytes),
                    )
                    .unwrap();
                let text = restored(&archive, None).expect_err(&name).to_string();
                assert!(text.contains(name.split('-').next().unwrap()), "{name}: {text}");
            }
            assert!(key.is_none() || !whole.windows(6).any(|of| of == b"secret"));
            std::fs::write(&path, whole).unwrap();
        }
        assert_eq!(restored(&archive, None), Ok(4));
    }
}

#[test]
fn only_its_key_opens_a_backup_however_the_file_is_saved() {
    let (place, key) = (Place::new(), "0123456789abcdef".repeat(2));
    count(&place.archive(Some(&key)), 1, 1..2, 0);
    assert_eq!(restored(&place.archive(Some(&format!("\u{feff}{key}\r\n"))), None), Ok(2));
    for (key, why) in
        [(None, "is encrypted"), (Some(&*key.to_uppercase()), "not written with the key")]
    {
        assert!(restored(&place.archive(key), None).unwrap_err().to_string().contains(why));
    }
}

#[test]
fn a_retired_branch_is_restorable_until_the_retention_has_passed() {
    let place = Place::new();
    let archive = place.archive(None);
    [3..6, 1..3].into_iter().for_each(|counts| count(&archive, 1, counts, 0));
    let end = |branch| restored(&archive.choose(branch)?, None);
    assert!(end(None).unwrap_err().to_string().contains("--branch"));
    assert_eq!(archive.choose(Some(2)).unwrap().restore(None).unwrap().last_token, 6);
    count(&archive, 1, 20..22, 5);
    archive.retire(1).unwrap();
    assert!(archive.retire(2).is_err());
    count(&archive, 1, 30..32, 100);
    assert_eq!((end(Some(1)), end(None)), (Ok(6), Ok(32)));
    count(&archive, 1, 40..42, 5);
    assert!(end(Some(1)).unwrap_err().to_string().contains("no branch 1"));
    assert_eq!(end(None), Ok(42));
}

#[test]
fn a_segment_of_another_history_is_refused() {
    let (own, other) = (Place::new(), Place::new());
    count(&own.archive(None), 1, 2..6, 0);
    count(&other.archive(None), 1, 1..5, 0);
    let name = "b/records/0000000001/0000000003";
    std::fs::copy(other.0.path().join(name), own.0.path().join(name)).unwrap();
    assert!(
        restored(&own.archive(None), None).unwrap_err().to_string().contains("does not continue")
    );
}
