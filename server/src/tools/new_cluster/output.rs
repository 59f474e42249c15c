//! New files in one directory and its folders: all are written or none, and nothing is overwritten.

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use holdfast_config::special::reason_of;
use holdfast_os::files;

enum Entry {
    Folder,
    File(String),
}

/// What is to be written, each folder before its files.
#[derive(Default)]
pub(super) struct Output(Vec<(PathBuf, Entry)>);

impl Output {
    pub(super) fn add_folder(&mut self, name: &str) {
        self.0.push((name.into(), Entry::Folder));
    }

    pub(super) fn add_file(&mut self, path: impl Into<PathBuf>, text: &str) {
        self.0.push((path.into(), Entry::File(format!("{}\n", text.trim_end()))));
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), String> {
        let failed = |path: &Path, error| {
            format!(
                "{} cannot be created: {}. Nothing was written",
                path.display(),
                reason_of(&error)
            )
        };
        files::create_dir(dir).map_err(|error| failed(dir, error))?;
        let mut created = Vec::new();
        for (name, entry) in &self.0 {
            let path = dir.join(name);
            if let Err(error) = create(&path, entry, &mut created) {
                for path in created.iter().rev() {
                    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
                }
                return Err(failed(&path, error));
            }
        }
        Ok(())
    }
}

fn create(path: &Path, entry: &Entry, created: &mut Vec<PathBuf>) -> io::Result<()> {
    match entry {
        Entry::Folder => {
            DirBuilder::new().mode(0o700).create(path)?;
            created.push(path.to_owned());
        }
        Entry::File(text) => {
            let is_public = path.extension().is_some_and(|end| end == "pem" || end == "cfg");
            let mode = if is_public { 0o644 } else { 0o600 };
            let mut file =
                fs::File::options().write(true).create_new(true).mode(mode).open(path)?;
            created.push(path.to_owned());
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
        }
    }
    files::sync_dir(&files::dir_of(path))
}
