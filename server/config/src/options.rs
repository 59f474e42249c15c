//! Reads the options of the tools, most with clap. No error may show a value, which could be a password.

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::error::{ConfigError, Origin};
use super::secrets::{self, HIDDEN, without_values};

/// The error about an option, which is given by its name without dashes and its values.
pub(super) fn wrong(words: &[Vec<u8>], reason: &'static str) -> ConfigError {
    let words = secrets::hide(words);
    let text = words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ");
    let text = format!("--{text}");
    ConfigError::Line { place: Origin::CommandLine, text, reason: reason.into() }
}

/// Parses `args`, which lack the program's name.
pub(super) fn parse<T: Parser>(args: impl Iterator<Item = String>) -> Result<T, String> {
    T::try_parse_from(std::iter::once("holdfast-server".to_owned()).chain(args)).map_err(
        |mut error| {
            let kind = match error.kind() {
                ErrorKind::UnknownArgument => ContextKind::InvalidArg,
                _ => ContextKind::InvalidValue,
            };
            let shown = match error.get(kind).map(ToString::to_string).unwrap_or_default() {
                text if text.is_empty() => text,
                text if kind == ContextKind::InvalidArg && text.starts_with('-') => {
                    without_values(&text)
                }
                _ => HIDDEN.to_owned(),
            };
            error.insert(kind, ContextValue::String(shown));
            // This tip repeats the argument.
            error.remove(ContextKind::Suggested);
            error.to_string().trim_start_matches("error: ").trim_end().to_owned()
        },
    )
}
