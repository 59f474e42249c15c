//! Saves the data of a member whose files were deleted, before its process ends, and finds the latest of what
//! several members have saved. Each replica is one RDB file, whose name tells its cluster, its slots and its last entry.
//!
//! Invariant: Raft stops before the data is saved, and a leader replies only to what it has applied. So if every
//! member of a group has saved, the file with the highest entry has every acknowledged write.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use holdfast_cluster::{LocalGroup, deletion, marks};
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::host::Alone;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::{notices, tasks};
use holdfast_store::files::{self, InSteps};
use holdfast_store::rdb::{self, Joined};
use tokio::sync::OnceCell;
use tokio::time::sleep;

use crate::node::Node;
use crate::persistence::deleted_files;
use crate::settings::profile;

/// The delay after a save that failed. By then the other members no longer count this one toward a majority.
const RETRY: Duration = Duration::from_secs(5);
/// How often to look whether another snapshot has ended.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The keys of a Raft group are written in pieces of about this many bytes.
const PIECE_LEN: usize = 256 << 10;

/// The file of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Part {
    cluster: u64,
    slots: SlotRange,
    /// The index of its last entry.
    entry: u64,
}

impl Part {
    fn name(self) -> String {
        format!("cluster-{:016x}-slots-{}-entry-{}.rdb", self.cluster, self.slots, self.entry)
    }

    fn parse(name: &str) -> Option<Self> {
        let (cluster, rest) = name.strip_prefix("cluster-")?.split_once("-slots-")?;
        let cluster = u64::from_str_radix(cluster, 16).ok()?;
        let (slots, entry) = rest.strip_suffix(".rdb")?.split_once("-entry-")?;
        let (first, last) = slots.split_once('-')?;
        let end = last.parse::<u16>().ok()?.checked_add(1)?;
        let slots = SlotRange { first: first.parse().ok()?, end };
        (!slots.is_empty()).then_some(Self { cluster, slots, entry: entry.parse().ok()? })
    }
}

/// Returns once the process of a member may end: its files are complete, or it has saved its data, or saving fails
/// and `dispensable` says that the other members have the data.
pub(crate) async fn before_end(node: &Arc<Node>, dispensable: BoxFuture<'_, ()>) {
    // A signal may come while a failure of Raft is being handled.
    static DONE: OnceCell<()> = OnceCell::const_new();
    let Some(cluster) = node.groups.get().filter(|cluster| cluster.home().running().is_some())
    else {
        return;
    };
    let rescue = async {
        let shared = Arc::clone(node);
        let Ok(Some(text)) = tasks::blocking(move || Ok(reason(&shared))).await else { return };
        tracing::error!("{text}. It saves its data before it ends");
        node.deleted_files.set(Some(text));
        join_all(cluster.groups.replicas().iter().map(|replica| deletion::halt(replica))).await;
        let mut dispensable = pin!(async {
            sleep(RETRY).await;
            dispensable.await;
        });
        while let Err(error) = save(node).await {
            notices::warn(format!(
                "this node may have the only copy of its data, and does not end until it has saved it: {error}. \
                 Make room there, or create the directory for this server's user. SIGKILL gives the data up"
            ));
            tokio::select! {
                () = &mut dispensable => {
                    return tracing::warn!("the other members have the data, so this node ends without saving it");
                }
                () = sleep(RETRY) => {}
            }
        }
    };
    DONE.get_or_init(|| rescue).await;
}

/// Why the data must be saved, if it must.
fn reason(node: &Node) -> Option<String> {
    if let Some(path) = deleted_files::missing(node) {
        return Some(format!("files of this node are gone, such as {}", path.display()));
    }
    // An operator creates it on a member that still has its files, because that one may have the latest writes.
    let folder = marks::rescued(&node.settings.raft_dir());
    folder.is_dir().then(|| format!("this node has the folder {}", folder.display()))
}

async fn save(node: &Arc<Node>) -> io::Result<()> {
    let node = Arc::clone(node);
    tasks::blocking(move || {
        let folder = marks::rescued(&node.settings.raft_dir());
        files::create_dir(&folder)?;
        let replicas =
            node.groups.get().map(|cluster| cluster.groups.replicas()).unwrap_or_default();
        for replica in replicas.iter().filter(|replica| !replica.slots().is_empty()) {
            let part = Part {
                cluster: replica.running().map_or(0, |running| running.cluster),
                slots: replica.slots(),
                entry: deletion::entries_in_data(replica).saturating_sub(1),
            };
            let path = folder.join(part.name());
            files::replace(&path, |file| write(&node, replica, part, file))?;
            tracing::warn!("this node has saved its data in {}", path.display());
        }
        Ok(())
    })
    .await
}

fn write(node: &Node, replica: &LocalGroup, part: Part, file: &File) -> io::Result<()> {
    let cluster = format!("{:016x}", part.cluster);
    let profile = profile::of(node);
    let index = part.entry.to_string();
    let mut aux: Vec<(&[u8], &[u8])> = vec![
        (b"raft-cluster-id", cluster.as_bytes()),
        (profile::FIELD.as_bytes(), profile.as_bytes()),
    ];
    let keyspace = replica.engine().keyspace();
    while keyspace.is_being_saved() {
        std::thread::sleep(LOOK_EVERY);
    }
    let begun = keyspace.begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {});
    let mut snapshot =
        begun.map_err(|_| io::Error::other("a script or a snapshot holds its keys"))?;
    let out = BufWriter::new(InSteps::new(file));
    if part.slots == SlotRange::ALL {
        aux.push((b"raft-index", index.as_bytes()));
        return rdb::write(keyspace, &mut snapshot, &aux, true, out, |_| Ok(())).map(drop);
    }
    let mut joined = Joined::begin(out, &aux, keyspace.locks().token())?;
    rdb::write_part(snapshot, part.slots, PIECE_LEN, |piece| joined.put(piece))?;
    joined.end().map(drop)
}

/// Why some parts cannot be restored.
#[derive(Debug, PartialEq, Eq)]
enum Unusable {
    /// Their entries cannot be compared, because each cluster counts from zero.
    TwoClusters(u64, u64),
    /// None of them begins at this slot.
    MissingSlots(u16),
}

/// The latest parts that have each slot once.
fn latest(parts: &[Part]) -> Result<Vec<Part>, Unusable> {
    if let Some(other) = parts.iter().find(|part| part.cluster != parts[0].cluster) {
        return Err(Unusable::TwoClusters(parts[0].cluster, other.cluster));
    }
    let mut chosen = Vec::new();
    let mut next = SlotRange::ALL.first;
    while next < SlotRange::ALL.end {
        let candidates = parts.iter().filter(|part| part.slots.first == next);
        let part = candidates.max_by_key(|part| part.entry).ok_or(Unusable::MissingSlots(next))?;
        next = part.slots.end;
        chosen.push(*part);
    }
    Ok(chosen)
}

/// The files in a folder that together have the latest data, in the order of their slots.
///
/// # Errors
/// If the folder cannot be read, lacks some slots, or has files of two clusters.
pub(crate) fn latest_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut parts = Vec::new();
    for entry in fs::read_dir(folder)? {
        parts.extend(entry?.file_name().to_str().and_then(Part::parse));
    }
    let chosen = latest(&parts).map_err(|unusable| {
        io::Error::other(match unusable {
            Unusable::TwoClusters(one, other) => format!(
                "it has files of the clusters {one:016x} and {other:016x}: move those of the earlier one out of this folder"
            ),
            Unusable::MissingSlots(slot) => format!(
                "no file has the slots from {slot} on: copy the files in raft/rescued of every member into this folder"
            ),
        })
    })?;
    Ok(chosen.into_iter().map(|part| folder.join(part.name())).collect())
}

/// Writes the files of several Raft groups as one, like a backup of all of them.
///
/// # Errors
/// If one is damaged, and I/O errors.
pub(crate) fn join(paths: &[PathBuf], out: &File) -> io::Result<()> {
    /// "REDIS" and four digits of version.
    const HEAD_LEN: u64 = 9;
    /// The end mark and the checksum.
    const TAIL_LEN: u64 = 9;
    let mut bodies: Box<dyn Read> = Box::new(io::empty());
    for (nth, path) in paths.iter().enumerate() {
        // The new checksum must not hide any damage.
        if let Some(damage) = rdb::verify(path).map_err(files::naming(path))? {
            return Err(io::Error::other(format!("{} is damaged: {damage}", path.display())));
        }
        let mut file = File::open(path)?;
        let begin = file.seek(SeekFrom::Start(if nth == 0 { 0 } else { HEAD_LEN }))?;
        let len = file.metadata()?.len().saturating_sub(begin + TAIL_LEN);
        bodies = Box::new(bodies.chain(file.take(len)));
    }
    Joined::begin_with(BufWriter::new(out), BufReader::new(bodies))?.end().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(cluster: u64, slots: &str, entry: u64) -> String {
        format!("cluster-{cluster:016x}-slots-{slots}-entry-{entry}.rdb")
    }

    fn chosen(names: &[&str]) -> Result<Vec<String>, Unusable> {
        let parts: Vec<_> = names.iter().filter_map(|name| Part::parse(name)).collect();
        Ok(latest(&parts)?.into_iter().map(Part::name).collect())
    }

    #[test]
    fn each_slot_comes_from_its_latest_file() {
        let (whole, later) = (name(7, "0-16383", 9), name(7, "0-16383", 10));
        let (left, right) = (name(7, "0-8191", 12), name(7, "8192-16383", 2));
        let unfinished = format!("temp-1-{}", name(7, "0-16383", 11));
        assert_eq!(chosen(&[&whole, &later, &unfinished]).unwrap(), [later]);
        assert_eq!(chosen(&[&whole, &left]), Err(Unusable::MissingSlots(8192)));
        assert_eq!(chosen(&["dump.rdb"]), Err(Unusable::MissingSlots(0)));
        // One member had not applied the split yet.
        assert_eq!(chosen(&[&right, &whole, &left]).unwrap(), [left, right]);
    }

    #[test]
    fn the_files_of_an_earlier_cluster_never_replace_newer_data() {
        let (earlier, current) = (name(7, "0-16383", 1719), name(8, "0-16383", 136));
        assert_eq!(chosen(&[&earlier, &current]), Err(Unusable::TwoClusters(7, 8)));
    }
}
