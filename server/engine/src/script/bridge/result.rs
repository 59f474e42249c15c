//! Converts what a script returns, or fails with, into a reply. No metamethod is called.

use std::cell::Cell;

use super::shared::Shared;
use super::value::{Table, Text, Value};
use crate::script::number;
use crate::{Blob, CommandError, Reply};

/// Deepest nesting of a script's result. Each level needs a stack frame here and in the encoder.
const RESULT_DEPTH_MAX: usize = 1_000;

/// The names of the fields that give a table its type.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a> {
    pub(super) err: Text<'a>,
    pub(super) ok: Text<'a>,
    pub(super) big_number: Text<'a>,
    pub(super) double: Text<'a>,
    pub(super) map: Text<'a>,
    pub(super) set: Text<'a>,
    pub(super) verbatim_string: Text<'a>,
    pub(super) string: Text<'a>,
    pub(super) counted: Text<'a>,
}

impl Fields<'_> {
    /// Whether statistics have already counted this error.
    pub(super) fn is_counted(&self, error: Table<'_>) -> bool {
        !matches!(error.field(self.counted), Value::Nil | Value::Boolean(false))
    }
}

/// The text of an error value, as `tostring` gives it; `None` for tables, functions and the like.
pub(super) fn error_text(error: Value<'_>) -> Option<Vec<u8>> {
    match error {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        Value::Number(n) => Some(number::format_g(n, 14).into_bytes()),
        Value::Nil => Some(b"nil".to_vec()),
        Value::Boolean(yes) => Some(yes.to_string().into_bytes()),
        _ => None,
    }
}

/// Reads what a script returned.
pub(super) struct Reader<'a> {
    pub(super) fields: &'a Fields<'a>,
    pub(super) shared: &'a Shared,
    /// The bytes of the reply so far.
    pub(super) len: Cell<usize>,
}

impl Reader<'_> {
    /// Converts a value by Redis's rules. If the script must end meanwhile, the reply is incomplete and must not
    /// be used.
    #[inline]
    pub(super) fn reply(&self, value: Value<'_>, depth: usize) -> Reply {
        /// Cost of a value in instructions, besides its bytes.
        const VALUE: usize = 10;
        const BYTES_PER_INSTRUCTION: usize = 16;
        let text = if let Value::String(text) = value { text.as_bytes() } else { b"" };
        let before = self.len.replace(self.len.get() + size_of::<Reply>() + text.len());
        if self.shared.charge(VALUE + text.len() / BYTES_PER_INSTRUCTION).is_err()
            || self.shared.check_buffer(before).is_err()
        {
            return Reply::Nil;
        }
        match value {
            Value::String(_) => Reply::bulk(text),
            Value::Number(n) => Reply::Integer(number::truncate(n)),
            Value::Boolean(yes) if self.shared.resp3.get() => Reply::Bool(yes),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth >= RESULT_DEPTH_MAX => {
                Reply::error(CommandError::known("ERR reached lua stack limit"))
            }
            Value::Table(table) => self.table(table, depth + 1),
            _ => Reply::Nil,
        }
    }

    /// Tries the fields in Redis's order.
    fn table(&self, table: Table<'_>, depth: usize) -> Reply {
        let fields = self.fields;
        if let Value::String(text) = table.field(fields.err) {
            let error = CommandError::new(String::from_utf8_lossy(text.as_bytes()));
            return Reply::error(if fields.is_counted(table) { error.counted() } else { error });
        }
        if let Value::String(text) = table.field(fields.ok) {
            return status(text.as_bytes());
        }
        if let Value::String(text) = table.field(fields.big_number) {
            return Reply::BigNumber(Blob::from(one_line(text.as_bytes())));
        }
        if let Value::Number(n) = table.field(fields.double) {
            return Reply::Double(n);
        }
        if let Value::Table(map) = table.field(fields.map) {
            return Reply::Map(self.pairs(map, depth));
        }
        if let Value::Table(set) = table.field(fields.set) {
            return Reply::Set(
                self.pairs(set, depth).into_iter().map(|(member, _)| member).collect(),
            );
        }
        if let Value::Table(verbatim) = table.field(fields.verbatim_string)
            && let Value::String(text) = verbatim.field(fields.string)
        {
            return Reply::Verbatim(Blob::copy_from(text.as_bytes()));
        }
        Reply::Array(self.elements(table, depth))
    }

    /// The elements before the first nil.
    fn elements(&self, table: Table<'_>, depth: usize) -> Vec<Reply> {
        let is_present = |index: &i64| !matches!(table.element(*index), Value::Nil);
        let mut items =
            Vec::with_capacity((1..=table.array_len() as i64).take_while(is_present).count());
        for index in (1..).take_while(is_present) {
            if self.shared.is_ending() {
                break;
            }
            items.push(self.reply(table.element(index), depth));
        }
        items
    }

    fn pairs(&self, table: Table<'_>, depth: usize) -> Vec<(Reply, Reply)> {
        // Adapters of iterators would add frames at each level of a deep reply.
        let mut pairs = Vec::new();
        for (key, value) in table.pairs() {
            if self.shared.is_ending() {
                break;
            }
            pairs.push((self.reply(key, depth), self.reply(value, depth)));
        }
        pairs
    }
}

fn status(text: &[u8]) -> Reply {
    if text == b"OK" { Reply::Ok } else { Reply::Simple(one_line(text).into()) }
}

/// `text` on one line, as the protocol requires.
fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}
