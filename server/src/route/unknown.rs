//! The errors for commands that do not exist, and for families that Redis has and Holdfast has not.

use holdfast_engine::CommandError;
use holdfast_engine::command::Args;

/// A family of commands that is not here.
struct Family {
    /// What the commands work on.
    what: &'static str,
    /// How their names begin.
    prefix: &'static str,
    /// What follows the prefix; empty if anything does.
    names: &'static [&'static str],
}

const fn module(what: &'static str, prefix: &'static str) -> Family {
    Family { what, prefix, names: &[] }
}

const FAMILIES: &[Family] = &[
    module("JSON documents", "JSON."),
    module("Bloom filters", "BF."),
    module("cuckoo filters", "CF."),
    module("count-min sketches", "CMS."),
    module("top-k lists", "TOPK."),
    module("t-digests", "TDIGEST."),
    module("search indexes", "FT."),
    module("time series", "TS."),
    Family {
        what: "vector sets",
        prefix: "V",
        names: &[
            "ADD",
            "CARD",
            "DIM",
            "EMB",
            "GETATTR",
            "INFO",
            "ISMEMBER",
            "LINKS",
            "RANDMEMBER",
            "RANGE",
            "REM",
            "SETATTR",
            "SIM",
        ],
    },
    Family {
        what: "arrays",
        prefix: "AR",
        names: &[
            "COUNT",
            "DEL",
            "DELRANGE",
            "GET",
            "GETRANGE",
            "GREP",
            "INFO",
            "INSERT",
            "LASTITEMS",
            "LEN",
            "MGET",
            "MSET",
            "NEXT",
            "OP",
            "RING",
            "SCAN",
            "SEEK",
            "SET",
        ],
    },
];

impl Family {
    fn has(&self, name: &[u8]) -> bool {
        let Some((prefix, rest)) = name.split_at_checked(self.prefix.len()) else { return false };
        prefix.eq_ignore_ascii_case(self.prefix.as_bytes())
            && (self.names.is_empty()
                || self.names.iter().any(|name| rest.eq_ignore_ascii_case(name.as_bytes())))
    }
}

/// The error reports at most this many bytes of the name, and of the arguments.
const SHOWN_LEN_MAX: usize = 128;

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_LEN_MAX)]).into_owned()
}

/// `ERR unknown command 'x', with args beginning with: 'a' 'b' `, or the reason why the command of
/// a newer Redis is not here.
pub(super) fn unknown_command(args: Args<'_>) -> CommandError {
    let name = shown(args[0]);
    if let Some(family) = FAMILIES.iter().find(|family| family.has(args[0])) {
        return CommandError::new(format!(
            "ERR unknown command '{name}': Holdfast has no {}, because it is made for locks, \
             queues, counters and caches",
            family.what
        ));
    }
    let mut beginning = String::new();
    for arg in &args[1..] {
        if beginning.len() >= SHOWN_LEN_MAX {
            break;
        }
        let room = SHOWN_LEN_MAX - beginning.len();
        let arg = String::from_utf8_lossy(&arg[..arg.len().min(room)]);
        beginning.push_str(&format!("'{arg}' "));
    }
    CommandError::new(format!(
        "ERR unknown command '{name}', with args beginning with: {beginning}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_that_are_not_here_are_named() {
        for (name, what) in [
            ("json.set", "JSON documents"),
            ("FT.SEARCH", "search indexes"),
            ("vadd", "vector sets"),
            ("ARSET", "arrays"),
        ] {
            let error = unknown_command(&[name.as_bytes()]);
            assert!(error.text().contains(what), "{error}");
        }
        for name in ["", "V", "vat", "art", "JSON", "nosuch"] {
            let error = unknown_command(&[name.as_bytes(), b"a"]);
            assert!(error.text().ends_with("beginning with: 'a' "), "{error}");
        }
    }
}
