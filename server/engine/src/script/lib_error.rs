//! The errors of library functions written in Rust.

/// Why a library function failed.
#[derive(Debug)]
pub(crate) enum LibError {
    /// Raised as a string with the caller's position in front.
    Text(String),
    /// Raised as a table `{err = text}`, as the functions of `redis` do.
    Reply(&'static str),
    /// The script must end, because of SCRIPT KILL or a limit.
    Ended,
}

impl LibError {
    #[cold]
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }
}
