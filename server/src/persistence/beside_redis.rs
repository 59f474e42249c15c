//! Keeps a journal out of the directory of a Redis that is running.
//!
//! Redis reads the manifest in `appendonlydir` even with `appendonly no`, and does not start on ours.

use std::io;

use holdfast_store::aside;

use crate::node::Node;

/// Call it before a journal begins. One that somebody has asked for under other names than Redis's does no harm.
///
/// # Errors
/// If Redis is running there. The text says what to do.
pub(super) fn check(node: &Node) -> io::Result<()> {
    let (dir, settings) = (node.persist.dir(), &node.settings);
    let has_other_names = *settings.appenddirname() != *b"appendonlydir"
        || *settings.appendfilename() != *b"appendonly.aof";
    if has_other_names && node.config.is_given("appendonly") || !aside::is_redis_in(&dir) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "Redis is running in {}, and would not start again beside this server's journal. To take its \
         data over, stop it first. To run beside it, name another directory with --dir",
        dir.display()
    )))
}
