//! The users, shared settings and placement rules in a backup, as lines of text.
//!
//! `--restore` writes them to files in the data directory. At a start they fill in what the server's own
//! configuration leaves open. Invariant: they never override it, so a backup cannot bring back an old password.
//! For the same reason they reach no cluster but one that this node founds with them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::marks;
use holdfast_config::agreement::directive;
use holdfast_config::directive::Directive;
use holdfast_config::settings::Origin;
use holdfast_config::table::rows;
use holdfast_config::words;
use holdfast_raft::peers::identity::Identity;
use holdfast_store::files;

use super::{early, placement, shared};
use crate::acl::{self, User};
use crate::node::Node;
use crate::task;

/// The AUX field of an RDB file.
pub const FIELD: &str = "holdfast-profile";
/// The restored users, until ACL SAVE, CONFIG REWRITE or a cluster has them.
pub const USERS: &str = "restored.acl";
/// The same for the settings.
pub const SETTINGS: &str = "restored.conf";
/// Exists from before this node founds a cluster until the log has them.
const FOUNDER: &str = "restored.founder";
/// Names a colocated prefix. It is no directive, so the line is written as a comment.
const COLOCATED: &str = "#colocated";
const SPREAD: &str = "raft-spread-keys";

fn is_configured(node: &Node, user: &User) -> bool {
    !user.is_default() || user.line() != User::new_default(&node.acl.reading()).line()
}

fn line((name, value): (&str, Vec<u8>)) -> String {
    format!("{name} {}\n", String::from_utf8_lossy(&words::quoted(&value)))
}

/// What differs from a server without any configuration. Each line is a name and one quoted value.
pub fn of(node: &Node) -> String {
    let users = node.acl.all().into_iter().filter(|user| is_configured(node, user));
    users.map(|user| line(("user", user.line()))).collect::<String>() + &without_users(node)
}

/// As [`of`], for a file that must not have the hashes of passwords.
pub fn without_users(node: &Node) -> String {
    let keyspace =
        node.groups.get().map_or(&*node.replica.engine, |all| all.home().engine()).keyspace();
    let (mut settings, rules) =
        (node.config.changed(Directive::is_backed_up), keyspace.colocation());
    // What the first split has fixed counts, whatever this node's configuration says.
    if keyspace.was_divided() {
        settings.retain(|(name, _)| *name != SPREAD);
        settings.extend((!rules.spread().is_empty()).then(|| (SPREAD, rules.spread().join(&b' '))));
    }
    let colocated = rules.prefixes().iter().map(|prefix| (COLOCATED, prefix.to_vec()));
    settings.into_iter().chain(colocated).map(line).collect()
}

/// Writes the files for the next start. Returns a line for the operator, or nothing.
///
/// # Errors
/// I/O errors.
pub fn write(dir: &Path, profile: &[u8]) -> io::Result<String> {
    let (users, settings): (Vec<_>, Vec<_>) =
        profile.split_inclusive(|byte| *byte == b'\n').partition(|line| line.starts_with(b"user "));
    let users: Vec<_> = users
        .into_iter()
        .filter_map(|line| Some([&words::split(line.trim_ascii())?.pop()?[..], b"\n"].concat()))
        .collect();
    let (colocated, settings): (Vec<_>, Vec<_>) =
        settings.into_iter().partition(|line| line.starts_with(COLOCATED.as_bytes()));
    let mut text = String::new();
    if !colocated.is_empty() {
        files::replace(&dir.join(placement::FILE), |file| {
            colocated
                .iter()
                .try_for_each(|line| file.write_all(line[COLOCATED.len()..].trim_ascii_start()))
        })?;
        text += &format!(
            "\ncolocated prefixes: {} in {}, for a cluster that is founded here",
            colocated.len(),
            placement::FILE
        );
    }
    for (name, what, count, bytes) in [
        (USERS, "users", users.len(), users.concat()),
        (SETTINGS, "settings", settings.len(), settings.concat()),
    ] {
        if count > 0 {
            files::replace(&dir.join(name), |file| file.write_all(&bytes))?;
            text += &format!(
                "\n{what}: {count} in {name}; they apply unless the server's configuration has its own"
            );
        }
    }
    Ok(text)
}

/// Removes one of the files, because its content is kept elsewhere now.
pub fn forget(node: &Node, name: &str) {
    if std::fs::remove_file(node.settings.dir().join(name)).is_ok() {
        let _ = files::sync_dir(&node.settings.dir());
    }
}

/// Applies the files, if there are any. A node with Raft also gives them to the cluster that it founds.
///
/// # Errors
/// If a file cannot be read, or has a wrong line.
pub fn begin(node: &Arc<Node>) -> Result<(), String> {
    let (dir, mut items) = (node.settings.dir(), Items::default());
    let (users, settings) = (dir.join(USERS), dir.join(SETTINGS));
    if !users.exists() && !settings.exists() && placement::read(node)?.is_empty() {
        return Ok(());
    }
    let raft = node.settings.raft_dir();
    if marks::is_returning(&raft) || Identity::is_in(&raft) && !dir.join(FOUNDER).exists() {
        tracing::warn!(
            "{USERS} and the other files restored.* are not used, because this node did not found its cluster with them: delete them"
        );
        return Ok(());
    }
    node.replica.has_restored_profile.store(true, Relaxed);
    if users.exists() {
        for user in acl::file::read_named(&node.acl, &users)?
            .into_iter()
            .filter(|user| is_configured(node, user))
        {
            match node.acl.get(user.name()).filter(|own| is_configured(node, own)) {
                Some(own) if own.line() == user.line() => {}
                Some(_) if user.is_default() => tracing::warn!(
                    "WARNING the user 'default' in {USERS} is not used: the configuration has its own. If its \
                     'requirepass' is older than the backup, a revoked password works again"
                ),
                Some(_) => tracing::warn!(
                    "the user '{}' in {USERS} is not used: the configuration has its own",
                    user.shown_name()
                ),
                None => {
                    shared::add_user(&mut items, &user);
                    node.acl.insert(user);
                }
            }
        }
    }
    apply_settings(node, &settings, &mut items)
        .map_err(|why| format!("{}: {why}", settings.display()))?;
    tracing::info!(
        "{} users and settings come from the backup that was restored here",
        items.count()
    );
    node.settings.raft().then(|| task::spawn(share(Arc::clone(node), items)));
    Ok(())
}

/// Notes that the files belong to the cluster that this node is about to found, also after a crash.
///
/// # Errors
/// I/O errors.
pub fn begin_founding(node: &Node) -> io::Result<()> {
    if node.replica.has_restored_profile.load(Relaxed) {
        files::replace(&node.settings.dir().join(FOUNDER), |_| Ok(()))?;
    }
    Ok(())
}

/// Checks that this node would bring nothing of a backup into a cluster that exists.
///
/// # Errors
/// The error for a client.
pub fn check_joining(node: &Node) -> Result<(), String> {
    match node.replica.has_restored_profile.load(Relaxed) {
        true => Err(format!(
            "ERR this node has the users or settings of a restored backup, which only a founder may bring. To \
             join, delete {USERS} and the other files restored.*, and restart it"
        )),
        false => Ok(()),
    }
}

fn apply_settings(node: &Node, path: &Path, items: &mut Items) -> Result<(), String> {
    let content = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| error.to_string())?,
    };
    let mut overridden = BTreeMap::new();
    let content = words::text_of(&content)?;
    let lines = content.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    for (number, line) in
        (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
    {
        let words = words::split(line).unwrap_or_default();
        let [name, value] = &words[..] else {
            return Err(format!("line {number} is not a name and one value"));
        };
        if let Some(row) = directive(name).filter(|row| configured(node, row).is_some()) {
            overridden.insert(row.name, value.clone());
        } else {
            items.settings(&[name, value]);
            // A member takes settings only from its log.
            if !Identity::is_in(&node.settings.raft_dir()) {
                early::set(node, &[name, value], Origin::Local)
                    .map_err(|error| format!("line {number}: {error}"))?;
            }
        }
    }
    warn_of_overridden(node, &overridden);
    Ok(())
}

fn configured<'a>(node: &'a Node, row: &Directive) -> Option<&'a [u8]> {
    node.agreement.configured(row.name).filter(|_| row.is_backed_up())
}

/// The configuration may be older than the backup, in which a missing directive had its default.
fn warn_of_overridden(node: &Node, in_backup: &BTreeMap<&str, Vec<u8>>) {
    for row in rows() {
        let restored = row.comparable(in_backup.get(row.name).map(Vec::as_slice));
        if let Some(own) = configured(node, row).filter(|own| row.comparable(Some(own)) != restored)
        {
            tracing::warn!(
                "WARNING '{} {}' of this node's configuration overrides \"{}\" of the restored backup: \
                 correct the line if it is outdated",
                row.name,
                own.escape_ascii(),
                restored.escape_ascii()
            );
        }
    }
}

async fn share(node: Arc<Node>, items: Items) {
    const LOOK_EVERY: Duration = Duration::from_millis(20);
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        // Until then a crash undoes the founding.
        let is_member =
            || Identity::load(&node.settings.raft_dir()).ok().flatten().is_some_and(|of| of.member);
        let Some(raft) =
            node.mode().raft().filter(|raft| raft.monitor.sees_quorum() && is_member())
        else {
            continue;
        };
        if node.groups.get().is_some()
            && placement::share(&node).await.is_ok()
            && (items.count() == 0 || raft.client.write(&items).await.is_ok())
        {
            return [USERS, SETTINGS, placement::FILE, FOUNDER]
                .into_iter()
                .for_each(|name| forget(&node, name));
        }
    }
}
