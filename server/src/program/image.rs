//! What differs when the entry point of the container image has started the server.
//!
//! The entry point cannot decide these itself, because they depend on the whole configuration.

use std::{fs, io};

use holdfast_config::settings::{Origin, path};
use holdfast_config::{Config, Settings, commands};
use holdfast_raft::peers::identity::Identity;
use holdfast_store::claim::Claims;

use crate::lifecycle::raft::raft_dir;
use crate::lifecycle::warnings::is_exposed;
use crate::node::Node;

const REDIS_SAVE_RULES: &[u8] = b"3600 1 300 100 60 10000";

fn is_in_image() -> bool {
    std::env::var_os("HOLDFAST_IN_IMAGE").is_some()
}

/// Gives a single server the `save` rules of Redis's image, unless its configuration has a `save` line.
pub(super) fn save_by_default(config: &Config) {
    if is_in_image() && !config.settings().raft() && !config.is_given("save") {
        let set = commands::set(config, &[b"save", REDIS_SAVE_RULES], Origin::Local);
        assert!(set.is_ok(), "Invariant: Redis's save rules are valid");
    }
}

/// Withdraws those rules if no save can succeed, because failed saves make a server refuse writes and SIGTERM.
pub(super) fn check_default_saving(config: &Config) {
    let settings = config.settings();
    if !config.is_given("save")
        && !settings.save_points().is_empty()
        && let Err(error) = probe_dir(settings)
        // A full disk is no reason to stop saving for good: its errors show, and end once there is room.
        && error.kind() != io::ErrorKind::StorageFull
    {
        config.use_defaults(|row| row.is_named(b"save"));
        tracing::warn!(
            "WARNING no snapshots are saved in {}: {error}. Mount a volume there that only this server \
             uses, and that its user may write to",
            settings.dir().display()
        );
    }
}

fn probe_dir(settings: &Settings) -> io::Result<()> {
    let claims = Claims::default();
    claims.take(&settings.dir())?;
    let snapshot = settings.dir().join(path(&settings.dbfilename()));
    let probe = settings.dir().join("holdfast.probe");
    // A crash can leave it behind as a link to the snapshot, so it is never opened for writing again.
    let _ = fs::remove_file(&probe);
    fs::File::create_new(&probe)?;
    fs::remove_file(&probe)?;
    // A file that is mounted by itself can be neither linked nor replaced.
    match fs::hard_link(&snapshot, &probe) {
        Ok(()) => fs::remove_file(&probe),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            Err(io::Error::other(format!("{} is mounted as a single file", snapshot.display())))
        }
        Err(_) => Ok(()),
    }
}

/// The health check connects over loopback, so it does not notice that all other clients are refused.
pub(super) fn warn_if_protected(node: &Node) {
    let settings = &node.settings;
    if is_in_image()
        && settings.protected_mode()
        && node.acl.default_takes_any_password()
        && is_exposed(&settings.bind())
        // A member may have a password in its log, which is not read yet.
        && !Identity::is_in(&raft_dir(settings))
    {
        tracing::warn!(
            "WARNING there is no password, so every client outside this container gets DENIED. Add \
             REDIS_PASSWORD to its environment, or ALLOW_EMPTY_PASSWORD=yes to let everybody in"
        );
    }
}
