//! Long commands: the other clients of their thread are moved to another thread first.
//!
//! A handler announces the number of its steps before it changes anything. If there are few, it
//! continues. Otherwise it stops, and the engine runs it again after the other clients were moved.

use super::{LONG_STEPS, Pace, View};
use crate::error::CommandError;
use crate::keyspace::LockMode;

impl View<'_> {
    /// Announces that the command will take this many steps. Must be called before it changes
    /// anything or draws random numbers.
    ///
    /// # Errors
    /// If the command would delay other clients of the thread. The engine then runs it again
    /// without doing so, and no client sees this error.
    #[inline]
    pub fn expects(&self, steps: usize) -> Result<(), CommandError> {
        if steps < LONG_STEPS || self.pace.get() == Pace::Long {
            return Ok(());
        }
        self.pace.set(Pace::Asked);
        Err(CommandError::known("ERR the command takes long"))
    }

    /// [`View::expects`] for a command that takes `count` elements of the value at `key`, or all if
    /// there are fewer.
    ///
    /// # Errors
    /// See [`View::expects`].
    #[inline]
    pub fn expects_part(&self, key: &[u8], count: usize) -> Result<(), CommandError> {
        if count < LONG_STEPS {
            return Ok(());
        }
        self.expects(count.min(self.peek(key).map_or(0, |record| record.free_effort())))
    }

    /// Whether the command has stopped because it would take long.
    #[inline]
    pub(crate) fn needs_long_run(&self) -> bool {
        self.pace.get() == Pace::Asked
    }

    /// Whether the other clients of this thread were already moved.
    #[inline]
    pub(crate) fn has_time(&self) -> bool {
        self.pace.get() == Pace::Long
    }

    /// Begins a call of a transaction or script.
    pub(crate) fn begin_call(&mut self, mode: LockMode) {
        self.call_mode = mode;
        self.looks_before.set((self.hits.get(), self.misses.get()));
    }

    /// Runs the current call from its beginning, after the thread's other clients were moved. Its
    /// key look-ups count only once.
    pub(crate) fn run_long(&mut self, work: &mut dyn FnMut(&mut Self)) {
        let (hits, misses) = self.looks_before.get();
        self.hits.set(hits);
        self.misses.set(misses);
        self.pace.set(Pace::Long);
        self.keyspace.stalls().run(|| work(self));
        self.pace.set(Pace::Short);
    }
}
