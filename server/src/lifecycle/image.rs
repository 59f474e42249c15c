//! What differs when the entry point of the container image has started the server.
//!
//! The entry point cannot decide these itself, because they depend on the whole configuration.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::{fs, io};

use holdfast_config::Settings;
use holdfast_config::settings::path;
use holdfast_raft::peers::identity::Identity;

use crate::net::bind::is_exposed;
use crate::node::Node;

pub(super) fn is_in_image() -> bool {
    std::env::var_os("HOLDFAST_IN_IMAGE").is_some()
}

/// The health check connects over loopback, so it does not notice that all other clients are refused.
pub(super) fn warn_if_protected(node: &Node) {
    let settings = &node.settings;
    if is_in_image()
        && settings.protected_mode()
        && node.acl.default_takes_any_password()
        && is_exposed(&settings.bind())
        // A member may have a password in its log, which is not read yet.
        && !Identity::is_in(&settings.raft_dir())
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
        file.try_lock()?;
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
