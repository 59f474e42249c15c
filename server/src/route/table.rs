//! The server's command table: the engine's rows and the server's own.

use std::sync::{Arc, OnceLock};

use holdfast_engine::command::Args;
use holdfast_engine::handler::{Command, Handler, NameIndex, visible_name};
use holdfast_engine::{CommandError, CommandResult, Reply};

use super::unknown::unknown_command;
use super::waiting::Waiting;
use crate::acl::User;
use crate::node::Node;
use crate::session::Session;
use crate::session::tracking::Tracked;

/// A call of a server command.
#[derive(Debug)]
pub struct Call<'a> {
    /// The node.
    pub node: &'a Arc<Node>,
    /// The session that sent it.
    pub session: &'a mut Session,
    /// Its arguments, the name first.
    pub args: Args<'a>,
    /// Whether it runs inside EXEC: then it must not wait.
    pub in_transaction: bool,
    /// Set if a tracking client sent the command.
    pub tracked: Option<&'a Tracked>,
}

/// The answer of a server command.
#[derive(Debug)]
pub enum Answer {
    /// One reply.
    Reply(Reply),
    /// One reply, with attributes before it for RESP3 clients.
    Attributed(Vec<(Reply, Reply)>, Reply),
    /// Any number, in order.
    Many(Vec<Reply>),
    /// The confirmations of new subscriptions. They precede the messages that have come meanwhile.
    Subscribed(Vec<Reply>),
    /// The confirmations of ended subscriptions. They follow the messages that have come meanwhile.
    Unsubscribed(Vec<Reply>),
    /// A reply that comes later.
    Wait(Waiting),
}

impl From<CommandResult> for Answer {
    fn from(result: CommandResult) -> Self {
        Self::Reply(result.into())
    }
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}

impl From<CommandError> for Answer {
    fn from(error: CommandError) -> Self {
        Self::Reply(Reply::error(error))
    }
}

/// Where a server command runs in a cluster. Commands of the engine go through the log or a read
/// barrier, depending on their handlers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// On the node that its client is connected to.
    Here,
    /// On the node of the client that sent it, which passes it on to the nodes of the clients that
    /// it concerns.
    NamedClient,
    /// CLIENT TRACKING: on this node, once the changes of all groups arrive here.
    Tracking,
    /// As `Here`. In a transaction it also selects the database of the commands after it. Only
    /// SELECT.
    Select,
    /// As `Here`, and it proposes a change of users. In a transaction it does so after the commands on keys.
    Users,
    /// As `Users`, if the members share one of its settings. Only CONFIG SET.
    Settings,
    /// As `Here`, after a read barrier.
    Barrier,
    /// As `Barrier`. If the barrier fails, the next EXEC fails. Only WATCH.
    Watch,
    /// On the leader of group 0.
    Leader,
    /// As `Here`. It asks the leaders of the groups itself, and may be sent to that of group 0.
    AsksLeaders,
    /// Through the log, which gets the queue of the transaction. Only EXEC.
    Exec,
    /// Through the log, which gets the command that it names. Only RAFT.ONCE.
    Once,
    /// Through the log: every member stores the script.
    ScriptLoad,
    /// Through the log: every member forgets all scripts.
    ScriptFlush,
}

/// Who runs a script that calls a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runner {
    /// This node alone.
    ThisNode,
    /// Every member of a cluster: the answer must be the same on all of them.
    EveryMember,
}

/// Answers a script's call of a command that is forbidden to scripts. `None` if this call is
/// forbidden, too.
pub type ScriptAnswer = fn(&Arc<Node>, Args<'_>, Runner) -> Option<Reply>;

/// The function of a server command.
pub type ServerHandler = fn(&mut Call<'_>) -> Answer;

/// A server command: its row and its function.
#[derive(Debug)]
pub struct ServerCommand {
    /// The row.
    pub row: Command,
    /// What runs it.
    pub run: ServerRun,
    /// Answers some calls by scripts, although the flags forbid them.
    pub in_script: Option<ScriptAnswer>,
}

/// What runs a server command.
#[derive(Debug)]
pub enum ServerRun {
    /// A function, and where it runs in a cluster.
    Handler(At, ServerHandler),
    /// Subcommands.
    Container(&'static [ServerCommand]),
    /// Subcommands, and a function that runs on the client's node when none is named.
    ContainerWith(&'static [ServerCommand], ServerHandler),
}

impl ServerCommand {
    /// Creates a command. `at` is where it runs in a cluster.
    #[must_use]
    pub const fn new(row: Command, at: At, run: ServerHandler) -> Self {
        Self { row, run: ServerRun::Handler(at, run), in_script: None }
    }

    /// Allows some calls by scripts, although the flags forbid them.
    #[must_use]
    pub const fn in_script(mut self, answer: ScriptAnswer) -> Self {
        self.in_script = Some(answer);
        self
    }

    /// A container of subcommands.
    #[must_use]
    pub const fn container(row: Command, subcommands: &'static [Self]) -> Self {
        Self { row, run: ServerRun::Container(subcommands), in_script: None }
    }

    /// A container that also runs without a subcommand (COMMAND).
    #[must_use]
    pub const fn container_with(
        row: Command,
        subcommands: &'static [Self],
        alone: ServerHandler,
    ) -> Self {
        Self { row, run: ServerRun::ContainerWith(subcommands, alone), in_script: None }
    }
}

/// What runs an entry.
#[derive(Debug, Clone, Copy)]
pub enum RunBy {
    /// The engine.
    Engine,
    /// The engine, and it calls other commands.
    Script,
    /// A function of the server.
    Server(ServerHandler),
    /// Nothing: it has subcommands.
    Container,
}

/// A command in the table.
#[derive(Debug)]
pub struct CommandEntry {
    /// Its row.
    pub row: &'static Command,
    /// `name` or `container|name`.
    pub full_name: String,
    /// Its index in the statistics.
    pub id: u16,
    /// What runs it.
    pub run: RunBy,
    /// Where it runs in a cluster, if the server runs it.
    pub at: At,
    /// Answers some calls by scripts, although the flags forbid them.
    pub in_script: Option<ScriptAnswer>,
    /// The entries of a container.
    pub children: Vec<CommandEntry>,
    /// What runs a container when no subcommand is named.
    alone: Option<&'static CommandEntry>,
}

impl CommandEntry {
    /// Whether the engine runs it, as a command or as a script.
    #[must_use]
    pub const fn is_of_engine(&self) -> bool {
        matches!(self.run, RunBy::Engine | RunBy::Script)
    }

    /// The entry of a subcommand, by name in any case.
    #[must_use]
    pub fn child(&self, name: &[u8]) -> Option<&Self> {
        self.children.iter().find(|child| child.row.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// All commands.
#[derive(Debug)]
pub struct Table {
    entries: Vec<CommandEntry>,
    by_name: NameIndex,
    names: Vec<String>,
    rows: Vec<&'static Command>,
}

static FAMILIES: OnceLock<&[&[ServerCommand]]> = OnceLock::new();

/// Adds the rows of the server. Must be called once, before the table is used.
pub fn install(families: &'static [&'static [ServerCommand]]) {
    let _ = FAMILIES.set(families);
}

/// The table; built at the first call.
///
/// # Panics
/// Before [`install`].
#[must_use]
pub fn table() -> &'static Table {
    static TABLE: OnceLock<Table> = OnceLock::new();
    TABLE.get_or_init(|| Table::new(families()))
}

/// The rows of the server, family by family.
pub(super) fn families() -> &'static [&'static [ServerCommand]] {
    // Unit tests have no `main` that installs the rows.
    #[cfg(test)]
    crate::commands::table::install();
    FAMILIES.get().expect("Invariant: the server's rows are installed first")
}

impl Table {
    fn new(families: &[&'static [ServerCommand]]) -> Self {
        let mut table = Self {
            entries: Vec::new(),
            by_name: NameIndex::default(),
            names: Vec::new(),
            rows: Vec::new(),
        };
        for row in holdfast_commands::table().rows() {
            let entry = table.engine_entry(row);
            table.add(entry);
        }
        for command in families.iter().copied().flatten() {
            let place = visible_name(command.row.name, holdfast_commands::renamed())
                .and_then(|name| table.by_name.find(name.as_bytes()));
            match (place, &command.run) {
                // The engine runs some subcommands of the container, the server the others.
                (Some(place), ServerRun::Container(rows)) => {
                    let mut others = rows.iter().map(|row| table.server_entry(row)).collect();
                    table.entries[place].children.append(&mut others);
                }
                _ => {
                    let entry = table.server_entry(command);
                    table.add(entry);
                }
            }
        }
        table
    }

    fn number(&mut self, row: &'static Command) -> (String, u16) {
        let name = row.full_name();
        self.names.push(name.clone());
        self.rows.push(row);
        (name, (self.names.len() - 1) as u16)
    }

    fn engine_entry(&mut self, row: &'static Command) -> CommandEntry {
        let (full_name, id) = self.number(row);
        let run = match row.handler {
            Handler::Container => RunBy::Container,
            Handler::Script(_) => RunBy::Script,
            _ => RunBy::Engine,
        };
        let children = row.subcommands.iter().map(|row| self.engine_entry(row)).collect();
        CommandEntry {
            row,
            full_name,
            id,
            run,
            at: At::Here,
            in_script: None,
            children,
            alone: None,
        }
    }

    fn server_entry(&mut self, command: &'static ServerCommand) -> CommandEntry {
        let (full_name, id) = self.number(&command.row);
        let (mut alone, mut at) = (None, At::Here);
        let (run, children) = match command.run {
            ServerRun::Handler(place, run) => {
                at = place;
                (RunBy::Server(run), Vec::new())
            }
            ServerRun::ContainerWith(rows, run) => {
                // Lives as long as the table, which is never dropped.
                alone = Some(&*Box::leak(Box::new(CommandEntry {
                    row: &command.row,
                    full_name: full_name.clone(),
                    id,
                    run: RunBy::Server(run),
                    at,
                    in_script: None,
                    children: Vec::new(),
                    alone: None,
                })));
                (RunBy::Container, rows.iter().map(|row| self.server_entry(row)).collect())
            }
            ServerRun::Container(rows) => {
                (RunBy::Container, rows.iter().map(|row| self.server_entry(row)).collect())
            }
        };
        let row = &command.row;
        CommandEntry { row, full_name, id, run, at, in_script: command.in_script, children, alone }
    }

    fn add(&mut self, entry: CommandEntry) {
        let Some(name) = visible_name(entry.row.name, holdfast_commands::renamed()) else {
            return;
        };
        self.by_name.insert(name, self.entries.len());
        self.entries.push(entry);
    }

    /// All entries except those that `rename-command` removed. Subcommands are in their containers.
    #[must_use]
    pub fn entries(&self) -> &[CommandEntry] {
        &self.entries
    }

    /// The full names by index, for the statistics.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// All rows by index, including those that `rename-command` removed.
    #[must_use]
    pub fn rows(&self) -> &[&'static Command] {
        &self.rows
    }

    /// Finds the entry of a name, in any letter case.
    #[inline(always)]
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<&CommandEntry> {
        self.by_name.find(name).map(|index| &self.entries[index])
    }

    /// The statistics index of the command or subcommand that the arguments name, whatever their
    /// number. `None` if there is no such command.
    #[must_use]
    pub fn id_of(&self, args: Args<'_>) -> Option<u16> {
        let entry = self.find(args[0])?;
        match (entry.run, args.get(1)) {
            (RunBy::Container, Some(name)) => entry.child(name).map(|child| child.id),
            _ => Some(entry.id),
        }
    }

    /// Returns the entry that runs these arguments; for a container, that of the subcommand. Checks
    /// the arity.
    ///
    /// # Errors
    /// Unknown command or subcommand, or a wrong number of arguments, in Redis's words.
    #[inline(always)]
    pub fn resolve(&self, args: Args<'_>) -> Result<&CommandEntry, CommandError> {
        match self.find(args[0]) {
            Some(entry)
                if !matches!(entry.run, RunBy::Container) && entry.row.accepts(args.len()) =>
            {
                Ok(entry)
            }
            found => Self::resolve_further(found, args),
        }
    }

    /// Whether `user` may send this command as a client.
    #[must_use]
    pub fn allows(&self, user: &User, args: Args<'_>) -> bool {
        self.resolve(args).is_ok_and(|entry| user.check(None, entry.id, entry.row, args).is_ok())
    }

    /// Continues [`Self::resolve`] for subcommands and errors.
    #[cold]
    fn resolve_further<'t>(
        found: Option<&'t CommandEntry>,
        args: Args<'_>,
    ) -> Result<&'t CommandEntry, CommandError> {
        let Some(mut entry) = found else {
            return Err(unknown_command(args));
        };
        if matches!(entry.run, RunBy::Container) {
            let Some(name) = args.get(1) else {
                if let Some(alone) = entry.alone {
                    return Ok(alone);
                }
                return Err(CommandError::wrong_arity(&entry.full_name));
            };
            entry = entry
                .child(name)
                .ok_or_else(|| CommandError::unknown_subcommand(entry.row.name, name))?;
        }
        if !entry.row.accepts(args.len()) {
            return Err(CommandError::wrong_arity(&entry.full_name));
        }
        Ok(entry)
    }

    /// Returns the entry that the arguments name. Does not check the arity.
    #[must_use]
    pub fn named(&self, args: Args<'_>) -> Option<&CommandEntry> {
        let entry = self.find(args[0])?;
        match (entry.run, args.get(1)) {
            (RunBy::Container, Some(name)) => entry.child(name),
            (RunBy::Container, None) => entry.alone,
            _ => Some(entry),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_found_in_any_case_and_no_other() {
        for entry in table().entries() {
            let name = entry.row.name;
            for name in [name.to_owned(), name.to_uppercase()] {
                let found = table().find(name.as_bytes());
                assert_eq!(found.map(|found| found.row.name), Some(entry.row.name));
            }
        }
        for name in [
            "",
            "ge",
            "gett",
            " get",
            "hsethset",
            "g\x65\x00",
            "nosuch",
            "a name that is longer than any of ours",
        ] {
            assert!(table().find(name.as_bytes()).is_none(), "{name:?}");
        }
        // Differs from `get` by the bit that case folding sets.
        assert!(table().find(b"ge\x54").is_some() && table().find(b"\x07et").is_none());
    }
}
