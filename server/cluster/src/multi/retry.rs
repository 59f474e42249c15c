//! The delay before a job is tried again that a group did not execute.

use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::runtime::tasks::random;

use crate::groups::map::Map;
use crate::groups::table::Groups;

/// Waits before the next try. The time is random, so that those who wait for one slot do not all
/// come at once, and it hardly grows, so that none of them starves.
pub(crate) async fn pause(tries: u32) {
    const DELAY_MS_MAX: u32 = 16;
    let delay_ms = u64::from(tries > 1) + random() % u64::from(tries.clamp(1, DELAY_MS_MAX));
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
}

/// As [`pause`], but ends at once when `map` is outdated, because the job may then take another way.
pub(crate) async fn pause_for_map(groups: &Groups, map: &Arc<Map>, tries: u32) {
    let mut maps = groups.maps();
    tokio::select! {
        biased;
        _ = maps.wait_for(|now| !Arc::ptr_eq(now, map)) => {}
        () = pause(tries) => {}
    }
}
