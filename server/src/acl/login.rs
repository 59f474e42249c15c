//! How a client has got in, so that its login can be checked again under other users.

use super::User;
use super::password::{self, Hash};

/// What a client has shown to act as its user.
#[derive(Debug, Clone, Default)]
pub enum Login {
    /// Nothing that depends on the users: it has not logged in, or has the admin port's token.
    #[default]
    None,
    /// The user `default` needed no password.
    Open,
    /// A password with this hash.
    Password(Hash),
    /// A certificate that names the user.
    Certificate,
}

impl Login {
    /// A login by AUTH or HELLO.
    #[must_use]
    pub fn by_password(password: &[u8]) -> Self {
        Self::Password(password::hash(password))
    }

    /// Whether it would succeed for this user.
    #[must_use]
    pub fn is_valid_for(&self, user: &User) -> bool {
        match self {
            Self::None => true,
            Self::Open => user.is_enabled() && user.takes_any_password(),
            Self::Password(hash) => user.admits_hash(hash),
            Self::Certificate => user.is_enabled(),
        }
    }
}
