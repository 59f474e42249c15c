//! Why a backup cannot be written or read.

use std::fmt;

/// Its text is for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The store or the source does not serve now. A later try may succeed.
    Unavailable(String),
    /// There is no object of this name.
    Missing(String),
    /// An object of this name exists already.
    Exists(String),
    /// The object of this name is not as it was written.
    Damaged(String),
    /// The source no longer has the records that would continue the chain, for this reason.
    Gap(String),
    /// The operator must change something.
    Refused(String),
}

impl Error {
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged(_))
    }
}

pub(crate) fn refused(why: impl fmt::Display) -> Error {
    Error::Refused(why.to_string())
}

/// `None` for an object that is missing or damaged.
pub(crate) fn if_readable<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    read.map(Some).or_else(|error| if error.is_loss() { Ok(None) } else { Err(error) })
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(text) | Self::Refused(text) => f.write_str(text),
            Self::Missing(name) => write!(f, "the object {name} is missing"),
            Self::Exists(name) => write!(f, "another node has written the object {name}"),
            Self::Damaged(name) => write!(f, "the object {name} is cut or altered"),
            Self::Gap(why) => write!(f, "a new snapshot is needed, because {why}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        error.downcast().unwrap_or_else(|other| Self::Unavailable(other.to_string()))
    }
}
