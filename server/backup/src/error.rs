//! Why a backup cannot be written or read.

use std::fmt;

/// Its text is for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store or the source does not serve now. A later try may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// There is no object of this name.
    #[error("the object {0} is missing")]
    Missing(String),
    /// An object of this name exists already.
    #[error("another node has written the object {0}")]
    Exists(String),
    /// The object of this name is not as it was written.
    #[error("the object {0} is cut or altered")]
    Damaged(String),
    /// The source no longer has the records that would continue the chain, for this reason.
    #[error("a new snapshot is needed, because {0}")]
    Gap(String),
    /// The operator must change something.
    #[error("{0}")]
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

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        error.downcast().unwrap_or_else(|other| Self::Unavailable(other.to_string()))
    }
}
