//! How many subscribers the other nodes of a cluster have. A script that publishes needs the number
//! while it holds its keys, so it cannot ask.
//!
//! Each node sends every other one a series of [`Report`]s, one at a time. A series begins with all
//! counts and goes on with those that change. After any failure a new series begins. This module
//! knows no connection: `member::peers::census` carries the reports.

mod elsewhere;
mod report;
mod reporter;
mod unsent;

pub use elsewhere::Elsewhere;
pub use report::Report;
pub use reporter::Reporter;
pub use unsent::{Changes, Unsent};

#[cfg(test)]
mod tests;
