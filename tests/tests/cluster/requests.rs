//! A client's commands on their way through a cluster, and their order.

mod basics;
mod forwarding;
mod leading;
pub(crate) mod leaving;
mod marks;
mod order;
mod pipelines;
mod reads;
mod sessions;
mod slow_log;
mod stalls;
mod transfers;
