//! Warns of another server's data files in `dir` that this start does not load. It changes no file.
//!
//! A server's own snapshots, and the files with which it began, cause no warning.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use holdfast_raft::peers::identity::Identity;
use holdfast_store::choice::Source;
use holdfast_store::rdb::{self, Expired, Loaded, Pick, ReadOptions};

use super::redis_aof;
use crate::node::Node;

const ADVICE: &str = "To import it, start a single server on a copy in an empty directory, \
     and move the data from there with holdfast-server --migrate. If it is imported already, move it away";

/// For a node that belongs to a cluster, or returns to one.
pub(crate) fn warn_on_member(node: &Node) {
    let dir = node.settings.raft_dir();
    let cluster = Identity::load(&dir).ok().flatten().map(|own| format!("{:016x}", own.cluster));
    let is_own = |head: &Loaded| {
        let written_by = field(head, b"raft-cluster-id");
        head.is_joined() || cluster.as_ref().is_some_and(|id| written_by == Some(id.as_bytes()))
    };
    let mut ignored = later_aofs(node, &dir);
    let snapshot = node.persist.rdb_path();
    if snapshot.is_file()
        && !was_there_before(&snapshot, &dir)
        && !read_head(node, &snapshot).is_some_and(|head| is_own(&head))
    {
        ignored.push(snapshot);
    }
    warn(&ignored, "a member takes its data only from its cluster");
}

/// For any other node, which has loaded its data from `source`.
pub(super) fn warn_on_single_server(node: &Node, source: Source) {
    match source {
        Source::Journal => {
            let ignored = later_aofs(node, &node.persist.location().dir);
            warn(&ignored, "this server has a journal already");
        }
        _ => warn(&redis_aof::places(node), "the snapshot is newer, or Redis is still using it"),
    }
}

/// `store` is the directory from which this node takes its data instead.
fn later_aofs(node: &Node, store: &Path) -> Vec<PathBuf> {
    let mut ignored = redis_aof::places(node);
    // An import sets the directory of Redis 7 aside, but leaves the single file of earlier versions.
    ignored.retain(|path| path.is_dir() || !was_there_before(path, store));
    ignored
}

fn warn(ignored: &[PathBuf], reason: &str) {
    for path in ignored {
        tracing::warn!("WARNING {} is not loaded, because {reason}. {ADVICE}", path.display());
    }
}

/// It is `false` where the file system does not tell when a directory was created.
fn was_there_before(file: &Path, dir: &Path) -> bool {
    let (Ok(file), Ok(dir)) = (fs::metadata(file), fs::metadata(dir)) else { return false };
    // Unlike the time of modification, this one is not preserved by `cp -p`, `mv` or `tar`.
    let arrived = UNIX_EPOCH + Duration::new(file.ctime().unsigned_abs(), file.ctime_nsec() as u32);
    dir.created().is_ok_and(|created| arrived <= created)
}

/// Reads an RDB file up to its first key.
fn read_head(node: &Node, path: &Path) -> Option<Loaded> {
    let options = ReadOptions::new(node.now(), Expired::Kept);
    let scratch = node.replica.engine.stage();
    rdb::read_picked(scratch.keyspace(), File::open(path).ok()?, options, &mut |_, _| Pick::Stop)
        .ok()
}

fn field<'a>(head: &'a Loaded, name: &[u8]) -> Option<&'a [u8]> {
    head.aux.iter().find(|(known, _)| known == name).map(|(_, value)| &value[..])
}
