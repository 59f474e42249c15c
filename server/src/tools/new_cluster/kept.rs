//! Reads and edits the directory that `--new-cluster` has written, and that the operator has kept and perhaps edited.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;

use holdfast_config::plan::parse_hosts;
use holdfast_config::special::reason_of;
use holdfast_config::words;
use holdfast_os::files;

use super::template::Template;

pub(super) const CONFIGURATION: &str = "holdfast.conf";
pub(super) const CA_CERT: &str = "ca.pem";
pub(super) const CA_KEY: &str = "ca.key";
pub(super) const BACKUP_KEY: &str = "backup.key";
pub(super) const CLIENT_NAMES: &str = "client-names";

/// The configuration of each machine, by the name of its folder. There is at least one.
pub(super) fn configurations(out: &Path) -> Result<BTreeMap<String, Template>, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(out).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path().join(CONFIGURATION);
        if path.exists() && parse_hosts(&name).is_ok_and(|hosts| hosts.len() == 1) {
            found.insert(name, Template(read(&path)?));
        }
    }
    found.retain(|_, template| !template.values("raft-peers").is_empty());
    if found.is_empty() {
        return Err(format!(
            "no machine's folder can be read in {}: give --out the directory that --new-cluster has written",
            out.display()
        ));
    }
    Ok(found)
}

pub(super) fn read(path: &Path) -> Result<String, String> {
    let failed = |why: &str| format!("{} cannot be read: {why}", path.display());
    let bytes = fs::read(path).map_err(|error| failed(&reason_of(&error)))?;
    let text = words::text_of(&bytes).map_err(|why| failed(&why))?;
    String::from_utf8(text.to_vec()).map_err(|_| failed("it is not UTF-8"))
}

/// Replaces the text of a file, which keeps its mode.
pub(super) fn rewrite(path: &Path, text: &str) -> Result<(), String> {
    let write = || {
        let mode = path.metadata()?.permissions();
        files::replace(path, |file| file.write_all(text.as_bytes()))?;
        fs::set_permissions(path, mode)
    };
    write().map_err(|error| format!("{} cannot be written: {}", path.display(), reason_of(&error)))
}

pub(super) fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
