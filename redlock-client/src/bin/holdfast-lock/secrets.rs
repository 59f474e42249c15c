//! Keeps the passwords in `--nodes` out of the process list, which every user can read.
//!
//! The program replaces itself, and passes the lists in its environment, which only its own user can
//! read. Unlike overwriting the arguments in place, this needs no unsafe code and works on every Unix.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::{env, io};

/// Holds the lists, one in each line. The command does not inherit it.
pub(crate) const VARIABLE: &str = "HOLDFAST_HIDDEN_NODES";
/// What the process list shows instead of each list.
const PLACEHOLDER: &str = "(hidden)";

/// Whether one of the `lists` of nodes has a password, before a host or in a query.
pub(crate) fn has_password(lists: &[String]) -> bool {
    lists.iter().any(|list| ["@", "pass=", "password="].iter().any(|sign| list.contains(sign)))
}

/// Starts this program again in the same process, without the `lists` among its arguments.
pub(crate) fn hide(lists: &[String]) -> io::Result<Infallible> {
    let mut args: Vec<OsString> = env::args_os().collect();
    for arg in args.iter_mut().take_while(|arg| *arg != "--") {
        let Some(text) = arg.to_str() else { continue };
        if text.starts_with("--nodes=") {
            *arg = format!("--nodes={PLACEHOLDER}").into();
        } else if lists.iter().any(|list| list == text) {
            *arg = PLACEHOLDER.into();
        }
    }
    let mut again = Command::new(env::current_exe()?);
    Err(again.arg0(&args[0]).args(&args[1..]).env(VARIABLE, lists.join("\n")).exec())
}

/// The lists that were given, if `lists` are what [`hide`] has left of them.
pub(crate) fn recover(lists: &[String]) -> Option<Vec<String>> {
    lists.first().filter(|list| *list == PLACEHOLDER)?;
    Some(env::var(VARIABLE).ok()?.lines().map(str::to_owned).collect())
}
