//! How clients find the nodes, and what the nodes tell them.

mod client_mode;
mod load;
mod one_address;
mod reports;
mod sentinel;
