//! The reader of continuous backups: whatever is changed in a stored one, it is restored or refused, without a panic.

use std::path::Path;

use holdfast_backup::{Archive, Store};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases");

fn objects_in(root: &Path, dir: &Path) -> Vec<(String, Vec<u8>)> {
    let paths =
        std::fs::read_dir(dir).expect("a fixture").map(|entry| entry.expect("an entry").path());
    let object = |path: &Path| {
        (
            path.strip_prefix(root).expect("inside").display().to_string(),
            std::fs::read(path).expect("an object"),
        )
    };
    paths
        .flat_map(|path| if path.is_dir() { objects_in(root, &path) } else { vec![object(&path)] })
        .collect()
}

/// The first byte chooses a backup. Each four bytes after it change a byte of an object, or cut it.
pub fn run(data: &[u8]) {
    let Some((choice, edits)) = data.split_first() else { return };
    holdfast::commands::table::install();
    let root = Path::new(FIXTURES)
        .join(["backup-1", "backup-2"][usize::from(choice >> 1 & 1)])
        .join(["server", "groups"][usize::from(choice & 1)]);
    let mut objects = objects_in(&root, &root);
    objects.sort();
    let (count, edits) = (objects.len(), edits.as_chunks::<4>().0);
    for [which, low, high, byte] in edits {
        let (name, object) = &mut objects[usize::from(*which) % count];
        object.truncate(object.len() - 4);
        let at = usize::from(u16::from_le_bytes([*low, *high])) % object.len();
        if *which < 240 {
            object[at] = *byte
        } else {
            object.truncate(at + 1)
        }
        // Otherwise nothing behind the checksum would be reached.
        object.extend(crc32fast::hash(&[name.as_bytes(), object].concat()).to_le_bytes());
    }
    let archive = Archive::new(
        Store::holding(objects.into_iter().map(|(name, bytes)| (name, bytes.into())))
            .expect("a store"),
        None,
    );
    let (listed, verified) = (archive.ranges(), holdfast::tools::restore::verify(&archive, None));
    assert!(!edits.is_empty() || listed.is_ok() && verified.is_ok(), "{verified:?}");
}
