//! Starts the server again within its process, so that a node with `raft-peers` needs no service manager to heal.

use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::{env, io};

use rustix::fs::{MemfdFlags, memfd_create};

use crate::observe::logging;

use super::command_line;

/// Set in the environment of a start that must not use the Raft directory.
const WITHOUT_FILES: &str = "HOLDFAST_WITHOUT_FILES";

static ORIGIN: OnceLock<io::Result<(PathBuf, PathBuf)>> = OnceLock::new();

/// What becomes of the Raft directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Files {
    /// The next start uses it.
    Kept,
    /// The next start sets it aside, once the other members can do without it.
    SetAside,
}

/// The program and the working directory of the first start. The first call must come before either changes.
pub fn origin() -> &'static io::Result<(PathBuf, PathBuf)> {
    ORIGIN.get_or_init(|| Ok((env::current_exe()?, env::current_dir()?)))
}

/// What the previous start has decided.
#[must_use]
pub fn files() -> Files {
    if env::var_os(WITHOUT_FILES).is_some() { Files::SetAside } else { Files::Kept }
}

/// To the cluster and to clients, this is a crash.
pub fn restart(files: Files) -> ! {
    let Err(why) = execute(files);
    tracing::error!("this node cannot restart itself, and exits: {why}");
    std::process::exit(1)
}

fn execute(files: Files) -> io::Result<Infallible> {
    let (program, dir) = origin().as_ref().map_err(io::Error::other)?;
    let mut command = Command::new(program);
    command.args(command_line::arguments()).current_dir(dir).env_remove(WITHOUT_FILES);
    if let Some(directives) = holdfast_config::standard_input() {
        // In memory, because a container passes its secrets this way.
        let input = File::from(memfd_create("directives", MemfdFlags::CLOEXEC)?);
        input.write_all_at(directives, 0)?;
        command.stdin(input);
    }
    logging::flush();
    Err(command.envs((files == Files::SetAside).then_some((WITHOUT_FILES, "1"))).exec())
}
