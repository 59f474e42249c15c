//! The first line of a library, `#!lua name=…`, and the functions that its code registers.

use crate::command::{Reach, ScriptFlags};
use crate::keyspace::Function;
use crate::words::split_by;
use crate::{CommandError, Reply};

/// Most instructions that the code of a library may run to register its functions. Redis allows
/// half a second instead. Instructions are counted so that all nodes decide alike.
pub(crate) const LOAD_INSTRUCTIONS_MAX: u64 = 20_000_000;

const BAD_NAME: CommandError = CommandError::known(
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least \
     one character long",
);
const BAD_METADATA: CommandError = CommandError::known("ERR Invalid library metadata");

/// The code of a library, with its first line parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Metadata<'a> {
    /// The library's name.
    pub(crate) name: String,
    /// The code to compile: without the `#!` line, but with its line break, so that line numbers in
    /// errors match the whole file.
    pub(crate) code: &'a [u8],
}

impl<'a> Metadata<'a> {
    /// Parses the first line.
    ///
    /// # Errors
    /// Redis's error if the line is missing, or names another engine, or has no valid name.
    pub(crate) fn parse(library: &'a [u8]) -> Result<Self, CommandError> {
        if !library.starts_with(b"#!") {
            return Err(CommandError::known("ERR Missing library metadata"));
        }
        let end = library.iter().position(|byte| *byte == b'\n').ok_or(BAD_METADATA)?;
        let (line, code) = library.split_at(end);
        let mut words = split_by(line, u8::is_ascii_whitespace).ok_or(BAD_METADATA)?.into_iter();
        let engine = words.next().ok_or(BAD_METADATA)?;
        let mut name = None;
        for word in words {
            match word.split_at_checked(b"name=".len()) {
                Some((key, value)) if key.eq_ignore_ascii_case(b"name=") => {
                    if name.replace(value.to_vec()).is_some() {
                        return Err(CommandError::known(
                            "ERR Invalid metadata value, name argument was given multiple times",
                        ));
                    }
                }
                _ => {
                    return Err(CommandError::new(format!(
                        "ERR Invalid metadata value given: {}",
                        String::from_utf8_lossy(&word)
                    )));
                }
            }
        }
        let name = name.ok_or(CommandError::known("ERR Library name was not given"))?;
        let name = String::from_utf8(name).map_err(|_| BAD_NAME)?;
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        {
            return Err(BAD_NAME);
        }
        let engine = &engine[2..];
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err(CommandError::new(format!(
                "ERR Engine '{}' not found",
                String::from_utf8_lossy(engine)
            )));
        }
        Ok(Self { name, code })
    }
}

/// The functions in the reply of a load: `{name, description or false, {flag, …}}` each.
pub(crate) fn registered(reply: Reply) -> Vec<Function> {
    let Reply::Array(rows) = reply else { return Vec::new() };
    rows.into_iter().filter_map(function).collect()
}

fn function(row: Reply) -> Option<Function> {
    let Reply::Array(fields) = row else { return None };
    let [Reply::Bulk(name), description, Reply::Array(names)] = &fields[..] else { return None };
    let mut flags = ScriptFlags::default();
    for name in names {
        if let Reply::Bulk(name) = name {
            flags.set(std::str::from_utf8(name).ok()?);
        }
    }
    let description = match description {
        Reply::Bulk(text) => Some(Box::from(&text[..])),
        _ => None,
    };
    let name = std::str::from_utf8(name).ok()?.to_owned();
    Some(Function { name, description, flags, reach: Reach::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(library: &str) -> String {
        match Metadata::parse(library.as_bytes()) {
            Ok(metadata) => metadata.name,
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_first_line_is_read_as_redis_reads_it() {
        assert_eq!(Metadata::parse(b"#!LUA name=l_1\nx").map(|read| read.code), Ok(&b"\nx"[..]));
        assert_eq!(name("#!lua  NAME=\"a\\x62\" \n"), "ab");
        assert_eq!(name("#!lua name='a'\n"), "a");
        assert_eq!(name("lua name=a\n"), "ERR Missing library metadata");
        for bad in ["#!lua name=a", "#!lua name='a\n", "#!lua name='a'b\n", "#!lua name=\"a\\\n"] {
            assert_eq!(name(bad), "ERR Invalid library metadata", "{bad:?}");
        }
        assert_eq!(name("#!lua\n"), "ERR Library name was not given");
        assert_eq!(name("#!x name=a\n"), "ERR Engine 'x' not found");
        assert_eq!(name("#! name=a\n"), "ERR Engine '' not found");
        assert_eq!(name("#!lua name=a b=c\n"), "ERR Invalid metadata value given: b=c");
        assert_eq!(name("#!lua\0name=a\n"), "ERR Library name was not given");
        assert_eq!(name("#!'lua'\tname=a\"\\_\"\r\n"), "a_");
        assert!(name("#!lua name=a name=a\n").ends_with("given multiple times"));
        for bad in ["", "a-b", "\"a b\"", "ä"] {
            assert_eq!(name(&format!("#!lua name={bad}\n")), BAD_NAME.to_string(), "{bad:?}");
        }
    }
}
