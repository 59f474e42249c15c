//! Clients that wait for a job or a lock.

mod broken;
mod given_up;
mod held_up;
mod locks;
mod pollers;
mod redelivery;
mod uncovered;
mod waiters;
