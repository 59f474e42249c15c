//! Clients that wait for a job or a lock.

mod broken;
mod deadlines;
mod given_up;
mod held_up;
mod locks;
mod pollers;
mod recording;
mod redelivery;
mod uncovered;
mod unread;
mod waiters;
