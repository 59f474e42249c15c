//! The keyspace events `overwritten` and `type_changed` of Redis 8.2, for commands that replace a
//! value as a whole.

use holdfast_engine::effects::Effects;
use holdfast_engine::keyspace::View;
use holdfast_engine::record::Value;

/// The type that a key had before a command replaced its value; `None` if the key did not exist,
/// or if nobody wants these events.
#[must_use]
pub(crate) struct OldType(Option<&'static str>);

impl OldType {
    /// Looks at a key that is about to be replaced.
    #[inline]
    pub(crate) fn of(view: &View<'_>, key: &[u8], effects: &Effects) -> Self {
        Self(if effects.wants_overwrites() { type_at(view, key) } else { None })
    }

    /// Reports that the key was replaced.
    #[inline]
    pub(crate) fn report(self, view: &View<'_>, key: &[u8], effects: &mut Effects) {
        if let Some(before) = self.0 {
            effects.overwritten(view.db(), key, (before, type_at(view, key).unwrap_or(before)));
        }
    }
}

#[cold]
fn type_at(view: &View<'_>, key: &[u8]) -> Option<&'static str> {
    view.peek(key).map(|record| match record.value() {
        Value::Integer(_) | Value::String(_) => "string",
        Value::Object(object) => object.type_name(),
    })
}
