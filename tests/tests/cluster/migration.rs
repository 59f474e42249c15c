//! Moving data from and to Redis.

mod cut_over;
mod later_servers;
mod replicaof;
