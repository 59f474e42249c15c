//! TLS: reads certificates and keys at the start, after CONFIG SET, on SIGHUP, and when their files
//! change. Connections keep what they began with, so none is lost.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use holdfast_config::Settings;
use holdfast_config::settings::{TlsMode, path};
use holdfast_tls::{ClientCertificates, Distrust, Loaded, Options, Tls, uncovered_names};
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
fn read(settings: &Settings) -> Result<Option<Loaded>, String> {
    let between_servers =
        settings.tls_cluster() || settings.tls_replication() || settings.raft_tls() != TlsMode::No;
    let at_admin_port = settings.admin_port() != 0
        && (settings.admin_tls_only() || !settings.tls_cert_file().is_empty());
    if settings.tls_port() == 0 && !between_servers && !at_admin_port {
        return Ok(None);
    }
    let loaded = Loaded::read(&options(settings))?;
    if between_servers && loaded.client.is_none() {
        return Err("raft-tls, tls-cluster and tls-replication need tls-ca-cert-file or \
                    tls-ca-cert-dir, because the servers check one another's certificates"
            .to_owned());
    }
    Ok(Some(loaded))
}

/// Whether a member with the files of `verifier` would accept one with those of `other`, as far as
/// members use TLS.
fn verify(settings: &Settings, verifier: &Loaded, other: &Loaded) -> Result<(), Distrust> {
    let (Some(verifier), Some(other)) = (&verifier.trust, &other.trust) else { return Ok(()) };
    let has_raft_tls = settings.raft_tls() != TlsMode::No;
    if !settings.raft() || !has_raft_tls && !settings.asks_peers_by_tls() {
        return Ok(());
    }
    verifier.verify_server(other)?;
    if has_raft_tls || settings.tls_auth_clients() != TlsMode::No {
        verifier.verify_client(other)?;
    }
    Ok(())
}

/// Refuses new files that would lock out whoever connects next. Open connections hide that, perhaps
/// for months. The other members are taken to have files like the `old` ones.
fn check_renewal(settings: &Settings, old: &Loaded, new: &Loaded) -> Result<(), String> {
    if expires_in_s(new) <= 0 && expires_in_s(old) > 0 {
        return Err(format!(
            "the certificate {} has expired",
            path(&settings.tls_cert_file()).display()
        ));
    }
    if verify(settings, old, old).is_err() {
        // They have expired, or members trust only one another: there is nothing to compare with.
        return Ok(());
    }
    verify(settings, new, new).map_err(|why| why.to_string())?;
    verify(settings, new, old).map_err(|_| {
        "the new authorities lack the one that members use now. Trust both on all members, then replace \
         all certificates, and only then drop the old authority"
    })?;
    if verify(settings, old, new).is_err() {
        tracing::warn!(
            "TLS: the certificate is of a new authority: members that do not trust it yet refuse this node"
        );
    }
    Ok(())
}

/// Such a certificate is loaded all the same, because a name may be given up on purpose.
fn warn_of_dropped_names(settings: &Settings, old: &Loaded, new: &Loaded) {
    let dropped = uncovered_names(&old.names, &new.names);
    if !dropped.is_empty() {
        tracing::warn!(
            "WARNING TLS: the new certificate {} lacks {}, which the previous one had. Clients that connect \
             by such a name refuse it: if there are any, issue it again with all names",
            path(&settings.tls_cert_file()).display(),
            dropped.join(", ")
        );
    }
}

/// What will not work with these files.
fn warnings(settings: &Settings, loaded: &Loaded) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(why) = &loaded.warning {
        found.push(format!("no certificate of a client or a member will be accepted: {why}"));
    }
    if settings.raft() && settings.asks_peers_by_tls() && loaded.trust.is_none() {
        found.push(
            "this node cannot verify its peers, and so joins no cluster: set 'tls-ca-cert-file'"
                .to_owned(),
        );
    }
    found.extend(verify(settings, loaded, loaded).err().map(|why| why.to_string()));
    found
}

/// Reads the files for `--check`, and returns the warnings about them.
///
/// # Errors
/// If they cannot be used: a text for the operator.
pub fn check(settings: &Settings) -> Result<Vec<String>, String> {
    let Some(loaded) = read(settings)? else { return Ok(Vec::new()) };
    Ok(warnings(settings, &loaded).into_iter().chain(expiry_warning(settings, &loaded)).collect())
}

/// Lets new connections use what the files hold now.
fn renew(tls: &Tls, settings: &Settings) -> Result<(), String> {
    tls.renew(|| {
        let Some(new) = read(settings)? else { return Ok(None) };
        if let Some(old) = tls.current() {
            check_renewal(settings, &old, &new)?;
            warn_of_dropped_names(settings, &old, &new);
        }
        for text in warnings(settings, &new) {
            tracing::warn!("WARNING TLS: {text}");
        }
        Ok(Some(new))
    })
}

/// Reads certificates and keys, and reads them again whenever they change.
///
/// # Errors
/// If they cannot be used: a text for the operator.
pub fn begin(node: &Arc<Node>) -> Result<(), String> {
    renew(&node.tls, &node.settings)?;
    let tls = Arc::clone(&node.tls);
    node.config.on_change(DIRECTIVES, move |settings| {
        renew(&tls, settings).inspect_err(|error| tracing::warn!("TLS: {error}"))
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
    renew(&node.tls, &node.settings).map(|()| true)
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
            // A restart would take files that were refused, so that is repeated too.
            last_error = None;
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

fn expiry_warning(settings: &Settings, loaded: &Loaded) -> Option<String> {
    let left_s = expires_in_s(loaded);
    let file = path(&settings.tls_cert_file());
    if left_s <= 0 {
        return Some(format!(
            "the TLS certificate {} has expired: clients refuse it",
            file.display()
        ));
    }
    (left_s < WARN_DAYS * 86_400).then(|| {
        format!(
            "the TLS certificate {} expires in {} days: replace the file, the server reads it \
             again by itself",
            file.display(),
            left_s / 86_400
        )
    })
}

fn warn_of_expiry(node: &Node) {
    if let Some(text) =
        node.tls.current().and_then(|loaded| expiry_warning(&node.settings, &loaded))
    {
        tracing::warn!("{text}");
    }
}
