//! From a URL to a server: parsing, name look-ups, the order of routes, and who a server is.
//!
//! Nothing here may know a command, or let one server count as two nodes.

pub(crate) mod credentials;
mod kind;
mod membership;
mod names;
mod options;
mod peers;
mod race;
mod route;
mod target;
mod url;

pub(crate) use credentials::{Credentials, Provider};
pub(crate) use kind::NodeKind;
pub(crate) use membership::Membership;
pub(crate) use names::{Names, on_any};
pub(crate) use options::TlsOptions;
pub(crate) use peers::{Identity, Peers, RaftState, ServerId};
pub(crate) use race::{all_but_stragglers, before, first_success};
pub(crate) use route::{Failure, HEAD_START, Route, Routes, explain};
pub(crate) use target::{Service, Target};
pub(crate) use url::{Address, Endpoint, Protocol, shown};
