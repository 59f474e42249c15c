//! Settings and users that all members of a cluster share: one node proposes a change, all apply
//! it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_cluster::autopilot::Preference;
use holdfast_cluster::entry::batch::Items;
use holdfast_cluster::protocol::requests::{Executed, PublishAfter, RunCommand};
use holdfast_cluster::{LocalGroup, Outcome, Refusal};
use holdfast_config::commands;
use holdfast_config::settings::Origin;
use holdfast_config::table::is_sensitive;
use holdfast_engine::job_keys::NO_BUILT_IN;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;

use crate::acl::User;
use crate::acl::edits::{self, Record};
use crate::node::{Node, import};
use crate::route::table::{At, CommandEntry};
use crate::session::{Client, Kill};

/// The setting that stands for the password of the user `default`.
const REQUIREPASS: &[u8] = b"requirepass";
const PREFERRED_ZONE: &[u8] = b"raft-preferred-zone";
const REDELIVER_KEYS: &[u8] = b"redeliver-keys";
/// Brings a new `requirepass` for CONFIG GET, outside the log. See [`peers`](crate::member::peers).
pub(crate) const PASSWORD: &[u8] = b"member.requirepass";

/// Whether a command would change the users or settings of other members.
pub fn proposes(node: &Node, entry: &CommandEntry, args: &[&[u8]]) -> bool {
    node.mode().member().is_some_and(|raft| match entry.at {
        At::Settings => commands::split(&node.config, &args[2..], Origin::Local)
            .is_ok_and(|split| !stays_here(raft, &split)),
        at => at == At::Users,
    })
}

/// Whether these settings concern no other member. That includes the one which lets clients read from what
/// is left of a cluster, because without a majority the members cannot agree on it.
pub fn stays_here(raft: &LocalGroup, split: &commands::Split) -> bool {
    match &split.shared[..] {
        [name, _] => name == b"raft-stale-reads" && !raft.monitor.sees_quorum(),
        pairs => pairs.is_empty() && split.spread.is_empty(),
    }
}

/// Checks that these arguments of CONFIG SET give `redeliver-keys` no patterns where it cannot act.
///
/// # Errors
/// Names the reason.
pub fn check_redelivery(node: &Node, pairs: &[&[u8]]) -> Result<(), CommandError> {
    let sets = |[name, value]: &[&[u8]; 2]| {
        name.eq_ignore_ascii_case(REDELIVER_KEYS) && !value.is_empty() && *value != NO_BUILT_IN
    };
    if !pairs.as_chunks().0.iter().any(sets) {
        Ok(())
    } else if !node.settings.raft() {
        Err(CommandError::known(
            "ERR 'redeliver-keys' cannot act on a single server: it needs 'raft yes', even if with one member",
        ))
    } else if !node.replica.engine.keyspace().group_rules().redelivers_jobs {
        Err(CommandError::known(
            "ERR 'redeliver-keys' cannot act with several Raft groups: merge them first",
        ))
    } else {
        Ok(())
    }
}

/// Appends a change of shared settings. `pairs` holds names in lower case and values alternately.
///
/// Invariant: only changes of users decide who can log in. So a new `requirepass` is one, too, and the
/// log gets only its hash.
pub fn add_settings(node: &Node, items: &mut Items, pairs: &[&[u8]]) {
    let others = without_password(pairs);
    if !others.is_empty() {
        items.settings(&others);
    }
    if pairs.iter().step_by(2).any(|name| *name == PREFERRED_ZONE) {
        Preference::end_pause(items);
    }
    if let Some(password) = password_in(pairs) {
        add_user(items, &node.acl.default_with_password(password));
    }
}

/// The value of `requirepass` among names and values.
#[must_use]
pub fn password_in<'a>(pairs: &[&'a [u8]]) -> Option<&'a [u8]> {
    pairs.as_chunks::<2>().0.iter().find(|[name, _]| *name == REQUIREPASS).map(|[_, value]| *value)
}

fn without_password<'a>(pairs: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let others = pairs.as_chunks::<2>().0.iter().filter(|[name, _]| *name != REQUIREPASS);
    others.flatten().copied().collect()
}

/// Lets CONFIG GET show a password as `requirepass`, if it works.
pub(crate) fn show_password(node: &Node, password: &[u8]) {
    if node.acl.default_user().has_password(password) {
        node.config.note_requirepass(password);
    }
}

/// Waits until the other members have a new `requirepass`, and lets CONFIG GET show it until they restart.
pub async fn spread_password(node: &Node, raft: &LocalGroup, password: &[u8]) {
    show_password(node, password);
    spread_users(raft).await;
    raft.call_others(&RunCommand(vec![PASSWORD.to_vec(), password.to_vec()])).await;
}

/// Appends a change of a user: its name and all its rules, with hashed passwords.
pub fn add_user(items: &mut Items, user: &User) {
    // `user name rule …`
    let line = user.line();
    items.user(&line.split(|byte| *byte == b' ').skip(1).collect::<Vec<_>>());
}

/// Applies settings on this node. `pairs` holds names and values alternately.
///
/// # Errors
/// As CONFIG SET.
pub fn change_settings(node: &Node, pairs: &[&[u8]]) -> Result<(), CommandError> {
    let others = without_password(pairs);
    if !others.is_empty() {
        // The proposing node has checked that they may be changed.
        commands::set(&node.config, &others, Origin::Local)?;
    }
    // Old logs have it, before its user. In a replay, a later change of that user may be in force.
    match password_in(pairs) {
        Some(password) if node.persist.loading.is_active() => show_password(node, password),
        Some(password) => node.config.note_requirepass(password),
        None => {}
    }
    for [name, value] in others.as_chunks::<2>().0 {
        node.agreement.note_logged(&node.config, name);
        if *name == import::SETTING.as_bytes() {
            node.import.note(value);
        }
        if is_sensitive(name) && !value.is_empty() {
            warn_of_clear_secret(node, name);
        }
    }
    // Not left to a hook: one runs only if the value differs from this node's own.
    if pairs.iter().step_by(2).any(|name| name.eq_ignore_ascii_case(b"lock-token-floor")) {
        node.replica.engine.keyspace().locks().raise_token(node.settings.lock_token_floor());
    }
    Ok(())
}

/// A secret with which the leader logs in elsewhere cannot be hashed, and backups copy the log.
fn warn_of_clear_secret(node: &Node, name: &[u8]) {
    if !node.settings.backup_url().is_empty() && node.settings.backup_key_file().is_empty() {
        tracing::warn!(
            "WARNING CONFIG SET has put '{}' into the Raft log, so the backup has it in clear: set \
             backup-key-file, or keep this secret only in the configuration files",
            name.escape_ascii()
        );
    }
}

/// Replaces a user's rules by these. A name without rules removes the user.
///
/// # Errors
/// When a rule is unknown.
pub fn change_user(node: &Node, name_and_rules: &[&[u8]]) -> Result<(), CommandError> {
    match name_and_rules {
        [] => Ok(()),
        [name] => {
            note_logged(node, name, None);
            if node.acl.remove(name) {
                end_clients(node, name);
            }
            Ok(())
        }
        [name, rules @ ..] => {
            let rules: Vec<&[u8]> = std::iter::once(&b"reset"[..]).chain(rules.to_vec()).collect();
            let user = node.acl.set(name, &rules)?;
            if let Some(since) = node.replica.contact.lost_since() {
                end_logins_since(node, since);
            }
            note_logged(node, name, Some(&user));
            if user.is_default() && !user.has_password(&node.settings.requirepass()) {
                // CONFIG GET must not show a password that does not work.
                node.config.note_requirepass(b"");
                show_password(node, node.agreement.configured("requirepass").unwrap_or_default());
            }
            end_listeners(node, &user);
            Ok(())
        }
    }
}

fn note_logged(node: &Node, name: &[u8], user: Option<&User>) {
    node.agreement.note_user_logged(name);
    run_long(|| edits::note_change(&node.settings.dir(), name, user));
}

/// Notes that ACL SAVE has written these users, or that ACL LOAD has read them, so that a change of that file is an edit.
pub fn note_aclfile(node: &Node, users: &[Arc<User>]) {
    if let Some(raft) = node.mode().raft() {
        run_long(|| {
            let earlier = Record::read(&node.settings.dir()).unwrap_or_default();
            record_users(node, earlier.saved(raft.applied().next_index()), users);
        });
    }
}

/// Completes a record with the users of this node's files and those of the log, and writes it.
pub fn record_users(node: &Node, mut record: Record, in_files: &[Arc<User>]) {
    record.list(in_files);
    // A line may override it now, and be gone at the next start.
    if let Some(password) = node.agreement.configured("requirepass") {
        let default = node.acl.default_with_password(password);
        record.note(default.name(), Some(&default));
    }
    for name in node.agreement.logged_users() {
        record.note(&name, node.acl.get(&name).as_deref());
    }
    record.write(&node.settings.dir());
}

/// Disconnects clients of a user that are subscribed to channels which it may no longer use.
pub fn end_listeners(node: &Node, user: &User) {
    if user.is_unrestricted() {
        return;
    }
    for id in node.pubsub.listeners(|name, is_pattern| !user.may_listen(name, is_pattern)) {
        if let Some(client) = node.clients.get(id)
            && *client.user() == **user.name()
        {
            client.kill(how(&client));
        }
    }
}

/// Disconnects all clients of a deleted user.
pub fn end_clients(node: &Node, user: &[u8]) {
    for client in node.clients.all() {
        if *client.user() == *user {
            client.kill(how(&client));
        }
    }
}

/// Disconnects the clients that could not log in again in the same way.
pub fn end_refused_logins(node: &Node) {
    end_refused(node, node.clients.all());
}

/// The same for the logins that this node has accepted while it may have missed a change. Earlier ones stay, as they
/// do on the other nodes.
fn end_logins_since(node: &Node, since: Instant) {
    let mut recent = node.clients.all();
    // An operator whose own change was slow must not be cut off by it.
    recent.retain(|client| client.has_logged_in_since(since) && !client.changes_users());
    end_refused(node, recent);
}

fn end_refused(node: &Node, mut refused: Vec<Arc<Client>>) {
    refused.retain(|client| !client.has_valid_login(&node.acl));
    for client in &refused {
        client.kill(how(client));
    }
    if !refused.is_empty() {
        tracing::warn!(
            "{} clients are disconnected, because the cluster refuses the logins that this node had accepted",
            refused.len()
        );
    }
}

/// A client that changed the users itself gets its reply before it is disconnected.
fn how(client: &Client) -> Kill {
    if client.changes_users() { Kill::AfterReply } else { Kill::Now }
}

/// Proposes shared changes. When this returns, they are applied on this node.
///
/// # Errors
/// When the change was rejected, or its outcome is unknown.
pub async fn propose(raft: &Arc<LocalGroup>, items: Items) -> Result<(), CommandError> {
    let Executed { next, outcomes } =
        raft.client.write(&items).await.map_err(CommandError::from)?;
    raft.applied().reaches(next).await;
    for outcome in outcomes {
        match outcome {
            Outcome::Reply { reply: Reply::Ok, .. } => {}
            Outcome::Reply { reply: Reply::Error(error), .. } => return Err(*error),
            _ => return Err(Refusal::Unknown.into()),
        }
    }
    Ok(())
}

/// Waits until the other nodes have the users that this one has, because each checks the rights of its own clients.
pub async fn spread_users(raft: &LocalGroup) {
    others_reach(raft, raft.applied().next_index()).await;
}

/// Waits until the other members have applied the entries below `next`, unless they are lost or take too long.
pub async fn others_reach(raft: &LocalGroup, next: u64) {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const RETRY: Duration = Duration::from_millis(20);
    // Without messages, this request only waits for the index.
    let request = PublishAfter(next, Vec::new());
    let alive = || raft.monitor.status().members.iter().filter(|member| !member.is_lost).count();
    let reached = async {
        while raft.call_others(&request).await.len() + 1 < alive() {
            tokio::time::sleep(RETRY).await;
        }
    };
    let _ = tokio::time::timeout(TIMEOUT, reached).await;
}
