//! How a command reaches keys through a lease.

/// What a command does with a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseUse {
    /// It ties its key to the one that follows the word LEASE.
    Ties,
    /// It creates one.
    Grants,
    /// It prolongs the one that its first argument names.
    Renews,
    /// It ends that one.
    Revokes,
    /// It describes that one.
    Shows,
}
