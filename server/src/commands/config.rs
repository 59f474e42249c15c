//! CONFIG, and what other commands need to change shared settings and to use files.

use std::sync::Arc;

use holdfast_cluster::LocalGroup;
use holdfast_cluster::entry::batch::Items;
use holdfast_config::commands::{self, Split};
use holdfast_config::directive::Directive;
use holdfast_config::settings::Origin;
use holdfast_config::table::is_sensitive;
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::handler::Command;
use holdfast_engine::{CommandError, CommandResult, Reply};

use crate::member::peers::agreement;
use crate::member::peers::spread::{self, Spread};
use crate::node::Node;
use crate::node::memory_limits::MemoryLimit;
use crate::persistence::config_file;
use crate::route::waiting::Later;
use crate::route::{Answer, At, Call, ServerCommand, Waiting, lazyfree};
use crate::session::Client;
use crate::settings::{early, masterauth, shared};
use crate::task;

/// Where the client of a call connects from.
pub(super) fn origin(call: &Call<'_>) -> Origin {
    let client = &call.session.client;
    let local = client.is_unix
        || client
            .addr
            .parse::<std::net::SocketAddr>()
            .is_ok_and(|addr| addr.ip().to_canonical().is_loopback());
    if local { Origin::Local } else { Origin::Remote }
}

/// `CONFIG GET parameter [parameter ...]`
fn get(call: &mut Call<'_>) -> Answer {
    commands::get(&call.node.config, &call.args[2..]).into()
}

/// Directives that determine where the data set comes from. They cannot change while it is loaded.
const FIXED_WHILE_LOADING: &[&[u8]] = &[b"dir", b"appendonly"];

const SPREAD_IS_FIXED: CommandError = CommandError::known(
    "ERR the first split has fixed 'raft-spread-keys'. RAFT.CLUSTER COLOCATE still keeps a prefix in one group",
);

/// `CONFIG SET parameter value [parameter value ...]`
fn set(call: &mut Call<'_>) -> Answer {
    let args = &call.args[2..];
    let is_fixed =
        |name: &&[u8]| FIXED_WHILE_LOADING.iter().any(|row| name.eq_ignore_ascii_case(row));
    if call.node.persist.loading.is_active() && args.iter().step_by(2).any(is_fixed) {
        return crate::route::admit::IS_LOADING.into();
    }
    if let Err(error) = shared::check_redelivery(call.node, args) {
        return error.into();
    }
    let Some(raft) = call.node.mode().member().map(Arc::clone) else {
        return early::set(call.node, args, origin(call)).into();
    };
    let split = match commands::split(&call.node.config, args, origin(call)) {
        Ok(split) => split,
        Err(error) => return error.into(),
    };
    if shared::stays_here(&raft, &split) {
        return commands::set(&call.node.config, args, origin(call)).into();
    }
    if split.shared.iter().step_by(2).any(|name| name == b"raft-spread-keys")
        && call.node.replica.engine.keyspace().was_divided()
    {
        return SPREAD_IS_FIXED.into();
    }
    let (node, origin) = (Arc::clone(call.node), origin(call));
    let client = Arc::clone(&call.session.client);
    proposed(async move { set_in_cluster(&node, &raft, &client, split, origin).await })
}

async fn set_in_cluster(
    node: &Node,
    raft: &Arc<LocalGroup>,
    client: &Client,
    split: Split,
    origin: Origin,
) -> CommandResult {
    let spread = Spread::plan(node, raft, &split.spread).await?;
    let limit = MemoryLimit::of(&node.settings);
    let before = node.config.changed(Directive::is_spread);
    // These come first, so that no member evicts before it has the `evictable-keys` of the same command.
    if !split.shared.is_empty() {
        set_shared(node, raft, client, split.shared).await?;
    }
    if !split.own.is_empty() {
        let pairs: Vec<&[u8]> = split.own.iter().map(Vec::as_slice).collect();
        commands::set(&node.config, &pairs, origin)?;
    }
    if !split.spread.is_empty() {
        spread::note_change(node, &before);
        spread.send(raft).await;
    }
    if MemoryLimit::of(&node.settings) != limit {
        agreement::announce(node).await;
    }
    Ok(Reply::Ok)
}

async fn set_shared(
    node: &Node,
    raft: &Arc<LocalGroup>,
    client: &Client,
    mut pairs: Vec<Vec<u8>>,
) -> Result<(), CommandError> {
    let mut items = Items::default();
    let source_password = masterauth::take_out(&mut pairs);
    let pairs: Vec<&[u8]> = pairs.iter().map(Vec::as_slice).collect();
    shared::add_settings(node, &mut items, &pairs);
    client.set_changes_users(shared::password_in(&pairs).is_some());
    let done = shared::propose(raft, items).await;
    client.set_changes_users(false);
    done?;
    if let Some(password) = shared::password_in(&pairs) {
        shared::spread_password(node, raft, password).await;
    }
    if let Some(password) = source_password {
        masterauth::spread(node, raft, password).await;
    }
    if let Some(cluster) = node.groups.get().filter(|cluster| cluster.has_several_groups()) {
        cluster.settings_sync().spread_settings().await;
    }
    Ok(())
}

/// The answer of a command whose reply comes once `work` is done.
pub(super) fn proposed(
    work: impl Future<Output = Result<Reply, CommandError>> + Send + 'static,
) -> Answer {
    let work = async { work.await.unwrap_or_else(Reply::error) };
    Answer::Wait(Waiting::Later(Later(Box::pin(work))))
}

/// `CONFIG RESETSTAT`
fn resetstat(call: &mut Call<'_>) -> Answer {
    call.node.observe.reset_stats();
    call.node.eviction.reset();
    lazyfree::reset();
    Reply::Ok.into()
}

/// `CONFIG REWRITE`
fn rewrite(call: &mut Call<'_>) -> Answer {
    let rewritten = config_file::rewrite(call.node);
    let Some(raft) = call.node.mode().member().filter(|_| rewritten.is_ok()).map(Arc::clone) else {
        return rewritten.into();
    };
    let node = Arc::clone(call.node);
    let others = async move { spread::rewrite_others(&node, &raft).await };
    if !call.in_transaction {
        return proposed(others);
    }
    // EXEC waits only for what goes through the log.
    task::spawn(async move {
        if let Err(error) = others.await {
            tracing::warn!("CONFIG REWRITE has failed: {error}");
        }
    });
    rewritten.into()
}

/// `CONFIG HELP`
fn help(_call: &mut Call<'_>) -> Answer {
    commands::help().into()
}

const FLAGS: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE);

const fn sub(name: &'static str, arity: i32) -> Command {
    Command::server(name, arity, Group::Server).of("config").flags(FLAGS)
}

/// Hides the values of settings that contain passwords.
fn passwords(args: Args<'_>, hide: &mut dyn FnMut(usize)) {
    let names = (2..args.len()).step_by(2);
    names.filter(|at| is_sensitive(args[*at])).for_each(|at| hide(at + 1));
}

const CONFIG: &[ServerCommand] = &[
    ServerCommand::new(
        sub("get", -3).doc(
            "2.0.0",
            "O(N) when N is the number of configuration parameters provided",
            "parameter [parameter ...]",
            "Returns the effective values of configuration parameters.",
        ),
        At::Here,
        get,
    ),
    ServerCommand::new(
        Command::server("help", 2, Group::Server)
            .of("config")
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .doc("5.0.0", "O(1)", "", "Returns helpful text about the different subcommands."),
        At::Here,
        help,
    ),
    ServerCommand::new(
        sub("resetstat", 2).doc("2.0.0", "O(1)", "", "Resets the server's statistics."),
        At::Here,
        resetstat,
    ),
    ServerCommand::new(
        sub("rewrite", 2).doc("2.8.0", "O(1)", "", "Persists the effective configuration to file."),
        At::Here,
        rewrite,
    ),
    ServerCommand::new(
        sub("set", -4).passwords(passwords).doc(
            "2.0.0",
            "O(N) when N is the number of configuration parameters provided",
            "parameter value [parameter value ...]",
            "Sets configuration parameters in-flight.",
        ),
        At::Settings,
        set,
    ),
];

/// Parses an option that is `ON` or `OFF`.
pub(super) fn switch(text: &[u8]) -> Result<bool, CommandError> {
    if text.eq_ignore_ascii_case(b"on") {
        Ok(true)
    } else if text.eq_ignore_ascii_case(b"off") {
        Ok(false)
    } else {
        Err(CommandError::SYNTAX)
    }
}

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[ServerCommand::container(
    Command::container("config", Group::Server, &[]).doc(
        "2.0.0",
        "Depends on subcommand.",
        "",
        "A container for server configuration commands.",
    ),
    CONFIG,
)];
