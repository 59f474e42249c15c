//! Reads, with and without a lease.
