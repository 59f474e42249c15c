//! The start of a replica, and the tasks that keep it in order.

mod periodic;
mod repair;
mod start;
