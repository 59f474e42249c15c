//! The commands that stand for one of another server; see [`crate::foreign`].

use std::borrow::Cow;

use holdfast_engine::command::Args;

/// Any number of commands, each with its name first.
#[derive(Debug, PartialEq, Eq)]
pub struct Translation<'a>(pub(crate) Vec<Vec<Cow<'a, [u8]>>>);

impl Translation<'_> {
    /// Calls `run` with each command.
    ///
    /// # Errors
    /// The first error of `run`.
    pub fn each<E>(&self, mut run: impl FnMut(Args<'_>) -> Result<(), E>) -> Result<(), E> {
        self.0
            .iter()
            .try_for_each(|words| run(&words.iter().map(|word| &**word).collect::<Vec<_>>()))
    }
}
