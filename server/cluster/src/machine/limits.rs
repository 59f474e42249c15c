//! The engine's limits at each place of the log, so that a reload applies entries as the first time.

use std::collections::BTreeMap;

use holdfast_engine::limits::Limits;

/// The engine's limits before and after each change of them, by its entry and its place there.
pub(super) type LimitChanges = BTreeMap<(u64, u64), (Values, Values)>;

type Values = Vec<(&'static str, i64)>;

pub(super) fn limits_of(limits: &Limits) -> Values {
    let mut values = Vec::new();
    limits.each(|name, value| values.push((name, value)));
    values
}

pub(super) fn set_limits(limits: &Limits, values: &Values) {
    if limits_of(limits) != *values {
        values.iter().for_each(|(name, value)| _ = limits.set(name, *value));
    }
}
