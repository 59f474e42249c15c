//! Scripts in a cluster.

mod scripts;
mod undeclared;
mod whole_scripts;
