//! The defaults of `appendonly` and `save`, which depend on one another and on `raft`.
//!
//! A server that is told nothing keeps a journal. One that is told either directive does what Redis does.

use super::load::Draft;
use super::table::find;
use super::types::REDIS_SAVE_POINTS;
use super::value::Value;

/// [`REDIS_SAVE_POINTS`] as a value of CONFIG SET.
pub(super) const REDIS_SAVE_RULES: &[u8] = b"3600 1 300 100 60 10000";

pub(super) fn index_of(name: &str) -> usize {
    find(name.as_bytes()).unwrap_or_else(|| unreachable!("Invariant: '{name}' is a directive"))
}

/// Sets whichever of the two directives no line has set.
pub(super) fn imply(draft: &mut Draft) {
    let [raft, journal, save] = ["raft", "appendonly", "save"].map(index_of);
    let is_member = draft.values[raft] == Value::Flag(true);
    let has_save_line = draft.lines[save].is_some();
    if draft.lines[journal].is_none() {
        draft.values[journal] = Value::Flag(!is_member && !has_save_line);
    }
    if !is_member && !has_save_line && draft.values[journal] == Value::Flag(false) {
        draft.values[save] = Value::SavePoints(REDIS_SAVE_POINTS.to_vec());
    }
}
