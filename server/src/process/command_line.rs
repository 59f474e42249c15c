//! Keeps the secrets among the arguments out of the process list, which every user can read.
//!
//! The other arguments stay, so that scripts still find a server by its port or its file.

use std::env;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::LazyLock;

use holdfast_config::ConfigError;
use holdfast_config::secrets::{self, HIDDEN};

/// Stands for [`HIDDEN`] if that does not fit, because the secrets are shorter.
const HIDDEN_SHORT: &[u8] = b"*";

/// Read before they are overwritten.
static GIVEN: LazyLock<Vec<OsString>> = LazyLock::new(|| env::args_os().collect());

/// Overwrites the secrets, and returns the program's name and the arguments that it was given.
///
/// # Errors
/// If they were copied from the process list. The placeholder would be a password that everybody knows.
pub(crate) fn hide_secrets() -> Result<Vec<OsString>, ConfigError> {
    let given: Vec<Vec<u8>> = arguments().iter().map(|arg| arg.as_bytes().to_vec()).collect();
    let long = secrets::hide(&given);
    let short: Vec<Vec<u8>> = long.iter().map(|arg| shorten(arg)).collect();
    // Only an argument that has a placeholder differs between the two.
    if (0..given.len())
        .any(|at| long[at] != short[at] && [&long[at], &short[at]].contains(&&given[at]))
    {
        return Err(ConfigError::Usage(format!(
            "{HIDDEN} or * stands for a secret in the process list: give the real value"
        )));
    }
    if long != given {
        let old = join(&given);
        let new = join(if join(&long).len() <= old.len() { &long } else { &short });
        if let Err(error) = holdfast_os::replace_arguments(&old, new) {
            let _ = writeln!(
                io::stderr(),
                "WARNING the process list shows a secret, so put it into a configuration file: {error}"
            );
        }
    }
    Ok(GIVEN.clone())
}

/// The name by which the program was started, which may be that of a link.
pub(crate) fn program() -> &'static Path {
    GIVEN.first().map_or(Path::new(""), Path::new)
}

/// The arguments after the program's name, with their secrets.
pub(crate) fn arguments() -> &'static [OsString] {
    GIVEN.get(1..).unwrap_or_default()
}

fn shorten(arg: &[u8]) -> Vec<u8> {
    match arg.strip_suffix(HIDDEN.as_bytes()) {
        Some(name) if name.is_empty() || name.starts_with(b"-") => [name, HIDDEN_SHORT].concat(),
        _ => arg.to_vec(),
    }
}

/// The arguments as they lie in memory.
fn join(args: &[Vec<u8>]) -> Vec<u8> {
    args.iter().flat_map(|arg| arg.iter().copied().chain([0])).collect()
}
