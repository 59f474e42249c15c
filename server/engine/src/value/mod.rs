//! The data types that a key can hold: pure data, without the key and its expiry.

mod deadlines;
mod estimate;
pub mod glob;
pub mod hash;
pub mod hyperloglog;
pub mod intset;
pub mod list;
pub mod listpack;
pub mod lock;
pub mod long_double;
mod long_string;
pub(crate) mod members;
pub mod mortal;
pub mod number;
mod object;
pub mod offered;
pub(crate) mod search;
mod seen;
pub mod set;
mod size_class;
pub mod sorted_set;
pub mod stream;
pub mod vector;

pub use crate::short_bytes::{copy, equal};
pub use long_string::LongString;
pub use members::seed_members;
pub use number::integer_text;
pub use object::Object;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_stays_small() {
        // Every key whose value is not a short string pays for this size.
        assert!(size_of::<Object>() <= 32, "{}", size_of::<Object>());
    }

    #[test]
    fn only_canonical_integers_are_integers() {
        for (text, number) in [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("18446744073709551616", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("01", None),
            ("+1", None),
            (" 1", None),
            ("1 ", None),
            ("1.0", None),
        ] {
            assert_eq!(integer_text(text.as_bytes()), number, "{text:?}");
        }
    }
}
