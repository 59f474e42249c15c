//! Tests of the log: openraft's own suite, damage, and restarts.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};

use super::{LogError, LogStore};
use crate::sim::TempDir;
use crate::types::TypeConfig;
use crate::types::{Batch, Entry, LeaderId, LogId, Vote};

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: 1 }, index }
}

fn entry(index: u64, len: usize) -> Entry {
    let batch = Batch(Bytes::from(vec![index as u8; len]));
    Entry { log_id: id(1, index), payload: EntryPayload::Normal(batch) }
}

async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    RaftLogStorageExt::<TypeConfig>::blocking_append(log, entries).await.expect("appended");
}

async fn indexes(log: &mut LogStore) -> Vec<u64> {
    let entries = RaftLogReader::<TypeConfig>::try_get_log_entries(log, ..).await.expect("entries");
    entries.iter().map(|entry| entry.log_id.index).collect()
}

/// Drops a log and waits for its writer to end, so that its files no longer change.
fn settle(log: LogStore) {
    drop(log);
    std::thread::sleep(std::time::Duration::from_millis(20));
}

#[tokio::test]
async fn what_was_written_is_there_after_a_restart() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    let vote = Vote { leader_id: LeaderId { term: 5, node_id: 3 }, committed: true };
    RaftLogStorage::<TypeConfig>::save_vote(&mut log, &vote).await.expect("saved");
    append(&mut log, (0..10).map(|at| entry(at, 10)).collect()).await;
    RaftLogStorage::<TypeConfig>::truncate_after(&mut log, Some(id(1, 7)))
        .await
        .expect("truncated");
    append(&mut log, vec![entry(8, 5)]).await;
    RaftLogStorage::<TypeConfig>::purge(&mut log, id(1, 2)).await.expect("purged");
    RaftLogStorage::<TypeConfig>::save_committed(&mut log, Some(id(1, 6))).await.expect("saved");
    log.flush_commit();
    settle(log);

    let mut log = LogStore::open(dir.path()).expect("opens again");
    assert_eq!(indexes(&mut log).await, [3, 4, 5, 6, 7, 8]);
    assert_eq!(RaftLogReader::<TypeConfig>::read_vote(&mut log).await.expect("vote"), Some(vote));
    let state = RaftLogStorage::<TypeConfig>::get_log_state(&mut log).await.expect("state");
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1, 2)), Some(id(1, 8))));
    let committed =
        RaftLogStorage::<TypeConfig>::read_committed(&mut log).await.expect("committed");
    assert_eq!(committed, Some(id(1, 6)));
    let back =
        RaftLogReader::<TypeConfig>::try_get_log_entries(&mut log, 8..9).await.expect("entry");
    assert_eq!(format!("{:?}", back[0]), format!("{:?}", entry(8, 5)), "the one of length 5");
}

#[tokio::test]
async fn zeros_written_ahead_overwrite_no_entry() {
    let dir = TempDir::new();
    // Small frames have zeros written behind them; large ones end within these, or beyond.
    let lens = [10, 100 << 10, 10, 300 << 10, 10, 15 << 10];
    let entries: Vec<Entry> = (0..18).map(|at| entry(at, lens[at as usize % lens.len()])).collect();
    for run in entries.chunks(7) {
        let mut log = LogStore::open(dir.path()).expect("opens");
        for entry in run {
            append(&mut log, vec![entry.clone()]).await;
        }
        settle(log);
    }
    let mut log = LogStore::open(dir.path()).expect("all checksums are right");
    assert_eq!(indexes(&mut log).await, Vec::from_iter(0..18));
}

#[tokio::test]
async fn segments_rotate_and_are_deleted_once_purged() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    let len = 9 << 20;
    for at in 0..20 {
        append(&mut log, vec![entry(at, len)]).await;
    }
    let segments = |dir: &TempDir| super::segment::list(dir.path()).expect("list").len();
    assert!(segments(&dir) >= 3, "{} segments", segments(&dir));
    let (_, cached) = log.sizes();
    assert!(cached <= super::index::CACHE_LEN_MAX + 2 * len, "{cached} bytes in memory");
    // The oldest entries are read from disk.
    let first =
        RaftLogReader::<TypeConfig>::try_get_log_entries(&mut log, 0..1).await.expect("entry");
    assert_eq!(format!("{:?}", first[0].payload), format!("{:?}", entry(0, len).payload));
    let some =
        RaftLogReader::<TypeConfig>::limited_get_log_entries(&mut log, 0, 20).await.expect("some");
    assert_eq!(some.len(), 1, "an append is bounded");

    RaftLogStorage::<TypeConfig>::purge(&mut log, id(1, 17)).await.expect("purged");
    append(&mut log, vec![entry(20, 1)]).await;
    assert!(segments(&dir) <= 2, "{} segments", segments(&dir));
    settle(log);
    let mut log = LogStore::open(dir.path()).expect("opens again");
    assert_eq!(indexes(&mut log).await, [18, 19, 20]);
}

#[tokio::test]
async fn the_length_of_the_last_entries_includes_those_not_written_yet() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    append(&mut log, (0..3).map(|at| entry(at, 1000)).collect()).await;
    let is_about = |len: u64, expected: u64| (expected..expected + 300).contains(&len);
    assert!(is_about(log.len_after(0), 2000), "{}", log.len_after(0));
    log.index.lock().cache.push(entry(3, 5000));
    assert!(is_about(log.len_after(0), 7000), "{}", log.len_after(0));
    assert!(is_about(log.len_after(2), 5000), "{}", log.len_after(2));
    assert_eq!(log.len_after(3), 0);
}

/// Creates a log of four frames. Returns its only segment's path and bytes, and the offsets of the
/// frames.
async fn sample(dir: &Path) -> (PathBuf, Vec<u8>, Vec<usize>) {
    let mut log = LogStore::open(dir).expect("opens");
    for at in 0..4 {
        append(&mut log, vec![entry(at, 20)]).await;
    }
    settle(log);
    let path = super::segment::path(dir, 1);
    let bytes = std::fs::read(&path).expect("the segment");
    let magic = 0x484f_4c44u32.to_le_bytes();
    let frames: Vec<usize> = memchr::memmem::find_iter(&bytes, &magic).collect();
    assert_eq!(frames.len(), 4);
    let end = frames[3] + (frames[3] - frames[2]);
    (path, bytes[..end].to_vec(), frames)
}

fn reopen(dir: &Path) -> Result<LogStore, LogError> {
    LogStore::open(dir)
}

#[tokio::test]
async fn every_cut_zero_and_flip_of_the_last_frames_is_noticed_or_harmless() {
    let dir = TempDir::new();
    let (path, bytes, frames) = sample(dir.path()).await;
    let tail = dir.path().join("tail");
    let tail_bytes = std::fs::read(&tail).expect("the tail");
    for at in frames[2]..bytes.len() {
        let mut cut = bytes[..at].to_vec();
        let mut zeroed = bytes.clone();
        zeroed[at] = 0;
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x10;
        cut.resize(bytes.len(), 0);
        for (how, damaged) in [("cut", cut), ("zeroed", zeroed), ("flipped", flipped)] {
            let same = damaged == bytes;
            // The tail says that the frame was synced, so it must not be missing.
            std::fs::write(&path, &damaged).expect("written");
            std::fs::write(&tail, &tail_bytes).expect("written");
            let opened = reopen(dir.path());
            assert_eq!(opened.is_ok(), same, "{how} at {at}: acknowledged, and gone in silence");
            drop(opened);
            // Without the tail, as after a power failure during the last write.
            std::fs::write(&path, &damaged).expect("written");
            let _ = std::fs::remove_file(&tail);
            let opened = reopen(dir.path());
            if at >= frames[3] || how == "cut" {
                let mut log = opened.expect("a torn end is dropped");
                let whole = frames.iter().filter(|from| at >= *from + 20).count();
                let kept = indexes(&mut log).await.len();
                assert!(kept >= 2 && kept <= whole.max(3) + usize::from(same), "{how} at {at}");
                drop(log);
            } else if !same {
                assert!(
                    matches!(opened, Err(LogError::Corrupt { .. })),
                    "{how} at {at}: damage before a sound frame"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_missing_segment_and_a_lost_commit_are_refused() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    for at in 0..18 {
        append(&mut log, vec![entry(at, 9 << 20)]).await;
    }
    settle(log);
    let segments = super::segment::list(dir.path()).expect("list");
    std::fs::remove_file(super::segment::path(dir.path(), segments[1])).expect("removed");
    let Err(LogError::Corrupt { what, .. }) = LogStore::open(dir.path()) else { panic!() };
    assert!(what.contains("is a file gone"), "{what}");
}

#[tokio::test]
async fn writing_goes_on_behind_a_torn_end() {
    let dir = TempDir::new();
    let (path, bytes, frames) = sample(dir.path()).await;
    std::fs::write(&path, &bytes[..frames[3] + 9]).expect("written");
    let _ = std::fs::remove_file(dir.path().join("tail"));
    let mut log = LogStore::open(dir.path()).expect("opens");
    assert_eq!(indexes(&mut log).await, [0, 1, 2]);
    append(&mut log, vec![entry(3, 1), entry(4, 1)]).await;
    settle(log);
    let mut log = LogStore::open(dir.path()).expect("opens again");
    assert_eq!(indexes(&mut log).await, [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn logs_share_segments_until_all_have_purged_or_left() {
    let dir = TempDir::new();
    let mut home = LogStore::open(dir.path()).expect("opens");
    let (mut busy, mut idle) = (home.beside(1), home.beside(2));
    append(&mut idle, vec![entry(0, 1), entry(1, 1)]).await;
    for at in 0..9 {
        append(&mut busy, vec![entry(at, 9 << 20)]).await;
    }
    RaftLogStorage::<TypeConfig>::purge(&mut busy, id(1, 7)).await.expect("purged");
    append(&mut home, vec![entry(0, 1)]).await;
    assert_eq!((busy.place_among_holding(), idle.place_among_holding()), (None, Some(0)));
    [home, busy, idle].into_iter().for_each(settle);

    let mut home = LogStore::open(dir.path()).expect("opens again");
    assert_eq!(indexes(&mut home.beside(2)).await, [0, 1]);
    let mut gone = home.beside(2);
    gone.discard().expect("discarded");
    assert!(RaftLogReader::<TypeConfig>::try_get_log_entries(&mut gone, 0..2).await.is_err());
    drop(gone);
    append(&mut home, vec![entry(1, 1)]).await;
    assert_eq!(home.segments().0, 1);
    settle(home);

    let mut home = LogStore::open(dir.path()).expect("opens without its first segment");
    assert_eq!(home.others(), [1]);
    assert_eq!(indexes(&mut home).await, [0, 1]);
    assert_eq!(indexes(&mut home.beside(1)).await, [8]);
}

#[tokio::test]
async fn an_entry_that_the_disk_has_changed_since_the_start_is_not_read() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    append(&mut log, vec![entry(0, 1000)]).await;
    settle(log);
    let log = LogStore::open(dir.path()).expect("opens again");
    let mut paths =
        std::fs::read_dir(dir.path()).expect("files").map(|of| of.expect("a file").path());
    let segment =
        paths.find(|path| path.extension().is_some_and(|of| of == "log")).expect("a segment");
    let file = std::fs::File::options().write(true).open(segment).expect("opens");
    std::os::unix::fs::FileExt::write_all_at(&file, b"rot", 500).expect("written");
    assert!(log.read(0, 1).is_err_and(|error| error.to_string().contains("corrupt")));
}

#[tokio::test]
async fn one_frame_holds_large_and_small_entries() {
    let dir = TempDir::new();
    let lens = [10, 3 << 20, 100 << 10, 10, 3 << 20];
    let entries: Vec<Entry> = (0..).zip(lens).map(|(at, len)| entry(at, len)).collect();
    let assert_all = |log: &LogStore| {
        for (at, written) in (0..).zip(&entries) {
            let read = log.read(at, at + 1).expect("its checksum is right").remove(0);
            assert!(crate::wire::entry_parts(&read) == crate::wire::entry_parts(written), "{at}");
        }
    };
    let mut log = LogStore::open(dir.path()).expect("opens");
    append(&mut log, entries.clone()).await;
    log.shrink_cache();
    assert_all(&log);
    settle(log);
    assert_all(&LogStore::open(dir.path()).expect("opens again"));
}

/// Two logs share their frames and their ids, so an extent must tell its entries from all that lies between them.
#[tokio::test]
async fn the_disk_has_exactly_the_entries_that_truncations_and_purges_have_left() {
    let dir = TempDir::new();
    let mut random = 7_u64;
    let mut below = |end: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (random >> 33) % end
    };
    let mut models = [vec![entry(0, 1)], vec![entry(0, 2)]];
    let mut firsts = [0, 0];
    let mut term = 1;
    for _restart in 0..4 {
        let home = LogStore::open(dir.path()).expect("opens");
        let mut logs = [home.beside(1), home];
        let kept_from = firsts;
        for _step in 0..150 {
            let nth = below(2) as usize;
            let (log, model, first) = (&mut logs[nth], &mut models[nth], &mut firsts[nth]);
            log.keep_purged_for(std::time::Duration::from_secs(600));
            if log.is_empty() {
                append(log, model.clone()).await;
            }
            let len = model.len() as u64;
            let any = *first + below(len - *first);
            match below(12) {
                0 => {
                    model.truncate(any as usize + 1);
                    let last = Some(model[any as usize].log_id);
                    RaftLogStorage::<TypeConfig>::truncate_after(log, last)
                        .await
                        .expect("truncated");
                    term += 1;
                }
                1 if any > *first => {
                    let upto = model[any as usize - 1].log_id;
                    RaftLogStorage::<TypeConfig>::purge(log, upto).await.expect("purged");
                    *first = any;
                }
                _ => {}
            }
            let len = model.len() as u64;
            let new = (len..len + 1 + below(4)).map(|index| {
                let batch_len = [9, 100, 3000, 40_000][(below(10) / 3) as usize];
                Entry { log_id: id(term, index), ..entry(below(256), batch_len) }
            });
            model.extend(new);
            append(log, model[len as usize..].to_vec()).await;
            log.index.lock().shrink_cache(below(5000) as usize);

            let from = kept_from[nth] + below(model.len() as u64 - kept_from[nth]);
            let end = if from < *first { *first as usize } else { model.len() };
            let read = log.read_recent(from..u64::MAX, super::READ_LEN_MAX).expect("read");
            let expected = model[from as usize..end].iter().map(crate::wire::entry_parts);
            assert!(read.iter().map(crate::wire::entry_parts).eq(expected), "from {from}");
        }
        logs.into_iter().for_each(settle);
    }
}

#[tokio::test]
async fn small_entries_share_their_place_in_the_index_and_are_loaded_together() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    append(&mut log, (0..50_000).map(|at| entry(at, 100)).collect()).await;
    settle(log);
    let log = LogStore::open(dir.path()).expect("opens again");
    assert!(log.index.lock().extents.from(0).count() < 250);
    let all = log.entries(0..u64::MAX, usize::MAX).expect("read");
    assert!(matches!(&all[49_999].payload, EntryPayload::Normal(batch) if batch.is_unloaded()));
    let ahead = &mut super::ReadAhead::default();
    for (at, found) in (0..).zip(all) {
        let found = log.loaded(found, ahead).expect("loaded");
        assert!(crate::wire::entry_parts(&found) == crate::wire::entry_parts(&entry(at, 100)));
    }
}

#[tokio::test]
async fn a_purge_beyond_a_tail_of_a_later_term_survives_a_restart() {
    let dir = TempDir::new();
    let mut log = LogStore::open(dir.path()).expect("opens");
    let of_term = |term, index| Entry { log_id: id(term, index), ..entry(index, 10) };
    append(&mut log, vec![of_term(1, 0), of_term(3, 1), of_term(3, 2)]).await;
    assert_eq!([1, 2, 6].map(|index| log.later_tail(id(2, index))), [None, None, Some(1)]);
    assert_eq!(log.later_tail(id(3, 6)), None);
    // As the first record of a segment does, this makes the recovery remember where the log has ended.
    RaftLogStorage::<TypeConfig>::truncate_after(&mut log, Some(id(3, 1))).await.expect("cut");
    RaftLogStorage::<TypeConfig>::purge(&mut log, id(2, 6)).await.expect("purged");
    append(&mut log, vec![of_term(4, 7)]).await;
    settle(log);
    let mut log = LogStore::open(dir.path()).expect("opens again");
    assert_eq!(indexes(&mut log).await, [7]);
}
