//! TLS: reads certificates and keys at the start, after CONFIG SET, on SIGHUP, and when their files
//! change. Connections keep what they began with, so none is lost.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_config::Settings;
use holdfast_config::settings::{TlsMode, path};
use holdfast_tls::{ClientCertificates, Loaded, Options};
use tokio::signal::unix::{SignalKind, signal};

use crate::node::Node;
use crate::task;

/// How often the files are checked for changes.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How often a warning about the end of the certificate is repeated.
const WARN_EVERY: Duration = Duration::from_secs(86_400);
/// The warnings begin this many days ahead.
const WARN_DAYS: i64 = 30;

/// The directives that decide which certificates are read.
const DIRECTIVES: &[&str] = &[
    "tls-port",
    "tls-cluster",
    "tls-replication",
    "tls-auth-clients",
    "tls-cert-file",
    "tls-key-file",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-ca-cert-file",
    "tls-ca-cert-dir",
    "tls-protocols",
    "tls-ciphersuites",
];

fn options(settings: &Settings) -> Options {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Options {
        cert: path(&settings.tls_cert_file()),
        key: path(&settings.tls_key_file()),
        client_cert: path(&settings.tls_client_cert_file()),
        client_key: path(&settings.tls_client_key_file()),
        ca_file: path(&settings.tls_ca_cert_file()),
        ca_dir: path(&settings.tls_ca_cert_dir()),
        clients: match settings.tls_auth_clients() {
            // Without a port for clients, the setting must not ask for authorities.
            _ if settings.tls_port() == 0 => ClientCertificates::No,
            TlsMode::No => ClientCertificates::No,
            TlsMode::Yes => ClientCertificates::Required,
            TlsMode::Optional => ClientCertificates::Optional,
        },
        protocols: text(&settings.tls_protocols()),
        ciphersuites: text(&settings.tls_ciphersuites()),
    }
}

/// Reads the certificates and keys that the settings name; `None` if TLS is not used.
///
/// # Errors
/// A text for the operator that names the file.
pub fn read(settings: &Settings) -> Result<Option<Loaded>, String> {
    let between_servers =
        settings.tls_cluster() || settings.tls_replication() || settings.raft_tls() != TlsMode::No;
    let at_admin_port = settings.admin_port() != 0 && !settings.tls_cert_file().is_empty();
    if settings.tls_port() == 0 && !between_servers && !at_admin_port {
        return Ok(None);
    }
    let loaded = Loaded::read(&options(settings))?;
    if between_servers && loaded.client.is_none() {
        return Err("raft-tls, tls-cluster and tls-replication need tls-ca-cert-file or \
                    tls-ca-cert-dir, because the servers check one another's certificates"
            .to_owned());
    }
    if let Some(warning) = &loaded.warning {
        tracing::warn!("TLS: no certificate of a client or a member will be accepted: {warning}");
    }
    Ok(Some(loaded))
}

/// Reads certificates and keys, and reads them again whenever they change.
///
/// # Errors
/// If they cannot be used: a text for the operator.
pub fn begin(node: &Arc<Node>) -> Result<(), String> {
    node.tls.renew(|| read(&node.settings))?;
    let tls = Arc::clone(&node.tls);
    node.config.on_change(DIRECTIVES, move |settings| {
        tls.renew(|| read(settings)).inspect_err(|error| tracing::warn!("TLS: {error}"))
    });
    task::spawn(follow_files(Arc::clone(node)));
    Ok(())
}

/// Whether the certificates must be read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reload {
    Always,
    IfChanged,
}

/// Reads the files again. Returns whether it did.
fn reload(node: &Node, reload: Reload) -> Result<bool, String> {
    let Some(current) = node.tls.current() else { return Ok(false) };
    if reload == Reload::IfChanged && !current.is_outdated(&options(&node.settings)) {
        return Ok(false);
    }
    node.tls.renew(|| read(&node.settings)).map(|()| true)
}

async fn follow_files(node: Arc<Node>) {
    let Ok(mut hang_up) = signal(SignalKind::hangup()) else {
        tracing::error!("SIGHUP cannot be handled: rotated certificates are not read");
        return;
    };
    let mut last_error = None;
    let mut warned: Option<tokio::time::Instant> = None;
    loop {
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            warned = Some(tokio::time::Instant::now());
            warn_of_expiry(&node);
        }
        let when = tokio::select! {
            _ = hang_up.recv() => Reload::Always,
            () = tokio::time::sleep(LOOK_EVERY) => Reload::IfChanged,
        };
        let reader = Arc::clone(&node);
        let done = tokio::task::spawn_blocking(move || reload(&reader, when)).await;
        match done {
            Ok(Ok(true)) => {
                tracing::info!("TLS: certificates and keys were read again");
                (last_error, warned) = (None, None);
            }
            Ok(Err(error)) => {
                // Certificate and key are replaced one after the other. The next look may succeed.
                if when == Reload::Always || last_error.as_ref() != Some(&error) {
                    tracing::warn!("TLS: the previous certificate stays in use: {error}");
                }
                last_error = Some(error);
            }
            Ok(Ok(false)) | Err(_) => {}
        }
    }
}

/// Seconds until the server's certificate expires; negative if it has expired.
#[must_use]
pub fn expires_in_s(loaded: &Loaded) -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    loaded.expires_unix_s.saturating_sub(i64::try_from(now.as_secs()).unwrap_or(i64::MAX))
}

fn warn_of_expiry(node: &Node) {
    let Some(loaded) = node.tls.current() else { return };
    let left_s = expires_in_s(&loaded);
    let file = path(&node.settings.tls_cert_file());
    if left_s <= 0 {
        tracing::error!("the TLS certificate {} has expired: clients refuse it", file.display());
    } else if left_s < WARN_DAYS * 86_400 {
        tracing::warn!(
            "the TLS certificate {} expires in {} days: replace the file, the server reads it \
             again by itself",
            file.display(),
            left_s / 86_400
        );
    }
}
