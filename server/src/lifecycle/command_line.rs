//! Keeps the secrets among the arguments out of the process list, which every user can read.
//!
//! Like `holdfast-lock`, the program replaces itself, and passes the real arguments in its environment, which only its
//! own user can read. Unlike overwriting them in place, this needs no unsafe code and works on every Unix. The other
//! arguments stay, so that scripts still find a server by its port or its file.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use holdfast_config::secrets::{self, HIDDEN};
use holdfast_config::{ConfigError, words};

/// Holds the arguments after the program's name, quoted as in a configuration file.
const VARIABLE: &str = "HOLDFAST_HIDDEN_ARGUMENTS";

/// Returns the program's name and the arguments that it was given. If the process list shows a secret, this starts
/// the program again, so it must be called before anything is read or written.
///
/// # Errors
/// If they were copied from the process list. The placeholder would be a password that everybody knows.
pub(crate) fn hide_secrets() -> Result<Vec<OsString>, ConfigError> {
    let name = env::args_os().next().unwrap_or_default();
    let listed = listed();
    if recover(&listed).is_some() {
        // The second start was not through a link, whose name `pgrep` and `killall` may look for.
        let link = Path::new(&name).file_name().unwrap_or_default();
        let _ = fs::write("/proc/self/comm", link.as_bytes());
    } else {
        if listed.iter().any(|arg| is_placeholder(arg)) {
            return Err(ConfigError::Usage(format!(
                "{HIDDEN} stands for a secret in the process list: give the real value"
            )));
        }
        let shown = secrets::hide(&listed);
        if shown != listed {
            let Err(error) = start_again(&name, shown, &listed);
            let _ = writeln!(
                io::stderr(),
                "WARNING the process list shows a secret, so put it into a configuration file: {error}"
            );
        }
    }
    Ok(std::iter::once(name).chain(arguments()).collect())
}

/// The arguments that the program was given, with their secrets.
pub(super) fn arguments() -> impl Iterator<Item = OsString> {
    let listed = listed();
    recover(&listed).unwrap_or(listed).into_iter().map(OsString::from_vec)
}

/// The arguments that the process list shows.
fn listed() -> Vec<Vec<u8>> {
    env::args_os().skip(1).map(OsString::into_vec).collect()
}

fn is_placeholder(arg: &[u8]) -> bool {
    arg == HIDDEN.as_bytes() || arg.starts_with(b"--") && arg.ends_with(HIDDEN.as_bytes())
}

/// The arguments that were given, if `listed` is what [`start_again`] has left of them.
fn recover(listed: &[Vec<u8>]) -> Option<Vec<Vec<u8>>> {
    let given = words::split(&env::var_os(VARIABLE)?.into_vec())?;
    (secrets::hide(&given) == listed).then_some(given)
}

fn start_again(name: &OsStr, shown: Vec<Vec<u8>>, given: &[Vec<u8>]) -> io::Result<Infallible> {
    let quoted: Vec<Vec<u8>> = given.iter().map(|arg| words::quoted(arg)).collect();
    Err(Command::new(env::current_exe()?)
        .arg0(name)
        .args(shown.into_iter().map(OsString::from_vec))
        .env(VARIABLE, OsString::from_vec(quoted.join(&b' ')))
        .exec())
}
