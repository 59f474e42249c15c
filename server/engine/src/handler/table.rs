//! Finds rows by name.

use super::names::NameIndex;
use super::row::{Command, Handler};
use crate::command::Args;

/// The new names of renamed commands, in lower case; `None` for a removed command.
pub type Renamed = Vec<(&'static str, Option<&'static str>)>;

/// Rows by name in lower case, and all rows in the order of the source.
#[derive(Debug)]
pub struct CommandTable {
    rows: Vec<&'static Command>,
    /// How many of `rows` are for clients. The internal ones follow them.
    listed_len: usize,
    by_name: NameIndex,
}

impl CommandTable {
    /// A table of all rows of `families`. Rows in `renamed` have their new names.
    ///
    /// # Panics
    /// Panics if two rows have the same name. That would be a bug in the rows, and every test finds
    /// it.
    #[must_use]
    pub fn new<'a>(
        families: impl IntoIterator<Item = &'a &'static [Command]>,
        renamed: &Renamed,
    ) -> Self {
        let mut rows = Vec::new();
        let mut by_name = NameIndex::default();
        for row in families.into_iter().flat_map(|family| family.iter()) {
            if let Some(name) = visible_name(row.name, renamed) {
                by_name.insert(name, rows.len());
            }
            rows.push(row);
        }
        Self { listed_len: rows.len(), rows, by_name }
    }

    /// Adds a row that only the server itself calls. It is found by name, but not listed.
    #[must_use]
    pub fn with_internal(mut self, row: &'static Command) -> Self {
        self.by_name.insert(row.name, self.rows.len());
        self.rows.push(row);
        self
    }

    /// All rows for clients, with subcommands inside their containers. Removed commands are included.
    #[must_use]
    pub fn rows(&self) -> &[&'static Command] {
        &self.rows[..self.listed_len]
    }

    /// The row with this name, ignoring case.
    #[inline]
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<&'static Command> {
        self.by_name.find(name).map(|index| self.rows[index])
    }

    /// The row that runs these arguments. For a container that is the row of its subcommand.
    #[inline]
    #[must_use]
    pub fn row_of(&self, args: Args<'_>) -> Option<&'static Command> {
        let row = self.find(args.first()?)?;
        match row.handler {
            Handler::Container => self.find_sub(row, args.get(1)?),
            _ => Some(row),
        }
    }

    /// The row of a container's subcommand, ignoring case.
    #[must_use]
    pub fn find_sub(&self, container: &Command, name: &[u8]) -> Option<&'static Command> {
        container.subcommands.iter().find(|row| row.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// The name under which clients can call a command; `None` if it was removed.
#[must_use]
pub fn visible_name(name: &'static str, renamed: &Renamed) -> Option<&'static str> {
    renamed.iter().find(|(own, _)| *own == name).map_or(Some(name), |(_, visible)| *visible)
}
