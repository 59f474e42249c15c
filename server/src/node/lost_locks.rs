//! Locks that another server has granted and this one has not got, because its data is a copy.
//!
//! A hidden setting holds the Unix time in ms at which the last of them ends. The members of a cluster share it, so
//! that the cluster can serve everything else meanwhile, whichever of them leads.

use holdfast_engine::CommandError;
use holdfast_engine::time::Date;
use holdfast_store::quarantine::{HOW_TO_END, Policy};

use super::{Node, steady_us, tokens};

/// The name of the setting.
pub const SETTING: &str = "lost-locks-end";
/// The setting that has the time at which the last delayed message of the source is due; 0 once it has arrived.
pub const MESSAGES_DUE: &str = "source-messages-due";

fn left_ms(node: &Node) -> u64 {
    let left_ms = match node.settings.lost_locks_end_ms() {
        0 => 0,
        end_ms => {
            let date_ms = node.clock.date().unix_ms();
            // A correction of dates may move the end meanwhile, in either direction.
            end_ms.max(node.settings.lost_locks_end_ms()).saturating_sub(date_ms)
        }
    };
    if left_ms > 0 && is_waived(node) { 0 } else { left_ms }
}

/// Whether the operator has said that no such lock is held.
#[must_use]
pub fn is_waived(node: &Node) -> bool {
    Policy::parse(&node.settings.lock_quarantine()) == Some(Policy::No)
}

/// Checks that locks may be granted.
///
/// # Errors
/// `QUARANTINE <ms left>`.
pub fn check(node: &Node) -> Result<(), CommandError> {
    match left_ms(node) {
        0 => Ok(()),
        left_ms => Err(CommandError::new(format!(
            "QUARANTINE {left_ms} locks granted before the restore or promotion may still be held; \
             {HOW_TO_END}"
        ))),
    }
}

/// A token above those of the lost locks, each of which was granted before it ended. It is 0 if there were none.
#[must_use]
pub fn token_floor(node: &Node) -> u64 {
    match node.settings.lost_locks_end_ms() {
        0 => 0,
        end_ms => tokens::at(Date(end_ms.cast_signed()).min(node.clock.date())),
    }
}

/// The time in ms until the last lock leaves this quarantine or that of a restart. A replica waits for nothing yet.
#[must_use]
pub fn quarantine_left_ms(node: &Node) -> u64 {
    let lost_ms = if node.source.is_set() { 0 } else { left_ms(node) };
    lost_ms.max(node.quarantine.left_ms(steady_us()))
}
