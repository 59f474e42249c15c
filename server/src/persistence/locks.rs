//! Carries locks over a restart: reads what the last run saved, and saves it for the next.

use std::sync::Arc;

use holdfast_config::settings::FsyncPolicy;
use holdfast_engine::host::GrantKind;
use holdfast_engine::value::lock;
use holdfast_store::journal::Policy as Sync;
use holdfast_store::quarantine::{HOW_TO_END, HeldLocks, Policy, Recovery};

use super::clock;
use crate::node::{Node, steady_us};

/// Reads and applies what the last run saved of its locks and tokens in the data directory.
///
/// # Errors
/// If the file cannot be read or is damaged.
pub fn open(node: &Arc<Node>) -> std::io::Result<()> {
    let recovery = match node.persist.replayed_whole() {
        true => Recovery::Complete,
        false => Recovery::Incomplete,
    };
    let journaled = node.settings.appendonly() && node.persist.policy() == Sync::Always;
    node.quarantine.set_journaled(journaled)?;
    let weak = Arc::downgrade(node);
    node.config.on_change(&["appendonly", "appendfsync"], move |settings| {
        let always = settings.appendonly() && settings.appendfsync() == FsyncPolicy::Always;
        // A journal that starts now does not contain earlier grants, so this never sets `true`.
        match weak.upgrade().filter(|_| !always) {
            Some(node) => node.quarantine.set_journaled(false).map_err(|error| error.to_string()),
            None => Ok(()),
        }
    });
    let policy = Policy::parse(&node.settings.lock_quarantine()).unwrap_or(Policy::Auto);
    let (dir, now_us) = (node.persist.state_dir(), steady_us());
    let keyspace = node.replica.engine.keyspace();
    let held_ms = held_locks(node, None).longest_ms();
    let (left_ms, tokens) = node.quarantine.open(&dir, policy, recovery, held_ms, now_us)?;
    let locks = keyspace.locks();
    locks.raise_token(tokens.max(node.settings.lock_token_floor()));
    let weak = Arc::downgrade(node);
    node.config.on_change(&["lock-token-floor"], move |settings| {
        // Tokens only grow, so a lower floor changes nothing.
        if let Some(node) = weak.upgrade() {
            node.replica.engine.keyspace().locks().raise_token(settings.lock_token_floor());
        }
        Ok(())
    });
    let weak = Arc::downgrade(node);
    node.config.on_change(&["lock-quarantine"], move |settings| {
        if Policy::parse(&settings.lock_quarantine()) == Some(Policy::No)
            && let Some(node) = weak.upgrade()
        {
            node.quarantine.end();
        }
        Ok(())
    });
    clock::correct_dates(node);
    clock::keep(node);
    if left_ms > 0 {
        tracing::warn!(
            "Locks granted before the restart may still be held: none is granted for {} ms, and \
             the longest of them not for {left_ms} ms; {HOW_TO_END}",
            node.quarantine.left_for_all_ms(now_us)
        );
    }
    Ok(())
}

/// The locks in the quarantine's scope. `plain_ms` replaces the remaining time of plain ones.
fn held_locks(node: &Node, plain_ms: Option<i64>) -> HeldLocks {
    let mut held = HeldLocks::default();
    let scope =
        if node.settings.lock_quarantine_all() { GrantKind::Plain } else { GrantKind::Native };
    node.replica.engine.keyspace().each_lock(node.now(), scope, |key, kind, left_ms| {
        held.add(key, plain_ms.filter(|_| kind == GrantKind::Plain).unwrap_or(left_ms));
    });
    held
}

/// Limits the next run's quarantine to the locks that may still be held. Must be called periodically.
pub fn lower_bounds(node: &Node) {
    node.quarantine.lower(steady_us, |granted_ms| {
        let was_loading = node.persist.loading.is_active();
        // PEXPIRE renews a plain lock without asking the quarantine, so it counts in full.
        let held = held_locks(node, Some(granted_ms));
        (!was_loading && !node.persist.loading.is_active()).then_some(held)
    });
}

/// Saves how long the current locks may still be held, for the quarantine of the next run. That is
/// not necessary if the locks themselves are `kept` on disk. The caller must refuse grants first.
pub fn close(node: &Node, kept: bool) {
    let keyspace = node.replica.engine.keyspace();
    let kept = kept || node.quarantine.is_saved();
    if kept && node.mode().is_single() {
        clock::keep_for_the_next(node);
    }
    let may_hold = !kept && (lock::count() > 0 || node.settings.lock_quarantine_all());
    if may_hold && node.scripts.any_busy() {
        // The scan would wait for the script's keys. The bounds on disk hold, as after a crash.
        return;
    }
    let held = if may_hold { held_locks(node, None) } else { HeldLocks::default() };
    node.quarantine.close(&held, keyspace.locks().token(), steady_us());
}
