//! The engine's limits at each place of the log, so that a reload applies entries as the first time.

use std::collections::BTreeMap;

use holdfast_engine::limits::Limits;

/// What each change of settings has done to the engine, by its entry and its place there.
pub(super) type LimitChanges = BTreeMap<(u64, u64), Change>;

#[derive(Debug, Clone)]
pub(super) struct Change {
    pub(super) before: Values,
    pub(super) after: Values,
    /// The last token afterwards, which `lock-token-floor` raises.
    pub(super) token: u64,
}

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
