//! Reads hashes in RDB's encodings, with and without expiries of their fields.

use std::io::Read;

use super::compact;
use super::form::{Fit, Form};
use super::kind;
use super::source::{DumpError, Source, capacity};
use super::template;
use crate::time::Date;
use crate::value::hash::{FieldExpiry, FieldSet, Hash, HashLimits, Table as HashTable};
use crate::value::listpack::{Entry, Listpack, Packed};

/// Builds a hash from fields and values.
struct HashMaker {
    made: Made,
}

enum Made {
    /// Always the small encoding.
    Compact(Listpack),
    /// Always the large encoding.
    Large(HashTable),
    /// The encoding that the thresholds require.
    By(Hash, HashLimits),
}

impl HashMaker {
    fn new(small: bool, count: u64, fit: Fit<'_>) -> Self {
        let made = match fit {
            Fit::As(_) if small => Made::Compact(Listpack::new()),
            Fit::As(_) => Made::Large(HashTable::with_capacity(capacity(count))),
            Fit::By(limits) => {
                let limits = HashLimits::from(limits);
                if count > limits.entries as u64 {
                    Made::By(Hash::large(HashTable::with_capacity(capacity(count))), limits)
                } else {
                    Made::By(Hash::default(), limits)
                }
            }
        };
        Self { made }
    }

    fn add(&mut self, field: &[u8], value: &[u8]) -> Result<(), DumpError> {
        let new = match &mut self.made {
            Made::Compact(pack) => {
                if !pack.has_room_for(field.len() + value.len() + 32) {
                    return Err(DumpError::Damaged("a small hash is too large"));
                }
                let new = pack.find(&Packed::new(field), 0, 2).is_none();
                pack.push_back(field);
                pack.push_back(value);
                new
            }
            Made::Large(table) => table.insert(field, value) == FieldSet::Created,
            Made::By(hash, limits) => {
                hash.set(field, value, FieldExpiry::Kept, *limits) == FieldSet::Created
            }
        };
        if new { Ok(()) } else { Err(DumpError::Damaged("a field occurs twice")) }
    }

    fn finish(self) -> Result<Hash, DumpError> {
        let made = match self.made {
            Made::Compact(mut pack) => {
                pack.shrink_to_fit();
                Hash::compact(pack)
            }
            Made::Large(table) => Hash::large(table),
            Made::By(hash, _) => hash.with_shared_names(),
        };
        if made.stored_len() == 0 { Err(DumpError::Empty) } else { Ok(made) }
    }
}

/// Whether alternating fields and values make a hash in the small encoding.
fn is_small(entries: &[Entry<'_>], fit: Fit<'_>) -> bool {
    let Fit::By(limits) = fit else { return true };
    let limits = HashLimits::from(limits);
    entries.len() / 2 <= limits.entries
        && entries.iter().all(|one| one.text_len() <= limits.value_len)
}

pub(super) fn hash<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Hash, DumpError> {
    if kind == kind::HASH {
        let count = source.length()?;
        let mut maker = HashMaker::new(false, count, fit);
        let (mut field, mut value) = (Vec::new(), Vec::new());
        for _ in 0..count {
            maker.add(source.string_in(&mut field)?, source.string_in(&mut value)?)?;
        }
        return maker.finish();
    }
    let packed = source.string()?;
    let entries = match kind {
        kind::HASH_ZIPMAP => compact::zipmap(&packed)?,
        kind::HASH_ZIPLIST => compact::ziplist(&packed)?,
        _ => compact::listpack_from(source, &packed)?,
    };
    let (pairs, []) = entries.as_chunks::<2>() else {
        return Err(DumpError::Damaged("a field without a value"));
    };
    if !entries.is_empty()
        && is_small(&entries, fit)
        && let Some(hash) = Hash::of_entries(&entries)
    {
        return Ok(hash);
    }
    let mut maker = HashMaker::new(true, pairs.len() as u64, fit);
    let (room, value_room) = (&mut itoa::Buffer::new(), &mut itoa::Buffer::new());
    for [field, value] in pairs {
        maker.add(field.text(room), value.text(value_room))?;
    }
    maker.finish()
}

/// Decodes a template hash of Redis 8.10 into an ordinary one.
pub(super) fn template_hash<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Hash, DumpError> {
    let (fields, values) = template::fields_and_values(kind, source)?;
    let mut maker = HashMaker::new(false, fields.len() as u64, fit);
    for (field, value) in fields.iter().zip(values) {
        maker.add(field, &value)?;
    }
    maker.finish()
}

const BAD_EXPIRY: DumpError = DumpError::Damaged("an expiry of a field is out of range");

/// Decodes a hash of Redis 7.4: the earliest expiry, then each field with its distance from that
/// plus one; 0 means no expiry.
pub(super) fn hash_with_expiries<R: Read>(
    kind: u8,
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Hash, DumpError> {
    let pre_ga = matches!(kind, kind::HASH_METADATA_PRE_GA | kind::HASH_LISTPACK_EX_PRE_GA);
    // Previews store each field's expiry itself. Starting at 1 cancels the subtraction below.
    let earliest = if pre_ga { 1 } else { i64::from_le_bytes(source.array()?) };
    let mut expiries: Vec<(Vec<u8>, Date)> = Vec::new();
    let mut made;
    if matches!(kind, kind::HASH_METADATA | kind::HASH_METADATA_PRE_GA) {
        let count = source.length()?;
        made = HashMaker::new(matches!(fit, Fit::As(Form::SmallHash)), count, fit);
        for _ in 0..count {
            let distance = source.length()?;
            let (field, value) = (source.string()?, source.string()?);
            made.add(&field, &value)?;
            if distance > 0 {
                let at = i64::try_from(distance - 1).ok().and_then(|ms| earliest.checked_add(ms));
                expiries.push((field, Date(at.ok_or(BAD_EXPIRY)?)));
            }
        }
    } else {
        let packed = source.string()?;
        let entries = compact::listpack_from(source, &packed)?;
        let (triplets, []) = entries.as_chunks::<3>() else {
            return Err(DumpError::Damaged("a field without a value or an expiry"));
        };
        made = HashMaker::new(true, triplets.len() as u64, fit);
        for [field, value, at] in triplets {
            made.add(&field.to_vec(), &value.to_vec())?;
            match at.integer().ok_or(BAD_EXPIRY)? {
                0 => {}
                at => expiries.push((field.to_vec(), Date(at))),
            }
        }
    }
    let mut hash = made.finish()?;
    for (field, at) in expiries {
        if at.0 < 0 {
            return Err(BAD_EXPIRY);
        }
        hash.set_field_expiry(&field, Some(source.offset.time(at)));
    }
    Ok(hash)
}

/// Decodes a hash of Valkey 9: each field with its value and expiry, -1 for none.
pub(super) fn valkey_hash<R: Read>(
    source: &mut Source<R>,
    fit: Fit<'_>,
) -> Result<Hash, DumpError> {
    let count = source.length()?;
    let mut made = HashMaker::new(false, count, fit);
    let mut expiries = Vec::new();
    for _ in 0..count {
        let (field, value) = (source.string()?, source.string()?);
        made.add(&field, &value)?;
        match i64::from_le_bytes(source.array()?) {
            -1 => {}
            at if at < 0 => return Err(BAD_EXPIRY),
            at => expiries.push((field, Date(at))),
        }
    }
    let mut hash = made.finish()?;
    for (field, at) in expiries {
        hash.set_field_expiry(&field, Some(source.offset.time(at)));
    }
    Ok(hash)
}
