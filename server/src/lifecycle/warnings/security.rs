//! Settings that let strangers in, or show them data and secrets.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use holdfast_config::settings::{TlsMode, path};
use holdfast_config::{Config, Settings};
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::addresses::spans_machines;
use crate::acl::Users;
use crate::net::bind::is_exposed;

pub(super) fn warnings(config: &Config, users: &Users) -> Vec<String> {
    let settings = config.settings();
    let mut found = of_encryption(settings);
    found.extend(of_passwords(settings, users));
    if spans_machines(settings) {
        found.extend(of_files(config));
    }
    found
}

fn of_encryption(settings: &Settings) -> Vec<String> {
    let has_tls_port = settings.tls_port() != 0;
    let needs_tls = has_tls_port || spans_machines(settings);
    let has_plain_admin_port = settings.admin_port() != 0 && !settings.admin_tls_only();
    let risks = [
        (
            needs_tls && settings.raft() && settings.raft_tls() != TlsMode::Yes,
            "values and passwords can cross between members UNENCRYPTED: set 'raft-tls yes'. A running \
             cluster gets there through 'optional', as docs/operating/tls-and-users.md describes",
        ),
        (
            needs_tls && settings.port() != 0 && is_exposed(&settings.bind()),
            "clients can send values and passwords UNENCRYPTED: set 'tls-port' and 'port 0'",
        ),
        (
            has_plain_admin_port && (has_tls_port || is_exposed(&settings.admin_bind())),
            "the admin port takes passwords and runs commands over UNENCRYPTED HTTP: set \
             'admin-tls-only yes', which needs 'tls-cert-file'",
        ),
        (
            needs_tls && !settings.backup_url().is_empty() && settings.backup_key_file().is_empty(),
            "the backup is stored UNENCRYPTED: set 'backup-key-file', with a new 'backup-url'",
        ),
        (
            settings.raft()
                && settings.raft_tls() == TlsMode::Yes
                && settings.raft_secret().is_empty(),
            "any client with a certificate of the trusted authorities can pose as a member once it has logged in, \
             whatever its rights: set 'raft-secret'",
        ),
    ];
    risks.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

fn of_passwords(settings: &Settings, users: &Users) -> Vec<String> {
    let mut found = Vec::new();
    let is_open = users.default_takes_any_password();
    if is_open && !settings.protected_mode() && is_exposed(&settings.bind()) {
        found.push(
            "anybody who reaches this machine can read and change all data: set 'requirepass', or \
             'bind 127.0.0.1'"
                .to_owned(),
        );
    }
    if is_open && settings.protected_mode() && spans_machines(settings) {
        found.push(
            "without a password, protected mode refuses the clients and the new nodes of other machines: \
             set 'requirepass'"
                .to_owned(),
        );
    }
    let password = settings.requirepass();
    if !password.is_empty() && !users.default_user().has_password(&password) {
        let state = if is_open { "needs no password" } else { "has other passwords" };
        found.push(format!(
            "'requirepass' has no effect: the user 'default' {state} by its own rules, as in the aclfile or a \
             'user' line. Set the password there"
        ));
    }
    found
}

fn of_files(config: &Config) -> Vec<String> {
    let settings = config.settings();
    let keys =
        [settings.tls_key_file(), settings.tls_client_key_file(), settings.backup_key_file()];
    let keys = keys.iter().map(|name| path(name));
    let configuration = config.path().filter(|file| has_secret(file)).map(Path::to_owned);
    keys.chain(configuration)
        .filter(|file| is_public(file))
        .map(|file| {
            format!(
                "every user of this machine can read the secrets in {}: chmod o-r it",
                file.display()
            )
        })
        .collect()
}

/// In a container, the secrets come from the environment instead.
fn has_secret(configuration: &Path) -> bool {
    // A pipe cannot be read twice.
    configuration.is_file()
        && std::fs::read_to_string(configuration).is_ok_and(|text| {
            let mut names = text.lines().filter_map(|line| line.split_whitespace().next());
            names.any(|name| ["requirepass", "raft-secret", "admin-token"].contains(&name))
        })
}

fn is_public(file: &Path) -> bool {
    // That is how a container, which has no other users, gets its secrets.
    if statvfs(file).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        return false;
    }
    let allows =
        |path: &Path, bit| path.metadata().is_ok_and(|found| found.permissions().mode() & bit != 0);
    file.canonicalize().is_ok_and(|file| {
        allows(&file, 0o004) && file.ancestors().skip(1).all(|dir| allows(dir, 0o001))
    })
}
