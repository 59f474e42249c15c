//! ACL: the commands that manage users and their permissions.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_cluster::LocalGroup;
use holdfast_cluster::entry::batch::Items;
use holdfast_config::settings::path;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::handler::{CATEGORIES, Command};
use holdfast_engine::value::integer_text;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_long;

use super::config::proposed;
use crate::acl::{Entry, Selector, User, file};
use crate::node::{Node, random_hex};
use crate::route::{Answer, At, Call, ServerCommand, rights};
use crate::session::Kill;
use crate::settings::{profile, shared};

fn bulk(text: impl AsRef<[u8]>) -> Reply {
    Reply::bulk(text.as_ref())
}

/// `ACL WHOAMI`
fn whoami(call: &mut Call<'_>) -> Answer {
    bulk(call.session.user.name()).into()
}

/// `ACL USERS`
fn users(call: &mut Call<'_>) -> Answer {
    Reply::Array(call.node.acl.all().iter().map(|user| bulk(user.name())).collect()).into()
}

/// `ACL LIST`
fn list(call: &mut Call<'_>) -> Answer {
    Reply::Array(call.node.acl.all().iter().map(|user| bulk(user.line())).collect()).into()
}

/// The three rules of a selector, in the form of ACL GETUSER.
fn rules(selector: &Selector) -> Vec<(Reply, Reply)> {
    let mut rules = vec![
        (bulk("commands"), bulk(selector.commands())),
        (bulk("keys"), bulk(selector.keys())),
        (bulk("channels"), bulk(selector.channels())),
    ];
    let databases = selector.databases();
    if !databases.is_empty() {
        // Valkey shows no rule here if no database is allowed.
        let allowed = if databases == "resetdbs" { String::new() } else { databases };
        rules.push((bulk("databases"), bulk(allowed)));
    }
    rules
}

/// `ACL GETUSER username`
fn getuser(call: &mut Call<'_>) -> Answer {
    let Some(user) = call.node.acl.get(call.args[2]) else { return Reply::Nil.into() };
    let flags = user.flags().iter().map(bulk).collect();
    let passwords = user.passwords().iter().map(bulk).collect();
    let selectors = user.selectors().iter().map(|selector| Reply::Map(rules(selector)));
    let mut map =
        vec![(bulk("flags"), Reply::Set(flags)), (bulk("passwords"), Reply::Array(passwords))];
    map.extend(rules(user.root()));
    map.push((bulk("selectors"), Reply::Array(selectors.collect())));
    Reply::Map(map).into()
}

/// The node's Raft, if it is a member of a cluster, which shares users through the Raft log.
fn sharing(call: &Call<'_>) -> Option<Arc<LocalGroup>> {
    call.node.mode().member().map(Arc::clone)
}

/// Proposes changes of users. The reply is sent once all nodes that can be reached have applied them.
fn share(
    call: &Call<'_>,
    raft: Arc<LocalGroup>,
    items: Items,
    reply: impl FnOnce() -> Reply + Send + 'static,
) -> Answer {
    let client = Arc::clone(&call.session.client);
    proposed(async move {
        client.set_changes_users(true);
        let done = shared::propose(&raft, items).await;
        client.set_changes_users(false);
        done?;
        shared::spread_users(&raft).await;
        Ok(reply())
    })
}

/// `ACL SETUSER username [rule [rule ...]]`: applies all of the rules or none. In a cluster it
/// changes the user on all members.
fn setuser(call: &mut Call<'_>) -> Answer {
    if let Some(raft) = sharing(call) {
        return match call.node.acl.draft(call.args[2], &call.args[3..]) {
            Ok(user) => {
                let mut items = Items::default();
                shared::add_user(&mut items, &user);
                share(call, raft, items, || Reply::Ok)
            }
            Err(error) => error.into(),
        };
    }
    match call.node.acl.set(call.args[2], &call.args[3..]) {
        Ok(user) => {
            changing(call, |node| shared::end_listeners(node, &user));
            Reply::Ok.into()
        }
        Err(error) => error.into(),
    }
}

/// Disconnects clients after a change of users. If the caller is among them, it gets its reply
/// first.
fn changing(call: &mut Call<'_>, end: impl FnOnce(&Node)) {
    call.session.client.set_changes_users(true);
    end(call.node);
    call.session.client.set_changes_users(false);
    call.session.closing |= call.session.client.killed() != Kill::No;
    call.session.refresh_user(&call.node.acl);
}

/// `ACL DELUSER username [username ...]`
fn deluser(call: &mut Call<'_>) -> Answer {
    let names = &call.args[2..];
    if names.contains(&&b"default"[..]) {
        return CommandError::known("ERR The 'default' user cannot be removed").into();
    }
    if let Some(raft) = sharing(call) {
        let mut items = Items::default();
        let names: BTreeSet<&[u8]> = names.iter().copied().collect();
        // Also those that this node does not know, because another member's files may have them.
        names.iter().for_each(|name| items.user(&[name]));
        let count = names.iter().filter(|name| call.node.acl.get(name).is_some()).count();
        return share(call, raft, items, move || Reply::count(count));
    }
    let mut removed = 0;
    for name in names {
        if call.node.acl.remove(name) {
            removed += 1;
            changing(call, |node| shared::end_clients(node, name));
        }
    }
    Reply::Integer(removed).into()
}

/// `ACL CAT [category]`
fn cat(call: &mut Call<'_>) -> Answer {
    let names: Vec<Reply> = match call.args[2..] {
        [] => CATEGORIES.iter().map(bulk).collect(),
        [category] => {
            let catalogue = call.node.acl.catalogue();
            let Some(ids) = catalogue.of_category(category) else {
                let name = String::from_utf8_lossy(&category[..category.len().min(128)]);
                return CommandError::new(format!("ERR Unknown category '{name}'")).into();
            };
            ids.iter().map(|id| bulk(catalogue.row(*id).full_name())).collect()
        }
        _ => return wrong_count(call),
    };
    Reply::Array(names).into()
}

fn wrong_count(call: &Call<'_>) -> Answer {
    let name = String::from_utf8_lossy(call.args[1]);
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
    ))
    .into()
}

/// `ACL GENPASS [bits]`: random hexadecimal digits.
fn genpass(call: &mut Call<'_>) -> Answer {
    let bits = match call.args[2..] {
        [] => 256,
        [bits] => match integer_text(bits) {
            Some(bits @ 1..=4096) => bits as usize,
            Some(_) => {
                return CommandError::known(
                    "ERR ACL GENPASS argument must be the number of bits for the output \
                     password, a positive number up to 4096",
                )
                .into();
            }
            None => return CommandError::NOT_AN_INTEGER.into(),
        },
        _ => return wrong_count(call),
    };
    bulk(random_hex(bits.div_ceil(4))).into()
}

fn logged(entry: &Entry, now_ms: u64) -> Reply {
    let age_s = now_ms.saturating_sub(entry.created_ms) as f64 / 1000.0;
    let (created, updated) = (entry.created_ms as i64, entry.updated_ms as i64);
    Reply::Map(vec![
        (bulk("count"), Reply::Integer(entry.count as i64)),
        (bulk("reason"), bulk(entry.event.reason.name())),
        (bulk("context"), bulk(entry.event.context.name())),
        (bulk("object"), bulk(&entry.event.object)),
        (bulk("username"), bulk(&entry.event.username)),
        (bulk("age-seconds"), Reply::Double(age_s)),
        (bulk("client-info"), bulk(&entry.client)),
        (bulk("entry-id"), Reply::Integer(entry.id as i64)),
        (bulk("timestamp-created"), Reply::Integer(created)),
        (bulk("timestamp-last-updated"), Reply::Integer(updated)),
    ])
}

/// `ACL LOG [count | RESET]`
fn log(call: &mut Call<'_>) -> Answer {
    let count = match call.args[2..] {
        [] => 10,
        [word] if word.eq_ignore_ascii_case(b"reset") => {
            call.node.acl.log.reset();
            return Reply::Ok.into();
        }
        [count] => match integer_text(count) {
            Some(count) => usize::try_from(count).unwrap_or(0),
            None => return CommandError::NOT_AN_INTEGER.into(),
        },
        _ => return wrong_count(call),
    };
    let now_ms = call.node.clock.date().unix_ms();
    let entries = call.node.acl.log.newest(count);
    Reply::Array(entries.iter().map(|entry| logged(entry, now_ms)).collect()).into()
}

/// `ACL DRYRUN username command [arg [arg ...]]`
fn dryrun(call: &mut Call<'_>) -> Answer {
    let Some(user) = call.node.acl.get(call.args[2]) else {
        let name = String::from_utf8_lossy(call.args[2]);
        return CommandError::new(format!("ERR User '{name}' not found")).into();
    };
    match rights::dry_run(&user, &call.args[3..]) {
        Ok(None) => Reply::Ok.into(),
        Ok(Some(reason)) => bulk(reason).into(),
        Err(error) => error.into(),
    }
}

/// The error of ACL SAVE and ACL LOAD when `aclfile` is not set.
const NO_FILE: CommandError = CommandError::known(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users \
     via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis \
     configuration file set) in order to store users in the Redis configuration.",
);

/// `ACL SAVE`
fn save(call: &mut Call<'_>) -> Answer {
    let name = call.node.settings.aclfile();
    if name.is_empty() {
        return NO_FILE.into();
    }
    let users = &call.node.acl;
    let saved = run_long(|| {
        file::record_passwords(users, &call.node.persist.dir())?;
        file::save(users, &path(&name))
    });
    match saved {
        Ok(()) => {
            profile::forget(call.node, profile::USERS);
            shared::note_aclfile(call.node, &users.all());
            Reply::Ok.into()
        }
        Err(error) => {
            tracing::warn!("ACL SAVE: {error}");
            CommandError::known(
                "ERR There was an error trying to save the ACLs. Please check the server logs \
                 for more information",
            )
            .into()
        }
    }
}

/// `ACL LOAD`: replaces all users by those of the file, in a cluster on all members. It disconnects
/// the clients of users other than `default` that it removes, turns off, or takes a password from.
fn load(call: &mut Call<'_>) -> Answer {
    let (name, users, raft) = (call.node.settings.aclfile(), &call.node.acl, sharing(call));
    if name.is_empty() {
        return NO_FILE.into();
    }
    let mut unnamed = users.configured_default();
    if raft.is_some() && unnamed.admits_everybody() && users.asks_password() {
        // A member may know only the hash of `requirepass`, and that must not open the cluster.
        unnamed = User::clone(&users.default_user());
    }
    let read = match run_long(|| file::read(users, &path(&name), unnamed)) {
        Ok(read) => read,
        Err(errors) => return CommandError::new(format!("ERR {errors}")).into(),
    };
    let mut locked_out = users.all();
    locked_out.retain(|old| {
        let is_kept = |new: &Arc<User>| new.name() == old.name() && new.keeps_logins_of(old);
        !old.is_default() && !read.iter().any(is_kept)
    });
    if let Some(raft) = raft {
        let mut items = Items::default();
        // Remove them first, so that their clients are disconnected.
        locked_out.iter().for_each(|user| items.user(&[user.name()]));
        read.iter().for_each(|user| shared::add_user(&mut items, user));
        let node = Arc::clone(call.node);
        return share(call, raft, items, move || {
            shared::note_aclfile(&node, &read);
            Reply::Ok
        });
    }
    users.replace(&read);
    changing(call, |node| {
        locked_out.iter().for_each(|user| shared::end_clients(node, user.name()));
        read.iter().for_each(|user| shared::end_listeners(node, user));
    });
    Reply::Ok.into()
}

/// `ACL HELP`
fn help(_call: &mut Call<'_>) -> Answer {
    super::help_reply(super::help_texts::ACL)
}

const ANYONE: Flags = Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE);
const ADMIN: Flags = ANYONE.with(Flags::ADMIN);

const fn sub(name: &'static str, arity: i32, flags: Flags) -> Command {
    Command::server(name, arity, Group::Server).of("acl").flags(flags)
}

/// Hides all arguments, because rules contain passwords, and names of users help to guess them.
fn all(args: Args<'_>, hide: &mut dyn FnMut(usize)) {
    (2..args.len()).for_each(hide);
}

const ACL: &[ServerCommand] = &[
    ServerCommand::new(
        sub("cat", -2, ANYONE).doc(
            "6.0.0",
            "O(1) since the categories and commands are a fixed set.",
            "[category]",
            "Lists the ACL categories, or the commands inside a category.",
        ),
        At::Here,
        cat,
    ),
    ServerCommand::new(
        sub("deluser", -3, ADMIN).passwords(all).doc(
            "6.0.0",
            "O(1) amortized time considering the typical user.",
            "username [username ...]",
            "Deletes ACL users, and terminates their connections.",
        ),
        At::Users,
        deluser,
    ),
    ServerCommand::new(
        sub("dryrun", -4, ADMIN).doc(
            "7.0.0",
            "O(1).",
            "username command [arg [arg ...]]",
            "Simulates the execution of a command by a user, without executing the command.",
        ),
        At::Here,
        dryrun,
    ),
    ServerCommand::new(
        sub("genpass", -2, ANYONE).doc(
            "6.0.0",
            "O(1)",
            "[bits]",
            "Generates a pseudorandom, secure password that can be used to identify ACL users.",
        ),
        At::Here,
        genpass,
    ),
    ServerCommand::new(
        sub("getuser", 3, ADMIN).passwords(all).doc(
            "6.0.0",
            "O(N). Where N is the number of password, command and pattern rules that the user has.",
            "username",
            "Lists the ACL rules of a user.",
        ),
        At::Here,
        getuser,
    ),
    ServerCommand::new(
        Command::server("help", 2, Group::Server)
            .of("acl")
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .doc("6.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
        At::Here,
        help,
    ),
    ServerCommand::new(
        sub("list", 2, ADMIN).doc(
            "6.0.0",
            "O(N). Where N is the number of configured users.",
            "",
            "Dumps the effective rules in ACL file format.",
        ),
        At::Here,
        list,
    ),
    ServerCommand::new(
        sub("load", 2, ADMIN).doc(
            "6.0.0",
            "O(N). Where N is the number of configured users.",
            "",
            "Reloads the rules from the configured ACL file.",
        ),
        At::Users,
        load,
    ),
    ServerCommand::new(
        sub("log", -2, ADMIN).doc(
            "6.0.0",
            "O(N) with N being the number of entries shown.",
            "[count | RESET]",
            "Lists recent security events generated due to ACL rules.",
        ),
        At::Here,
        log,
    ),
    ServerCommand::new(
        sub("save", 2, ADMIN).doc(
            "6.0.0",
            "O(N). Where N is the number of configured users.",
            "",
            "Saves the effective ACL rules in the configured ACL file.",
        ),
        At::Here,
        save,
    ),
    ServerCommand::new(
        sub("setuser", -3, ADMIN).passwords(all).doc(
            "6.0.0",
            "O(N). Where N is the number of rules provided.",
            "username [rule [rule ...]]",
            "Creates and modifies an ACL user and its rules.",
        ),
        At::Users,
        setuser,
    ),
    ServerCommand::new(
        sub("users", 2, ADMIN).doc(
            "6.0.0",
            "O(N). Where N is the number of configured users.",
            "",
            "Lists all ACL users.",
        ),
        At::Here,
        users,
    ),
    ServerCommand::new(
        sub("whoami", 2, ANYONE).doc(
            "6.0.0",
            "O(1)",
            "",
            "Returns the authenticated username of the current connection.",
        ),
        At::Here,
        whoami,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("acl", Group::Server, &[]).doc(
        "6.0.0",
        "Depends on subcommand.",
        "",
        "A container for Access List Control commands.",
    ),
    ACL,
)];
