//! The encoding of a value beside its RDB type, and the record of a decoded value.

use crate::limits::Limits;
use crate::record::{INLINE_VALUE_LEN_MAX, Record, StringValue, Value};
use crate::time::ClockMillis;
use crate::value::list::ListForm;
use crate::value::set::Set;
use crate::value::{LongString, Object};

/// The encoding of a value, where RDB does not preserve it. Persisted: never renumber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Form {
    /// The RDB type says everything.
    #[default]
    Natural = 0,
    /// A string that OBJECT ENCODING calls `raw`.
    RawString = 1,
    /// A string that is stored as text although it is a canonical integer.
    Text = 2,
    /// A set of strings in the small encoding.
    SmallSet = 3,
    /// A set in the large encoding.
    LargeSet = 4,
    /// See [`ListForm`].
    SmallList = 5,
    /// See [`ListForm`].
    ListpackList = 6,
    /// See [`ListForm`].
    Quicklist = 7,
    /// A hash in the small encoding, written with the type for expiring fields.
    SmallHash = 8,
}

impl Form {
    /// The form with this number. An unknown number, from a newer version, is `Natural`.
    #[must_use]
    pub fn of(number: u8) -> Self {
        const ALL: [Form; 9] = [
            Form::Natural,
            Form::RawString,
            Form::Text,
            Form::SmallSet,
            Form::LargeSet,
            Form::SmallList,
            Form::ListpackList,
            Form::Quicklist,
            Form::SmallHash,
        ];
        ALL.get(usize::from(number)).copied().unwrap_or_default()
    }

    /// The form of a record's value.
    #[must_use]
    pub fn of_record(record: &Record) -> Self {
        match record.value() {
            Value::Integer(_) => Self::Natural,
            Value::String(_) if record.is_raw() => Self::RawString,
            Value::String(text) if crate::value::integer_text(text).is_some() => Self::Text,
            Value::String(_) => Self::Natural,
            Value::Object(object) => Self::of_object(object),
        }
    }

    fn of_object(object: &Object) -> Self {
        match object {
            Object::Set(set) => match set.plain() {
                Set::Pack(_) => Self::SmallSet,
                Set::Table(_) => Self::LargeSet,
                _ => Self::Natural,
            },
            Object::List(list) => match list.form() {
                ListForm::Small => Self::SmallList,
                ListForm::Listpack => Self::ListpackList,
                ListForm::Quicklist => Self::Quicklist,
            },
            _ => Self::Natural,
        }
    }
}

/// Which encoding a decoded value gets.
#[derive(Debug, Clone, Copy)]
pub enum Fit<'a> {
    /// The encoding it had, given by its type and this form.
    As(Form),
    /// The encoding for the configured thresholds. Redis does the same when it loads a file.
    By(&'a Limits),
}

/// A decoded value.
#[derive(Debug)]
pub enum Decoded {
    /// A string.
    String(Vec<u8>),
    /// A string that is stored as text.
    Text(Vec<u8>),
    /// A string whose encoding is `raw`.
    Raw(Vec<u8>),
    /// Anything else.
    Object(Object),
}

impl Decoded {
    /// The record of this value under a key, with the key's own expiry.
    #[must_use]
    pub fn into_record(self, key: &[u8], own_expiry: Option<ClockMillis>) -> Record {
        match self {
            Self::Object(Object::Hash(mut hash)) => {
                let expires_at = hash.settle_expiry(own_expiry);
                Record::object(key, Object::Hash(hash), expires_at)
            }
            Self::Object(object) => Record::object(key, object, own_expiry),
            Self::String(text) | Self::Text(text) | Self::Raw(text)
                if text.len() > INLINE_VALUE_LEN_MAX =>
            {
                Record::object(key, Object::String(LongString::from(text).into()), own_expiry)
            }
            Self::String(text) => Record::string(key, StringValue::Bytes(&text), own_expiry),
            Self::Text(text) => Record::string(key, StringValue::Text(&text), own_expiry),
            Self::Raw(text) => Record::string(key, StringValue::Raw(&text), own_expiry),
        }
    }
}
