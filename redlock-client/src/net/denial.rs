//! Tells the refusals that only a change of settings can end from those that pass by themselves.

use std::fmt;

const ONLY_TLS: &str = "ERR this port accepts only TLS";

/// Why a connection could not be opened or used. It never holds a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkError {
    pub(crate) why: String,
    /// What somebody must change, if this is a denial.
    pub(crate) remedy: Option<&'static str>,
    /// Whether this is the denial of a member that serves, and so that of its cluster.
    pub(crate) is_confirmed: bool,
}

impl LinkError {
    /// A failure that will repeat itself until somebody applies the `remedy`.
    pub(crate) fn denial(why: &str, remedy: &'static str) -> Self {
        Self { remedy: Some(remedy), ..why.trim_end_matches('.').into() }
    }

    pub(crate) fn is_denial(&self) -> bool {
        self.remedy.is_some()
    }

    /// The same cause, as one that may pass by itself.
    pub(crate) fn without_remedy(self) -> Self {
        self.why.into()
    }

    /// Names the place or the step that has failed.
    pub(crate) fn at(self, place: impl fmt::Display) -> Self {
        Self { why: format!("{place}: {}", self.why), ..self }
    }

    /// Lists all causes. If there are denials, they come last, and the last one gives the remedy.
    pub(crate) fn join(mut errors: Vec<Self>) -> Self {
        errors.sort_by_key(Self::is_denial);
        let causes: Vec<_> = errors.iter().map(|error| error.why.as_str()).collect();
        Self { remedy: errors.last().and_then(|error| error.remedy), ..causes.join(", ").into() }
    }
}

impl From<String> for LinkError {
    fn from(why: String) -> Self {
        Self { why, remedy: None, is_confirmed: false }
    }
}

impl From<&str> for LinkError {
    fn from(why: &str) -> Self {
        why.to_owned().into()
    }
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.remedy {
            Some(remedy) => write!(f, "{}; retrying cannot help: {remedy}", self.why),
            None => f.write_str(&self.why),
        }
    }
}

/// Whether the server refuses the whole connection with this error, whatever the command was.
pub(crate) fn refuses_connection(error: &str) -> bool {
    error.starts_with("DENIED") || error.starts_with(ONLY_TLS)
}

/// Describes a refused set-up command.
pub(crate) fn refused(command: &str, error: &str) -> LinkError {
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
        return why.into();
    };
    LinkError::denial(&why, remedy)
}
