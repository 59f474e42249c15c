//! Settings of encoding and decoding.

/// The settings that a script can change.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(super) sparse_convert: bool,
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
    pub(super) encode_max_depth: i64,
    pub(super) decode_max_depth: i64,
    pub(super) number_precision: i64,
    pub(super) keep_buffer: bool,
    pub(super) encode_invalid_numbers: InvalidNumbers,
    pub(super) decode_invalid_numbers: bool,
    pub(super) decode_array_with_array_mt: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidNumbers {
    Refuse,
    Write,
    Null,
}

pub(super) const DEFAULT: Settings = Settings {
    sparse_convert: false,
    sparse_ratio: 2,
    sparse_safe: 10,
    encode_max_depth: 1_000,
    decode_max_depth: 1_000,
    number_precision: 14,
    keep_buffer: true,
    encode_invalid_numbers: InvalidNumbers::Refuse,
    decode_invalid_numbers: true,
    decode_array_with_array_mt: false,
};
