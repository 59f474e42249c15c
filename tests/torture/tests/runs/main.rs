//! Short runs of the torture.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod application;
mod cluster;
mod locks;
