//! A lasting problem that a periodic check has found, for the metrics and the console.

use parking_lot::Mutex;

/// Its text for the operator, while it lasts.
#[derive(Debug, Default)]
pub struct Warning(Mutex<Option<String>>);

impl Warning {
    /// `None` while all is well.
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Begins, updates or ends it.
    pub fn set(&self, text: Option<String>) {
        *self.0.lock() = text;
    }
}
