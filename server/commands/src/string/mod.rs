//! Strings: bytes, numbers or bits.
//!
//! `basic` also has the functions to read a string record, which the other files use.

pub mod basic;
pub mod bitfield;
pub mod bitop;
pub mod bits;
pub mod conditional;
pub mod counter;
pub mod digest;
pub mod increx;
pub mod lcs;
pub mod msetex;
pub mod offsets;
pub mod range;
pub mod set;
pub mod throttle;
