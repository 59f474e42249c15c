//! Permissions: applies ACL's checks to commands from every source.
//!
//! A session whose user is unrestricted skips all checks. For other users the checks run before a
//! command runs or is queued, again at EXEC, for each call of a script, and before a blocked client
//! is served.

use std::sync::LazyLock;

use holdfast_engine::CommandError;
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::handler::LeaseUse;
use holdfast_engine::host::LeasedKeys;
use holdfast_engine::time::DbIndex;

use super::table::{Call, CommandEntry, RunBy, table};
use crate::acl::{Context, Denied, Event, Reason, User};
use crate::node::Node;
use crate::observe::Counter;
use crate::session::{Caller, Client, Session};

/// Whether a denial is recorded in ACL LOG and the statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heard {
    /// Record it.
    Yes,
    /// Do not record it: the command is only being checked, not run.
    No,
}

/// Checks that the session has authenticated and that its user may run the command.
#[cold]
pub(crate) fn check(
    node: &Node,
    session: &Session,
    entry: &CommandEntry,
    args: Args<'_>,
    heard: Heard,
) -> Result<(), CommandError> {
    let flags = entry.row.flags;
    if flags.has(Flags::NO_AUTH) {
        return Ok(());
    }
    if !session.authenticated && node.acl.asks_password() {
        return Err(CommandError::known("NOAUTH Authentication required."));
    }
    if session.queue.is_some() && flags.has(Flags::NO_MULTI) {
        // The command will be rejected for that reason.
        return Ok(());
    }
    let context = if session.queue.is_some() { Context::Multi } else { Context::TopLevel };
    judge(&session.user, Some(session.db), entry, args).map_err(|denied| match denied {
        Refusal::Denied(denied) => {
            if heard == Heard::Yes {
                note(node, (&session.user, &session.client), context, entry, args, denied);
            }
            CommandError::new(format!("NOPERM {}", short_text(&session.user, entry, denied)))
        }
        Refusal::Sort(error) => error,
    })
}

/// Whether the user's permissions still matter while a command runs, and not only before.
#[inline]
pub(crate) fn apply_while_running(entry: &CommandEntry, args: Args<'_>) -> bool {
    matches!(entry.run, RunBy::Script)
        || entry.row.flags.has(Flags::FILTERS_KEYS)
        || matches!(entry.row.lease, Some(LeaseUse::Renews | LeaseUse::Revokes))
        || entry.row.tied_lease(args).is_some()
}

/// Checks that a user may write the keys of a lease, which the command does not name.
pub(super) fn may_use_lease(
    user: &User,
    how: LeaseUse,
    keys: &LeasedKeys,
) -> Result<(), CommandError> {
    static ENTRIES: LazyLock<Vec<&CommandEntry>> = LazyLock::new(|| {
        table().entries().iter().filter(|entry| entry.row.lease.is_some()).collect()
    });
    let commands = ENTRIES.iter().filter(|entry| entry.row.lease == Some(how));
    match user.may_write_keys(&Vec::from_iter(commands.map(|entry| entry.id)), keys) {
        true => Ok(()),
        false => Err(CommandError::known("NOPERM No permissions to access a key")),
    }
}

/// Why a command may not run.
enum Refusal {
    Denied(Denied),
    /// SORT has a pattern, so the keys it reads are unknown until it runs.
    Sort(CommandError),
}

fn judge(
    user: &User,
    db: Option<DbIndex>,
    entry: &CommandEntry,
    args: Args<'_>,
) -> Result<(), Refusal> {
    user.check(db, entry.id, entry.row, args).map_err(Refusal::Denied)?;
    match (entry.row.reads_unnamed)(args) {
        Some(error) if !user.reads_all_keys(entry.id, entry.row, args) => Err(Refusal::Sort(error)),
        _ => Ok(()),
    }
}

/// Why a command is denied, without naming the key or channel.
fn short_text(user: &User, entry: &CommandEntry, denied: Denied) -> String {
    match denied {
        Denied::Command => command_text(user, entry),
        Denied::Database => "No permissions to access database".to_owned(),
        Denied::Key(_) => "No permissions to access a key".to_owned(),
        Denied::Channel(_) => "No permissions to access a channel".to_owned(),
    }
}

fn command_text(user: &User, entry: &CommandEntry) -> String {
    let (name, command) = (user.shown_name(), &entry.full_name);
    format!("User {name} has no permissions to run the '{command}' command")
}

/// ACL DRYRUN: `None` if a user may run a command, else the reason why not.
///
/// # Errors
/// Redis's errors for an unknown command or a wrong number of arguments.
pub fn dry_run(user: &User, args: Args<'_>) -> Result<Option<String>, CommandError> {
    let name = || String::from_utf8_lossy(args[0]).into_owned();
    let Some(entry) = entry_of(args) else {
        return Err(CommandError::new(format!("ERR Command '{}' not found", name())));
    };
    if !entry.row.accepts(args.len()) {
        return Err(CommandError::wrong_arity(&entry.full_name));
    }
    let (user_name, shown) = (user.shown_name(), |at: usize| String::from_utf8_lossy(args[at]));
    Ok(match user.check(None, entry.id, entry.row, args) {
        Ok(()) => None,
        Err(Denied::Command) => Some(command_text(user, entry)),
        Err(Denied::Database) => {
            let named = args.get(1).map_or(String::new(), |_| shown(args.len() - 1).into_owned());
            Some(format!("User {user_name} has no permissions to access database {named}"))
        }
        Err(Denied::Key(at)) => {
            Some(format!("User {user_name} has no permissions to access the '{}' key", shown(at)))
        }
        Err(Denied::Channel(at)) => Some(format!(
            "User {user_name} has no permissions to access the '{}' channel",
            shown(at)
        )),
    })
}

/// The entry of a command or subcommand, whatever its arity. For a container without a subcommand,
/// the container.
fn entry_of(args: Args<'_>) -> Option<&'static CommandEntry> {
    let entry = table().find(args.first()?)?;
    match (entry.run, args.get(1)) {
        (RunBy::Container, Some(name)) => entry.child(name),
        _ => Some(entry),
    }
}

/// Records a denial in ACL LOG and the statistics.
fn note(
    node: &Node,
    (user, client): (&User, &Client),
    context: Context,
    entry: &CommandEntry,
    args: Args<'_>,
    denied: Denied,
) {
    let (reason, counter, object) = match denied {
        Denied::Command => {
            (Reason::Command, Counter::DeniedCommands, entry.full_name.clone().into_bytes())
        }
        Denied::Database => {
            (Reason::Database, Counter::DeniedCommands, entry.full_name.clone().into_bytes())
        }
        Denied::Key(at) => (Reason::Key, Counter::DeniedKeys, args[at].to_vec()),
        Denied::Channel(at) => (Reason::Channel, Counter::DeniedChannels, args[at].to_vec()),
    };
    node.observe.stats.count(counter);
    add(node, client, Event { reason, context, object, username: user.name().to_vec() });
}

fn add(node: &Node, client: &Client, event: Event) {
    let line = super::client_line::line(client, node.clock.monotonic_us());
    node.acl.log.add(event, line, node.clock.date().unix_ms(), node.settings.acllog_max_len());
}

/// Records a failed login in ACL LOG and the statistics.
pub fn note_failed_login(call: &Call<'_>, username: &[u8]) {
    call.node.observe.stats.count(Counter::AuthFailures);
    let context = if call.in_transaction { Context::Multi } else { Context::TopLevel };
    let (reason, object) = (Reason::Auth, call.args[0].to_vec());
    let event = Event { reason, context, object, username: username.to_vec() };
    add(call.node, &call.session.client, event);
}

/// The error for a queued command that the user may no longer run at EXEC.
pub(crate) fn recheck(
    node: &Node,
    session: &Session,
    entry: &CommandEntry,
    args: Args<'_>,
) -> Option<CommandError> {
    let denied = match judge(&session.user, None, entry, args) {
        Ok(()) => return None,
        Err(Refusal::Sort(error)) => return Some(error),
        Err(Refusal::Denied(denied)) => denied,
    };
    note(node, (&session.user, &session.client), Context::Multi, entry, args, denied);
    let reason = match denied {
        Denied::Command => "no permission to execute the command or subcommand",
        Denied::Database => "no permission to access the database",
        Denied::Key(_) => "no permission to touch the specified keys",
        Denied::Channel(_) => "no permission to access one of the channels used as arguments",
    };
    Some(CommandError::new(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
         EXEC call. This command is no longer allowed for the following reason: {reason}"
    )))
}

/// The error for a blocked client whose user may no longer run its command.
pub(crate) fn refuses_waiter(node: &Node, client: &Client, args: Args<'_>) -> Option<CommandError> {
    // If the user was deleted, its clients are being disconnected anyway.
    let user = node.acl.get(&client.user())?;
    if user.is_unrestricted() {
        return None;
    }
    let entry = entry_of(args)?;
    let Err(denied) = user.check(None, entry.id, entry.row, args) else {
        // Its lease may have got another user's key meanwhile.
        let check = |keys: &_| may_use_lease(&user, LeaseUse::Ties, keys);
        let locks = node.replica.engine.keyspace().locks();
        return locks.check_keys(entry.row.tied_lease(args)?, check).err();
    };
    note(node, (&user, client), Context::TopLevel, entry, args, denied);
    Some(CommandError::new(format!("NOPERM {}", short_text(&user, entry, denied))))
}

/// Checks that the caller may run a command that its script calls.
pub(crate) fn script_may_call(
    node: &Node,
    caller: Option<&Caller>,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let (Some((user, client)), Some(entry)) = (caller, entry_of(args)) else { return Ok(()) };
    if entry.row.flags.has(Flags::NOSCRIPT) || !entry.row.accepts(args.len()) {
        // The command will be rejected for that reason.
        return Ok(());
    }
    judge(user, None, entry, args).map_err(|refusal| match refusal {
        Refusal::Denied(denied) => {
            note(node, (user, client), Context::Lua, entry, args, denied);
            in_script(user, entry, denied)
        }
        Refusal::Sort(error) => error,
    })
}

/// As [`script_may_call`], for a user that came with a proposal. Nothing is recorded in ACL LOG,
/// because every member makes this check.
pub(crate) fn user_may_call(user: &User, args: Args<'_>) -> Result<(), CommandError> {
    let Some(entry) = entry_of(args) else { return Ok(()) };
    if entry.row.flags.has(Flags::NOSCRIPT) || !entry.row.accepts(args.len()) {
        return Ok(());
    }
    judge(user, None, entry, args).map_err(|refusal| match refusal {
        Refusal::Denied(denied) => in_script(user, entry, denied),
        Refusal::Sort(error) => error,
    })
}

fn in_script(user: &User, entry: &CommandEntry, denied: Denied) -> CommandError {
    CommandError::new(format!("ERR ACL failure in script: {}", short_text(user, entry, denied)))
}

/// `redis.acl_check_cmd`: whether the caller may run a command. `None` if there is no such command.
pub(crate) fn acl_check(caller: Option<&User>, args: Args<'_>) -> Option<bool> {
    let entry = entry_of(args)?;
    Some(caller.is_none_or(|user| user.check(None, entry.id, entry.row, args).is_ok()))
}
