//! Sets.

pub mod algebra;
pub mod basic;
pub mod random;
pub mod saddex;
pub mod scan;
#[cfg(test)]
mod tests;

use holdfast_engine::effects::Effects;
use holdfast_engine::error::CommandError;
use holdfast_engine::keyspace::{Edit, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::value::Object;
use holdfast_engine::value::set::Set;

pub(crate) use crate::live_members::remove_emptied;
use crate::live_members::{self, Living};

/// The set in a record.
///
/// # Errors
/// `WRONGTYPE` if it has another type.
#[inline]
fn set_of(record: &Record) -> Result<&Set, CommandError> {
    match record.value() {
        Value::Object(Object::Set(set)) => Ok(set),
        _ => Err(CommandError::WRONG_TYPE),
    }
}

/// The set at `key`, if the key exists. A large one may have members that have expired.
///
/// # Errors
/// `WRONGTYPE`
#[inline]
pub(crate) fn set_at<'v>(view: &'v View<'_>, key: &[u8]) -> Result<Option<&'v Set>, CommandError> {
    live_members::find(view, key)
}

/// [`set_at`] without the members that have expired.
///
/// # Errors
/// `WRONGTYPE`
#[inline]
fn living_set_at<'v>(
    view: &'v View<'_>,
    key: &[u8],
) -> Result<Option<Living<'v, Set>>, CommandError> {
    Ok(set_at(view, key)?.map(|set| Living::of(view, set)))
}

/// Changes the set at `key` with `work` and returns its result; `None` if the key does not exist.
/// Members that have expired are removed first.
///
/// # Errors
/// `WRONGTYPE`
#[inline]
fn edit_set<T>(
    view: &mut View<'_>,
    key: &[u8],
    effects: &mut Effects,
    work: impl FnOnce(&mut Set) -> Edit<T>,
) -> Result<Option<T>, CommandError> {
    live_members::edit(view, key, effects, |set| Ok(work(set)))
}
