//! What differs when the entry point of the container image has started the server.
//!
//! The entry point cannot decide these itself, because they depend on the whole configuration.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::{fs, io};

use holdfast_config::settings::{Origin, path};
use holdfast_config::{Config, Settings, commands};
use holdfast_raft::peers::identity::Identity;
use holdfast_store::claim::Claims;
use rustix::fs::{FlockOperation, flock};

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

/// Tells the health check where this server listens, now and after CONFIG SET.
pub(super) fn publish_address(node: &Node) {
    let Some(name) = std::env::var_os("HOLDFAST_ADDRESS_FILE") else { return };
    let claim = || -> io::Result<fs::File> {
        let file = fs::File::options().write(true).create(true).truncate(false).open(&name)?;
        // The check stays with the first server of a container.
        flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(file)
    };
    let file = match claim() {
        Ok(file) => file,
        Err(error) => {
            return tracing::info!(
                "the health check may miss this server: {}: {error}",
                name.display()
            );
        }
    };
    let settings = Arc::clone(&node.settings);
    let publish = move || {
        let text = client_options(&settings);
        if let Err(error) = file.set_len(0).and_then(|()| file.write_all_at(text.as_bytes(), 0)) {
            tracing::warn!("the health check may miss this server: {}: {error}", name.display());
        }
    };
    publish();
    node.config.on_change(&["port", "tls-port", "bind"], move |_| {
        publish();
        Ok(())
    });
}

/// The options with which redis-cli reaches this server from its own container, one word on each line.
fn client_options(settings: &Settings) -> String {
    let file = |name: &[u8]| settings.dir().join(path(name)).display().to_string();
    let bind = settings.bind();
    let surest = bind.iter().min_by_key(|host| host.starts_with('-'));
    let host = match surest.map_or("*", |host| host.trim_start_matches('-')) {
        "*" | "0.0.0.0" => "127.0.0.1",
        "::*" | "::" => "::1",
        host => host,
    };
    if settings.port() != 0 {
        return format!("-h\n{host}\n-p\n{}\n", settings.port());
    }
    if !settings.unixsocket().is_empty() {
        return format!("-s\n{}\n", file(&settings.unixsocket()));
    }
    let (cert, key) = match settings.tls_client_cert_file().is_empty() {
        true => (settings.tls_cert_file(), settings.tls_key_file()),
        false => (settings.tls_client_cert_file(), settings.tls_client_key_file()),
    };
    let port = settings.tls_port();
    format!(
        "-h\n{host}\n-p\n{port}\n--tls\n--insecure\n--cert\n{}\n--key\n{}\n",
        file(&cert),
        file(&key)
    )
}
