//! Commands that access no key or all keys: the server commands that scripts and transactions may
//! call.

pub mod basic;
pub mod databases;
pub mod publish;
