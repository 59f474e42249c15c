//! Finding the keys among a command's arguments.

use super::arguments::Spread;
use super::row::{Command, NamedDatabases};
use crate::command::Args;
use crate::command::Flags;
use crate::command::{Access, Begin, Find, KeySpec, KeysError, Scope};
use crate::time::DbIndex;

impl Command {
    /// The key of a call that needs no other, if it has a fixed position. That is true of nearly all frequent calls.
    #[inline]
    #[must_use]
    pub fn single_key<'a>(&self, args: &[&'a [u8]]) -> Option<&'a [u8]> {
        let (
            Scope::Keys,
            [
                KeySpec {
                    begin: Begin::Index(first),
                    find: Find::Range { last, step, limit: 0 },
                    ..
                },
            ],
        ) = (self.scope, self.keys)
        else {
            return None;
        };
        let is_alone =
            *last == 0 || *last < 0 && first + step + last.unsigned_abs() as usize > args.len();
        args.get(*first).copied().filter(|_| is_alone)
    }

    /// Calls `found` with the argument index of each key and its access.
    ///
    /// # Errors
    /// [`KeysError`] if a count of keys is invalid. The handler then replies with its own error.
    pub fn each_key(
        &self,
        args: Args<'_>,
        mut found: impl FnMut(usize, Access),
    ) -> Result<(), KeysError> {
        for spec in self.keys {
            let Some(begin) = begin_of(spec.begin, args) else {
                continue;
            };
            match spec.find {
                Find::Range { last, step, limit } => {
                    let len = args.len();
                    let end = if last >= 0 {
                        begin + last as usize
                    } else if limit <= 1 {
                        len.checked_sub(last.unsigned_abs() as usize).ok_or(KeysError::Invalid)?
                    } else {
                        begin + (len.saturating_sub(begin)) / limit + last.unsigned_abs() as usize
                            - 2
                    };
                    for index in (begin..=end).step_by(step) {
                        if index >= len {
                            return Err(KeysError::Invalid);
                        }
                        found(index, spec.access);
                    }
                }
                Find::Count { at, first, step } => {
                    let count = args
                        .get(begin + at)
                        .and_then(|text| std::str::from_utf8(text).ok()?.parse::<usize>().ok())
                        .ok_or(KeysError::Invalid)?;
                    if count > args.len().saturating_sub(begin + first) {
                        return Err(KeysError::Invalid);
                    }
                    for n in 0..count {
                        let index = begin + first + n * step;
                        if index >= args.len() {
                            return Err(KeysError::Invalid);
                        }
                        found(index, spec.access);
                    }
                }
                Find::Unknown(find) => find(args, &mut |index| found(index, spec.access)),
            }
        }
        Ok(())
    }

    /// Argument indices of the keys with their access, for COMMAND GETKEYS.
    ///
    /// # Errors
    /// [`KeysError::NoKeys`] for a command without keys, [`KeysError::Invalid`] for bad counts.
    pub fn find_keys(&self, args: Args<'_>) -> Result<Vec<(usize, Access)>, KeysError> {
        let mut keys = Vec::new();
        if self.keys.iter().all(|spec| spec.access == Access::NotKey) {
            return Err(KeysError::NoKeys);
        }
        self.each_key(args, |index, access| {
            if access != Access::NotKey {
                keys.push((index, access));
            }
        })?;
        Ok(keys)
    }

    /// Calls `found` with each key. Shard channels are left out. If a count of keys is invalid, some
    /// keys may be missing; the handler then accesses none.
    pub fn each_named_key<'a>(&self, args: &[&'a [u8]], mut found: impl FnMut(&'a [u8])) {
        let _ = self.each_key(args, |index, access| {
            if access != Access::NotKey {
                found(args[index]);
            }
        });
    }

    /// The same command for those of its keys that `keeps` accepts, by their number and name. Only for
    /// [`Spread::AnyKey`].
    #[must_use]
    pub fn narrowed(&self, args: Args<'_>, keeps: impl Fn(usize, &[u8]) -> bool) -> Vec<Vec<u8>> {
        let mut places = Vec::new();
        let _ = self.each_key(args, |index, _| places.push(index));
        let (first, count) = (places.first().copied().unwrap_or(args.len()), places.len());
        places.retain(|index| keeps(index - first, args[*index]));
        let mut narrowed: Vec<Vec<u8>> = args[..first].iter().map(|arg| arg.to_vec()).collect();
        narrowed.extend(places.iter().map(|index| args[*index].to_vec()));
        match self.keys[0].find {
            // The keys are followed by one argument for each.
            Find::Range { limit: 2, .. } => {
                narrowed.extend(places.iter().map(|index| args[index + count].to_vec()));
                return narrowed;
            }
            Find::Count { .. } => narrowed[first - 1] = places.len().to_string().into_bytes(),
            Find::Range { .. } | Find::Unknown(_) => {}
        }
        narrowed.extend(args[first + count..].iter().map(|arg| arg.to_vec()));
        narrowed
    }

    /// Those of `count` databases in which it may access its keys, if `selected` is selected.
    pub fn databases_of(
        &self,
        args: Args<'_>,
        selected: DbIndex,
        count: u16,
    ) -> impl Iterator<Item = DbIndex> + Clone + use<> {
        let named = match (self.databases)(args) {
            NamedDatabases::These(named) => named,
            NamedDatabases::None | NamedDatabases::All => [None; 2],
        };
        let named = named.into_iter().filter_map(|db| u16::try_from(db?).ok());
        named.filter(move |db| *db < count).map(DbIndex).chain([selected])
    }

    /// Whether it accesses data that its keys do not name, and that any Raft group may own.
    #[must_use]
    pub fn needs_all_slots(&self, args: Args<'_>) -> bool {
        matches!(self.spread, Spread::Everywhere(_)) || (self.reads_unnamed)(args).is_some()
    }

    /// Whether the legacy triple does not describe all keys.
    #[must_use]
    pub fn has_movable_keys(&self) -> bool {
        self.flags.has(Flags::MOVABLE_KEYS)
            || self.keys.iter().any(|spec| {
                matches!(spec.find, Find::Count { .. })
                    || !matches!(spec.begin, Begin::Index(_) | Begin::IndexIf(..))
            })
    }
}

fn begin_of(begin: Begin, args: Args<'_>) -> Option<usize> {
    match begin {
        Begin::Index(index) => (index < args.len()).then_some(index),
        Begin::IndexIf(index, applies) => (index < args.len() && applies(args)).then_some(index),
        Begin::Keyword(_, _, find) | Begin::Unknown(find) => {
            find(args).filter(|index| *index < args.len())
        }
    }
}
