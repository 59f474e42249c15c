//! The project's own files: sources, documents, packages.
//!
//! `cargo test --workspace --test tree tidy::` runs one module.

mod documents;
mod generated;
mod imports;
mod packages;
mod releases;
mod skips;
mod tidy;
