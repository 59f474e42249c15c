//! A tool's connection to a running server: one side of a migration, or the server that gets restored keys.
//!
//! It reconnects only when asked to, because a server that has restarted has lost its pause.

pub(crate) mod endpoint;
pub(crate) mod error;
pub(crate) mod info;
pub(crate) mod stream;

use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::net::Shutdown;
use std::time::Duration;

use bytes::BytesMut;

use self::endpoint::{Endpoint, parse_address};
use self::error::RemoteError::{self, Refused, Stopped, Unanswered};
use self::info::Info;
use self::stream::{Route, Stream};
use crate::outbound::{Client, Reply, put_command, without_arguments};

/// Time for connecting, and for each reply. A cluster without a majority answers sooner.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A server that has just answered INFO, and then is silent for this long, counts as paused.
const PAUSED_AFTER: Duration = Duration::from_secs(2);
/// Maximum length of a reply, in bytes.
const REPLY_LEN_MAX: usize = 64 << 20;

pub(crate) struct Remote {
    endpoint: Endpoint,
    client: Client<Stream>,
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.endpoint.address)
    }
}

impl Remote {
    /// Connects, and logs in.
    pub(crate) fn open(endpoint: Endpoint) -> Result<Self, RemoteError> {
        let prefix = endpoint.side.prefix();
        let advice = advice(&endpoint);
        let mut remote = Self::connect(endpoint)?;
        match remote.log_in().and_then(|()| remote.info()) {
            Ok(_) => Ok(remote),
            Err(Refused(text)) => Err(Refused(format!(
                "{text}. Put its password into {prefix}_AUTH, and any --user, --tls and --cacert into {prefix}_OPTIONS"
            ))),
            Err(error) => Err(Unanswered(format!("{error}. {advice}"))),
        }
    }

    fn connect(endpoint: Endpoint) -> Result<Self, RemoteError> {
        match endpoint.route.connect(&endpoint.address, endpoint.tls.as_ref(), TIMEOUT) {
            Ok(stream) => Ok(Self { endpoint, client: Client::new(stream) }),
            Err(error) => Err(Unanswered(format!(
                "{} cannot be reached: {}. {}",
                endpoint.address,
                reason(&error),
                advice(&endpoint)
            ))),
        }
    }

    /// Why the server refuses PSYNC to the login of this endpoint, if it does. No copy begins.
    pub(crate) fn psync_refusal(endpoint: Endpoint) -> Result<Option<String>, RemoteError> {
        let logs_in = endpoint.password.is_some();
        let mut commands = BytesMut::new();
        match (endpoint.user.as_deref(), endpoint.password.as_deref()) {
            (Some(user), Some(password)) => put_command(&mut commands, &["AUTH", user, password]),
            (None, Some(password)) => put_command(&mut commands, &["AUTH", password]),
            (_, None) => put_command(&mut commands, &["PING"]),
        }
        // A server checks the permission, and then refuses this offset. Redis 6 would begin a copy all the same, but
        // not while it owes a reply, so both commands go in one packet.
        put_command(&mut commands, &["PSYNC", "?", "none"]);
        let mut client = Self::connect(endpoint)?.client;
        let replies = client
            .send_bytes(&commands)
            .and_then(|()| Ok([client.reply(REPLY_LEN_MAX)?, client.reply(REPLY_LEN_MAX)?]));
        Ok(match replies {
            Ok([Reply::Error(error), _]) if logs_in => Some(error),
            Ok([_, psync]) => refusal(&psync),
            // Some proxies hang up on a command that they lack.
            Err(error) => Some(reason(&error)),
        })
    }

    /// Why it refuses CLIENT PAUSE, if it does. The timeout is invalid, so no pause begins.
    pub(crate) fn pause_refusal(&mut self) -> Result<Option<String>, RemoteError> {
        self.ask(&["CLIENT", "PAUSE", "none"]).map(|reply| refusal(&reply))
    }

    /// Whether it holds writes back. INFO does not tell, but a pause also delays this command, which changes nothing.
    pub(crate) fn is_paused(&self) -> Result<bool, RemoteError> {
        let mut probe = self.reopen()?;
        let sent = probe.client.send(&["PFCOUNT", "holdfast-migration-probe"]);
        Ok(sent.is_err() || probe.next_line(PAUSED_AFTER).is_none())
    }

    fn log_in(&mut self) -> Result<(), RemoteError> {
        let Endpoint { user, password, .. } = self.endpoint.clone();
        let Some(password) = password else { return Ok(()) };
        if let Some(user) = user {
            return self.order(&["AUTH", &user, &password]);
        }
        match self.order(&["AUTH", &password]) {
            // A server without a password refuses any. Its replica must then send none either.
            Err(Refused(_)) if self.info().is_ok() => {
                self.endpoint.password = None;
                Ok(())
            }
            outcome => outcome,
        }
    }

    pub(crate) fn reopen(&self) -> Result<Self, RemoteError> {
        Self::open(self.endpoint.clone())
    }

    /// Connects to the other members of its Raft cluster, with the same login. A single server has none.
    pub(crate) fn open_other_members(&mut self) -> Result<Vec<Self>, RemoteError> {
        let info = self.info()?;
        let own = info.number("raft_node_id");
        let others = info.members().into_iter().filter(|(id, _)| Some(*id) != own);
        others.map(|(id, addr)| self.open_member(&info, id, addr)).collect()
    }

    /// Connects to the leader, if `info` shows this server as a follower, and the leader can be reached.
    pub(crate) fn open_leader(&self, info: &Info) -> Option<Self> {
        let own = info.number("raft_node_id");
        let leader = info.number("raft_leader_id").filter(|id| Some(*id) != own)?;
        let (id, addr) = info.members().into_iter().find(|(id, _)| *id == leader)?;
        self.open_member(info, id, addr).ok()
    }

    fn open_member(&self, info: &Info, id: u64, addr: &str) -> Result<Self, RemoteError> {
        let elsewhere = || Stopped(format!("From this machine, {addr} is not node {id}"));
        let address = parse_address(addr).ok_or_else(elsewhere)?;
        let mut node =
            Self::open(Endpoint { address, route: Route::default(), ..self.endpoint.clone() })?;
        let found = node.info()?;
        let is_member = found.is_same_service(info) && found.number("raft_node_id") == Some(id);
        is_member.then_some(node).ok_or_else(elsewhere)
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the reply, even if it is an error.
    pub(crate) fn ask(&mut self, args: &[&str]) -> Result<Reply, RemoteError> {
        self.client.send(args).and_then(|()| self.client.reply(REPLY_LEN_MAX)).map_err(|error| {
            // A late reply must not be taken for that of the next command.
            let _ = self.client.stream().socket().shutdown(Shutdown::Both);
            Unanswered(format!("{self} does not answer {}: {}", shown(args), reason(&error)))
        })
    }

    /// Sends commands at once, and yields a result for each. After a failure, all further ones are unanswered too.
    pub(crate) fn ask_all(
        &mut self,
        commands: &[Vec<&[u8]>],
    ) -> impl Iterator<Item = Result<Reply, RemoteError>> {
        let mut bytes = BytesMut::new();
        commands.iter().for_each(|args| put_command(&mut bytes, args));
        let mut failure = self.client.send_bytes(&bytes).err().map(|error| reason(&error));
        (0..commands.len()).map(move |_| {
            if failure.is_none() {
                match self.client.reply(REPLY_LEN_MAX) {
                    Ok(reply) => return Ok(reply),
                    Err(error) => failure = Some(reason(&error)),
                }
            }
            Err(Unanswered(format!(
                "{self} does not answer: {}",
                failure.as_deref().unwrap_or_default()
            )))
        })
    }

    /// Returns a reply that is no error.
    pub(crate) fn query(&mut self, args: &[&str]) -> Result<Reply, RemoteError> {
        match self.ask(args)? {
            Reply::Error(error) => {
                let error = without_arguments(&error);
                let text = format!("{self} answers {} with: {error}", shown(args));
                let code = error.split(' ').next();
                Err(if code == Some("UNKNOWN") { Unanswered(text) } else { Refused(text) })
            }
            reply => Ok(reply),
        }
    }

    /// Runs a command that must answer OK.
    pub(crate) fn order(&mut self, args: &[&str]) -> Result<(), RemoteError> {
        match self.query(args)? {
            reply if reply.text().starts_with("OK") => Ok(()),
            _ => Err(Unanswered(format!("{self} does not answer {} with OK", shown(args)))),
        }
    }

    pub(crate) fn info(&mut self) -> Result<Info, RemoteError> {
        self.query(&["INFO"]).map(|reply| Info::parse(reply.text()))
    }

    /// As `info`, but on a new connection if this one is broken. Never use it for a server that must stay paused.
    pub(crate) fn fresh_info(&mut self) -> Result<Info, RemoteError> {
        self.info().or_else(|_| {
            *self = self.reopen()?;
            self.info()
        })
    }

    /// Returns `None` if the server lacks the directive, or does not tell.
    pub(crate) fn setting(&mut self, name: &str) -> Result<Option<String>, RemoteError> {
        let reply = self.ask(&["CONFIG", "GET", name])?;
        Ok(reply.items().get(1).map(|value| value.text().to_owned()))
    }

    pub(crate) fn has_keys(&mut self) -> Result<bool, RemoteError> {
        // INFO comes after a read, so that a follower has caught up with its leader.
        Ok(self.query(&["DBSIZE"])?.text() != "0" || self.info()?.keys() > 0)
    }

    /// Returns the next reply or line of MONITOR, if it comes in time.
    pub(crate) fn next_line(&mut self, timeout: Duration) -> Option<String> {
        self.client.stream().socket().set_read_timeout(Some(timeout)).ok()?;
        Some(self.client.reply(REPLY_LEN_MAX).ok()?.text().to_owned())
    }
}

/// Shows the operator a line. Ignores errors, because a closed terminal must not end the work in the middle.
pub(crate) fn report(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// An error of a server as text for a terminal. It may repeat a key or a rule.
pub(crate) fn printable(error: &str) -> String {
    without_arguments(error).replace(char::is_control, "?")
}

/// The error, if the reply to a command with an invalid number shows that a valid one would be refused too.
fn refusal(reply: &Reply) -> Option<String> {
    let Reply::Error(error) = reply else { return None };
    // Servers word the lack of a command in many ways, so the harmless errors are listed instead.
    let has_run = ["not an integer", "pending output"].iter().any(|text| error.contains(text));
    let passes = ["LOADING", "BUSY", "NOMASTERLINK", "MASTERDOWN", "TRYAGAIN", "CLUSTERDOWN"];
    let is_temporary = passes.iter().any(|code| error.starts_with(code));
    (!has_run && !is_temporary).then(|| without_arguments(error).to_owned())
}

/// What to check if a server does not answer.
fn advice(endpoint: &Endpoint) -> String {
    let prefix = endpoint.side.prefix();
    match endpoint.tls {
        Some(_) => format!("Check the address, that it has TLS, and the files in {prefix}_OPTIONS"),
        None => format!("Check the address. For TLS, set {prefix}_OPTIONS='--tls --cacert FILE'"),
    }
}

/// The words of a command that hold no password.
fn shown(args: &[&str]) -> String {
    let len = if args[0] == "AUTH" { 1 } else { args.len().min(3) };
    args[..len].join(" ")
}

fn reason(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            format!("it is silent for {} s", TIMEOUT.as_secs())
        }
        ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
        _ => error.to_string(),
    }
}
