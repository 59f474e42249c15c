//! The metatable that marks a table as an array, so that it is encoded as one even if it is empty.

use crate::script::LibError;
use crate::script::args::Args;
use crate::script::bridge::value::{Table, Value};

const FIELD: &str = "__is_cjson_array";

fn is_by_field(args: &Args<'_>) -> bool {
    args.shared.follows(|rules| rules.cjson_marks_arrays_by_field)
}

/// The metatable for a decoded array. Each gets its own, so that a script's changes reach no other array or run.
pub(super) fn array_mark<'a>(args: &Args<'a>) -> Result<Table<'a>, LibError> {
    if !is_by_field(args) {
        return Ok(args.own);
    }
    let metatable = args.maker.table(None)?;
    args.maker.set_field(metatable, FIELD, Value::Boolean(true))?;
    Ok(metatable)
}

pub(super) fn marks_array<'a>(args: &Args<'a>, metatable: Table<'a>) -> Result<bool, LibError> {
    if !is_by_field(args) {
        return Ok(metatable == args.own);
    }
    let mark = metatable.field(args.maker.text(FIELD.as_bytes())?);
    Ok(!matches!(mark, Value::Nil | Value::Boolean(false)))
}
