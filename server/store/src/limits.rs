//! Journal records about the server's settings and clock, not about keys.

use holdfast_engine::context::{PROTOCOL, Touch};
use holdfast_engine::dump::journal::{Call, Changes};
use holdfast_engine::engine::Engine;
use holdfast_engine::time::DbIndex;

use super::journal::{Journal, RULES, SETTINGS_RECORD};

/// Records the size limits of compact encodings, so that replay chooses the same encodings, and the rules by
/// which commands run.
pub(super) fn append_limits(journal: &Journal, engine: &Engine) {
    let mut changes = Changes::default();
    push_setting(&mut changes, RULES, PROTOCOL.into());
    engine.keyspace().limits().each(|name, value| push_setting(&mut changes, name, value));
    journal.append(&mut |out| changes.write(SETTINGS_RECORD, out));
}

/// Records one value of the server's clock.
pub(super) fn append_setting(journal: &Journal, name: &str, value: i64) {
    let mut changes = Changes::default();
    push_setting(&mut changes, name, value);
    journal.append(&mut |out| changes.write(SETTINGS_RECORD, out));
}

fn push_setting(changes: &mut Changes, name: &str, value: i64) {
    let value = value.to_string();
    changes.push(&Call {
        token: None,
        db: DbIndex(0),
        seed: None,
        touch: Touch::Counts,
        args: &[name.as_bytes(), value.as_bytes()],
    });
}
