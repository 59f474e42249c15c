//! Reads the template hashes of Redis 8.10, which store their fields apart from their values.

use std::io::Read;

use super::source::{DumpError, Fields, Source};
use super::{compact, kind};

/// The fields in a value are one listpack.
const FIELDS_PACKED: u64 = 0;
/// They are a count and that many strings.
const FIELDS_PLAIN: u64 = 1;

/// Reads a template that later values of the file refer to.
///
/// # Errors
/// If it is truncated or damaged.
pub fn read_template<R: Read>(source: &mut Source<R>) -> Result<(), DumpError> {
    let id = source.length()?;
    let count = source.length()?;
    let fields = strings(source, count)?.into();
    match source.templates.insert(id, fields) {
        None => Ok(()),
        Some(_) => Err(DumpError::Damaged("two hash templates have the same id")),
    }
}

/// Reads the fields of a template hash, and as many values.
pub(super) fn fields_and_values<R: Read>(
    kind: u8,
    source: &mut Source<R>,
) -> Result<(Fields, Vec<Vec<u8>>), DumpError> {
    let (fields, values) = match kind {
        kind::TEMPLATE_LISTPACK => (own_fields(source)?, packed_values(source)?.1),
        kind::TEMPLATE_LISTPACK_REF => {
            let (id, values) = packed_values(source)?;
            (shared_fields(source, id)?, values)
        }
        _ => {
            let fields = if kind == kind::TEMPLATE_ARRAY {
                own_fields(source)?
            } else {
                let id = source.length()?;
                shared_fields(source, id)?
            };
            let values = strings(source, fields.len() as u64)?;
            (fields, values)
        }
    };
    if fields.len() != values.len() {
        return Err(DumpError::Damaged("the values of a hash do not match its template"));
    }
    Ok((fields, values))
}

fn strings<R: Read>(source: &mut Source<R>, count: u64) -> Result<Vec<Vec<u8>>, DumpError> {
    (0..count).map(|_| source.string()).collect()
}

fn own_fields<R: Read>(source: &mut Source<R>) -> Result<Fields, DumpError> {
    match source.length()? {
        FIELDS_PACKED => {
            let packed = source.string()?;
            Ok(compact::listpack_from(source, &packed)?
                .iter()
                .map(|field| field.to_vec())
                .collect())
        }
        FIELDS_PLAIN => {
            let count = source.length()?;
            Ok(strings(source, count)?.into())
        }
        _ => Err(DumpError::Damaged("a hash template has an unknown format")),
    }
}

fn shared_fields<R>(source: &Source<R>, id: u64) -> Result<Fields, DumpError> {
    source.templates.get(&id).cloned().ok_or(DumpError::Damaged("a hash lacks its template"))
}

/// Reads a listpack of a template's id and the values.
fn packed_values<R: Read>(source: &mut Source<R>) -> Result<(u64, Vec<Vec<u8>>), DumpError> {
    let packed = source.string()?;
    let mut entries = compact::listpack_from(source, &packed)?.into_iter();
    let id = entries.next().and_then(|id| u64::try_from(id.integer()?).ok());
    let id = id.ok_or(DumpError::Damaged("a hash names no template"))?;
    Ok((id, entries.map(|value| value.to_vec()).collect()))
}
