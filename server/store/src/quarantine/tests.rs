//! Tests of the quarantine after a restart.

use holdfast_engine::host::GrantTarget;
use tempfile::TempDir;

use super::bounds::NAMES_MAX;
use super::*;

const DAY_MS: i64 = 86_400_000;

fn grant(lifetime_ms: i64, token: u64) -> Grant<'static> {
    Grant { kind: GrantKind::Native, target: GrantTarget::Key(b"k"), lifetime_ms, token }
}

/// The lock of [`grant`], with this remaining time.
fn held(left_ms: i64) -> HeldLocks {
    let mut held = HeldLocks::default();
    held.add(b"k", left_ms);
    held
}

fn no_scan(_: i64) -> Option<HeldLocks> {
    panic!("short locks need no scan")
}

/// Grants a lock for a day, and lets `scan` say what is held a little later.
fn grant_for_a_day(dir: &TempDir, scan: impl FnOnce(&Quarantine) -> HeldLocks) -> Quarantine {
    let (first, ..) = open(dir, Policy::Auto, 0);
    first.may_grant(grant(DAY_MS, 1), || 0).unwrap();
    first.lower(|| 0, no_scan);
    first.lower(|| SCAN_PAUSE_MIN_US, |_| Some(scan(&first)));
    first
}

fn allows(quarantine: &Quarantine, target: GrantTarget<'_>) -> bool {
    quarantine.may_grant(Grant { target, ..grant(10, 1) }, || 0).is_ok()
}

fn open(dir: &TempDir, policy: Policy, now_us: u64) -> (Quarantine, i64, u64) {
    let quarantine = Quarantine::default();
    let (left_ms, tokens) =
        quarantine.open(dir.path(), policy, Recovery::Incomplete, 0, now_us).unwrap();
    (quarantine, left_ms, tokens)
}

#[test]
fn a_crash_costs_the_longest_lock_and_no_token_twice() {
    let dir = TempDir::new().unwrap();
    let (first, left_ms, tokens) = open(&dir, Policy::Auto, 0);
    assert_eq!((left_ms, tokens), (0, 0), "an empty directory is a new node");
    first.may_grant(grant(5_000, 1), || 0).unwrap();
    first.may_grant(grant(9_000, 2), || 0).unwrap();
    first.may_grant(grant(100, 3), || 0).unwrap();
    // The server is killed: `close` is not called.
    let (second, left_ms, tokens) = open(&dir, Policy::Auto, 7);
    assert!((9_000..10_125).contains(&left_ms), "{left_ms}");
    assert!(tokens >= 3);
    let refused = second.may_grant(grant(100, tokens + 1), || 7).unwrap_err();
    assert_eq!(refused.code(), "QUARANTINE");
    assert!(refused.text().starts_with(&format!("QUARANTINE {left_ms} ")), "{refused}");
    let over_us = 7 + left_ms as u64 * 1000;
    assert!(second.may_grant(grant(100, tokens + 1), || over_us - 1).is_err());
    second.may_grant(grant(100, tokens + 1), || over_us).unwrap();
    // The quarantine has passed, so the next one covers only the locks granted after it.
    let (_, left_ms, _) = open(&dir, Policy::Auto, 0);
    assert!((100..113).contains(&left_ms), "{left_ms}");
    assert_eq!(open(&dir, Policy::No, 0).1, 0);
    assert_eq!(open(&dir, Policy::Millis(77), 0).1, 77);
}

#[test]
fn a_crash_within_the_quarantine_changes_nothing() {
    let dir = TempDir::new().unwrap();
    open(&dir, Policy::Auto, 0).0.may_grant(grant(5_000, 1), || 0).unwrap();
    let before = open(&dir, Policy::Auto, 0).1;
    assert_eq!(open(&dir, Policy::Auto, 0).1, before);
}

#[test]
fn a_clean_stop_leaves_what_was_held() {
    let dir = TempDir::new().unwrap();
    let (first, ..) = open(&dir, Policy::Auto, 0);
    first.close(&held(0), 0, 0);
    assert!(!file::path(dir.path()).exists(), "a server without locks leaves no file");
    first.may_grant(grant(5_000, 1), || 0).unwrap();
    first.refuse();
    assert!(first.may_grant(grant(5_000, 2), || 1 << 50).is_err());
    first.close(&held(1_200), 1, 0);
    let (second, left_ms, tokens) = open(&dir, Policy::Auto, 0);
    assert_eq!((left_ms, tokens), (1_200, 1));
    // The second run stops within the quarantine, so the third waits for the rest of it.
    second.refuse();
    second.close(&held(0), 1, 200_000);
    assert_eq!(open(&dir, Policy::Auto, 0).1, 1_000);
    second.close(&held(0), 1, 1_200_000);
    assert_eq!(open(&dir, Policy::Auto, 0).1, 0);
}

#[test]
fn a_synced_journal_that_is_whole_costs_nothing() {
    let dir = TempDir::new().unwrap();
    let start = |recovery| {
        let quarantine = Quarantine::default();
        quarantine
            .open(dir.path(), Policy::Auto, recovery, 0, 0)
            .map(|(left_ms, _)| (quarantine, left_ms))
    };
    let (first, _) = start(Recovery::Incomplete).unwrap();
    first.set_journaled(true).unwrap();
    first.may_grant(grant(5_000, 1), || 0).unwrap();
    assert_eq!(start(Recovery::Complete).unwrap().1, 0);
    assert!(start(Recovery::Incomplete).unwrap().1 >= 5_000, "a tail was torn off");
    first.set_journaled(false).unwrap();
    assert!(start(Recovery::Complete).unwrap().1 >= 5_000, "it was no longer synced");
}

#[test]
fn the_mark_falls_when_long_locks_are_no_longer_taken() {
    let dir = TempDir::new().unwrap();
    let (first, ..) = open(&dir, Policy::Auto, 0);
    first.may_grant(grant(1_000, 1), || 0).unwrap();
    let mark_us = first.lifetime_ms.load(Acquire) as u64 * 1000;
    first.lower(|| mark_us, no_scan);
    assert!(open(&dir, Policy::Auto, 0).1 >= 1_000);
    // The long lock was granted in the window that ends here. A whole further window must pass.
    first.lower(|| mark_us + 1, no_scan);
    assert!(open(&dir, Policy::Auto, 0).1 >= 1_000);
    first.may_grant(grant(10, 2), || 0).unwrap();
    first.lower(|| 2 * mark_us + 2, no_scan);
    assert!((10..13).contains(&open(&dir, Policy::Auto, 0).1));
}

#[test]
fn a_long_lock_is_named_until_it_is_released() {
    let dir = TempDir::new().unwrap();
    let first = grant_for_a_day(&dir, |_| held(DAY_MS));
    let (second, left_ms, _) = open(&dir, Policy::Auto, 0);
    assert!(left_ms >= DAY_MS && second.left_for_all_ms(0) == 0);
    first.lower(|| 2 * SCAN_PAUSE_MIN_US, |_| Some(held(0)));
    assert_eq!(open(&dir, Policy::Auto, 0).1, 0);
}

#[test]
fn a_forgotten_name_outlasts_runs_that_forget_nothing() {
    let dir = TempDir::new().unwrap();
    grant_for_a_day(&dir, |_| held(DAY_MS));
    for run in 0..3 {
        let next = Quarantine::default();
        next.set_journaled(true).unwrap();
        let (_, tokens) = next.open(dir.path(), Policy::Auto, Recovery::Complete, 0, 0).unwrap();
        assert!(!allows(&next, GrantTarget::Key(b"k")) && allows(&next, GrantTarget::Key(b"j")));
        assert!(!allows(&next, GrantTarget::Lease(1)));
        assert!(allows(&next, GrantTarget::Lease(tokens + 1)));
        if run == 1 {
            next.close(&held(0), tokens, 0);
        }
    }
    open(&dir, Policy::Auto, 0).0.lower(|| 2_000 * DAY_MS as u64, no_scan);
    assert_eq!(open(&dir, Policy::Auto, 0).1, 0);
}

#[test]
fn a_grant_during_the_scan_stays_covered() {
    let dir = TempDir::new().unwrap();
    grant_for_a_day(&dir, |first| {
        first.may_grant(grant(DAY_MS / 2, 2), || 0).unwrap();
        held(0)
    });
    assert!(open(&dir, Policy::Auto, 0).0.left_for_all_ms(0) >= DAY_MS / 2);
}

#[test]
fn the_bound_covers_the_locks_that_get_no_name() {
    let dir = TempDir::new().unwrap();
    grant_for_a_day(&dir, |_| {
        let mut locks = held(DAY_MS / 2);
        (0..NAMES_MAX).for_each(|n| locks.add(&n.to_le_bytes(), DAY_MS));
        locks
    });
    assert_eq!(open(&dir, Policy::Auto, 0).0.left_for_all_ms(0), rounded_up(DAY_MS / 2));
}

#[test]
fn tokens_are_reserved_in_blocks() {
    let dir = TempDir::new().unwrap();
    let (first, ..) = open(&dir, Policy::Auto, 0);
    first.may_grant(grant(10, 1), || 0).unwrap();
    let reserved = first.tokens.load(Acquire);
    first.may_grant(grant(10, reserved - RESERVED_MIN), || 0).unwrap();
    assert_eq!(first.tokens.load(Acquire), reserved);
    first.may_grant(grant(10, reserved + 5), || 0).unwrap();
    assert!(open(&dir, Policy::Auto, 0).2 >= reserved + 5);
}

#[test]
fn lengths_are_rounded_up_by_little() {
    for ms in (1..5_000).chain([30_000, 1 << 40, i64::MAX - 1]) {
        let rounded = rounded_up(ms);
        assert!(rounded >= ms && (rounded - ms) <= ms / 8, "{ms} {rounded}");
    }
    assert_eq!(rounded_up(rounded_up(30_001)), rounded_up(30_001));
}

#[test]
fn a_directory_that_cannot_be_written_grants_nothing() {
    let dir = TempDir::new().unwrap();
    let (first, ..) = open(&dir, Policy::Auto, 0);
    std::fs::remove_dir_all(dir.path()).unwrap();
    assert_eq!(first.may_grant(grant(10, 1), || 0).unwrap_err().code(), "MISCONF");
}

#[test]
fn locks_that_were_loaded_count_as_granted() {
    let dir = TempDir::new().unwrap();
    let quarantine = Quarantine::default();
    quarantine.open(dir.path(), Policy::Auto, Recovery::Incomplete, 70_000, 0).unwrap();
    quarantine.lower(|| 5, no_scan);
    quarantine.may_grant(grant(5, 1), || 0).unwrap();
    assert!(open(&dir, Policy::Auto, 0).1 >= 70_000);
}
