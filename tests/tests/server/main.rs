//! One server at a time, as its clients and operators see it.
//!
//! `cargo test --workspace --test server acl::` runs one module.

mod acl;
mod admin_port;
mod checklist;
mod client_eviction;
mod container;
mod dates;
mod defaults;
mod deleted_files;
mod directories;
mod eviction;
mod expired_members;
mod expiry_storm;
mod fairness;
mod feeds;
mod hostile;
mod image;
mod info;
mod isolation;
mod limits;
mod loading;
mod locks;
mod locks_restart;
mod memory;
mod migrate;
mod new_cluster;
mod newest_data;
mod no_threads;
mod oracle;
mod output;
mod persistence;
mod persistence_damage;
mod redis_aof;
mod redis_conf;
mod redis_rs;
mod releases;
mod replicaof;
mod runaway_scripts;
mod secrets;
mod streams;
mod sync;
mod tls;
mod tls_openssl;
mod tracking;
mod unsynced;
