//! Moving data from and to Redis.

mod cut_over;
mod files;
mod later_servers;
mod password;
mod redis_8_12;
mod refusals;
mod repeats;
mod replica_clients;
mod replicaof;
mod users;
mod withheld;
