//! Moving data from and to Redis.

mod going_back;
mod later_servers;
mod replicaof;
