//! Tells the refusals that only a change of settings can end from those that pass by themselves.
//!
//! The public [`NodeCause::Connect`] holds only a text, so a denial is recognised by the words that
//! introduce its remedy.

use crate::error::NodeCause;

const BEFORE_REMEDY: &str = "; retrying cannot help: ";
const ONLY_TLS: &str = "ERR this port accepts only TLS";

/// Why one route led to no connection.
pub(crate) struct RouteError {
    pub(crate) why: String,
    /// Whether this is the denial of a member that serves, and so that of its cluster.
    pub(crate) is_confirmed: bool,
}

impl From<String> for RouteError {
    fn from(why: String) -> Self {
        Self { why, is_confirmed: false }
    }
}

impl From<RouteError> for String {
    fn from(error: RouteError) -> Self {
        error.why
    }
}

/// Describes a failure to connect that will repeat itself until somebody applies the `remedy`.
pub(crate) fn denial(why: &str, remedy: &str) -> String {
    format!("{}{BEFORE_REMEDY}{remedy}", why.trim_end_matches('.'))
}

pub(crate) fn is_denial(why: &str) -> bool {
    why.contains(BEFORE_REMEDY)
}

/// The cause without its remedy, which no longer counts as a denial.
pub(crate) fn without_remedy(why: &str) -> &str {
    why.split_once(BEFORE_REMEDY).map_or(why, |(cause, _)| cause)
}

/// Whether the node will answer the next attempt in the same way.
pub(crate) fn is_denied(cause: &NodeCause) -> bool {
    // Redis has had several texts for a command that a script may not run.
    const ERRORS: [&str; 4] =
        ["NOPERM", "NOAUTH", "ERR ACL failure", "ERR The user executing the script"];
    match cause {
        NodeCause::Connect(why) => is_denial(why),
        NodeCause::Refused(text) => ERRORS.iter().any(|error| text.starts_with(error)),
        _ => false,
    }
}

/// Whether the server refuses the whole connection with this error, whatever the command was.
pub(crate) fn refuses_connection(error: &str) -> bool {
    error.starts_with("DENIED") || error.starts_with(ONLY_TLS)
}

/// Describes a refused set-up command.
pub(crate) fn refused(command: &str, error: &str) -> String {
    // A server that lacks AUTH or HELLO repeats the arguments, and so the password.
    let cause = error.split_once(", with args").map_or(error, |(cause, _)| cause);
    let why = format!("{command} refused: {cause}");
    let begins = |texts: &[&str]| texts.iter().any(|text| cause.starts_with(text));
    let remedy = if begins(&["WRONGPASS", "NOAUTH", "ERR invalid password"]) {
        "put the right user:password@ or :password@ before the host in the URL"
    } else if begins(&["ERR AUTH", "ERR Client sent AUTH"]) {
        "remove the password from the URL"
    } else if begins(&[ONLY_TLS]) {
        "write rediss:// in the URL"
    } else if begins(&["ERR DB index", "ERR SELECT"]) {
        "name another database in the URL"
    } else if begins(&["NOPERM", "NOPROTO", "DENIED", "ERR unknown command"]) {
        "change the URL or the server's settings"
    } else {
        return why;
    };
    denial(&why, remedy)
}
