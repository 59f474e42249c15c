//! Libraries of functions: part of the data, but of no database.
//!
//! The current [`Libraries`] are never changed in place: a change makes a new value, which replaces
//! them while all shards are locked. So changes of libraries are ordered with all other changes,
//! and the cut of a snapshot is either before or after one. The module `script` runs the code.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::collections::FixedMap;
use crate::command::{Reach, ScriptFlags};
use crate::error::CommandError;

/// One function of a library.
#[derive(Debug)]
pub struct Function {
    /// Letters, digits and underscores.
    pub name: String,
    /// The description given at registration.
    pub description: Option<Box<[u8]>>,
    /// The flags given at registration.
    pub flags: ScriptFlags,
    /// Whether it has accessed a key that it had not declared.
    pub reach: Reach,
}

/// A library.
#[derive(Debug)]
pub struct Library {
    /// Letters, digits and underscores.
    pub name: String,
    /// The whole source code, including the shebang line.
    pub code: Box<[u8]>,
    /// The functions in order of registration.
    pub functions: Vec<Function>,
    /// A number that is unique in this process. It is the key for cached compiled code.
    pub id: u64,
}

impl Library {
    /// A library whose code has registered these functions.
    #[must_use]
    pub fn new(name: String, code: &[u8], functions: Vec<Function>) -> Arc<Self> {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let id = LAST_ID.fetch_add(1, Relaxed) + 1;
        Arc::new(Self { name, code: code.into(), functions, id })
    }
}

/// All libraries.
#[derive(Debug, Clone, Default)]
pub struct Libraries {
    by_name: BTreeMap<String, Arc<Library>>,
    /// Functions by name in lower case, because calls ignore case.
    functions: FixedMap<String, (Arc<Library>, usize)>,
}

impl Libraries {
    /// The library of this name.
    #[must_use]
    pub fn get(&self, name: &[u8]) -> Option<&Arc<Library>> {
        self.by_name.get(std::str::from_utf8(name).ok()?)
    }

    /// The function with this name, ignoring case, and its library.
    #[must_use]
    pub fn function(&self, name: &[u8]) -> Option<(&Arc<Library>, &Function)> {
        let name = std::str::from_utf8(name).ok()?;
        let found = self.functions.get(name);
        let (library, place) = found.or_else(|| self.functions.get(&name.to_ascii_lowercase()))?;
        Some((library, &library.functions[*place]))
    }

    /// The source code of each library, in the order of their names.
    pub fn codes(&self) -> impl Iterator<Item = &[u8]> {
        self.iter().map(|library| &library.code[..])
    }

    /// Every library, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.by_name.values()
    }

    /// Number of libraries and of functions.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.by_name.len(), self.iter().map(|library| library.functions.len()).sum())
    }

    /// Adds a library or replaces the one with the same name.
    ///
    /// # Errors
    /// If another library has a function with the same name. Nothing is changed then.
    pub fn put(&mut self, library: &Arc<Library>) -> Result<(), CommandError> {
        let others = |(owner, _): &(Arc<Library>, usize)| owner.name != library.name;
        for function in &library.functions {
            if self.functions.get(&function.name.to_ascii_lowercase()).is_some_and(others) {
                return Err(CommandError::new(format!(
                    "ERR Function {} already exists",
                    function.name
                )));
            }
        }
        self.remove(library.name.as_bytes());
        for (place, function) in library.functions.iter().enumerate() {
            // If two names differ only in case, the first function is called.
            self.functions
                .entry(function.name.to_ascii_lowercase())
                .or_insert_with(|| (Arc::clone(library), place));
        }
        self.by_name.insert(library.name.clone(), Arc::clone(library));
        Ok(())
    }

    /// Removes a library. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) =
            std::str::from_utf8(name).ok().and_then(|name| self.by_name.remove(name))
        else {
            return false;
        };
        self.functions.retain(|_, (owner, _)| !Arc::ptr_eq(owner, &library));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str]) -> Arc<Library> {
        let function = |name: &&str| Function {
            name: (*name).to_owned(),
            description: None,
            flags: ScriptFlags::default(),
            reach: Reach::default(),
        };
        Library::new(name.to_owned(), b"", functions.iter().map(function).collect())
    }

    #[test]
    fn names_are_unique_over_all_libraries() {
        let mut all = Libraries::default();
        all.put(&library("one", &["a", "B"])).expect("nothing is there");
        let refused = all.put(&library("two", &["c", "b"])).expect_err("B is there");
        assert_eq!(refused.text(), "ERR Function b already exists");
        assert_eq!(all.counts(), (1, 2));
        all.put(&library("one", &["b", "d"])).expect("a library may replace itself");
        assert!(all.function(b"a").is_none());
        assert_eq!(all.function(b"D").map(|(library, _)| library.name.as_str()), Some("one"));
        all.put(&library("twins", &["X", "x"])).expect("they are its own");
        assert_eq!(all.function(b"x").map(|(_, function)| function.name.as_str()), Some("X"));
        assert!(all.remove(b"one") && !all.remove(b"ONE"));
        assert_eq!((all.counts(), all.function(b"b").is_none()), ((1, 2), true));
    }
}
