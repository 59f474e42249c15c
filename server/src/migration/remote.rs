//! A connection to one side. It never reconnects by itself, because a server that has restarted has lost its pause.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::time::Duration;

use bytes::BytesMut;

use super::endpoint::{Endpoint, parse_address};
use super::error::MigrationError::{self, Refused, Stopped, Unanswered};
use super::info::Info;
use super::stream::{Route, Stream};
use crate::outbound::{Client, Reply, put_command};

/// Time for connecting, and for each reply. A cluster without a majority answers sooner.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a reply, in bytes.
const REPLY_LEN_MAX: usize = 64 << 20;

pub(super) struct Remote {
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
    pub(super) fn open(endpoint: Endpoint) -> Result<Self, MigrationError> {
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

    fn connect(endpoint: Endpoint) -> Result<Self, MigrationError> {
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

    /// Whether the server accepts the password of this endpoint, and allows its user PSYNC. No copy begins.
    pub(super) fn may_replicate(endpoint: Endpoint) -> Result<bool, MigrationError> {
        let login = [Some("AUTH"), endpoint.user.as_deref(), endpoint.password.as_deref()];
        let mut commands = BytesMut::new();
        put_command(&mut commands, &Vec::from_iter(login.into_iter().flatten()));
        // A server checks the permission, and then refuses this offset. Redis 6 would begin a copy all the same, but
        // not while it owes the reply to AUTH, so both go in one packet.
        put_command(&mut commands, &["PSYNC", "?", "none"]);
        let mut remote = Self::connect(endpoint)?;
        let client = &mut remote.client;
        let replies = client
            .send_bytes(&commands)
            .and_then(|()| Ok([client.reply(REPLY_LEN_MAX)?, client.reply(REPLY_LEN_MAX)?]));
        let [auth, psync] = replies.map_err(|error| {
            Unanswered(format!("{remote} does not answer AUTH and PSYNC: {}", reason(&error)))
        })?;
        Ok(auth.text() == "OK" && !psync.text().starts_with("NOPERM"))
    }

    fn log_in(&mut self) -> Result<(), MigrationError> {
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

    pub(super) fn reopen(&self) -> Result<Self, MigrationError> {
        Self::open(self.endpoint.clone())
    }

    /// Connects to the other members of its Raft cluster, with the same login. A single server has none.
    pub(super) fn open_other_members(&mut self) -> Result<Vec<Self>, MigrationError> {
        let info = self.info()?;
        let open = |(id, addr): (u64, &str)| {
            let elsewhere = || Stopped(format!("From this machine, {addr} is not node {id}"));
            let address = parse_address(addr).ok_or_else(elsewhere)?;
            let mut node =
                Self::open(Endpoint { address, route: Route::default(), ..self.endpoint.clone() })?;
            let found = node.info()?;
            let is_member =
                found.is_same_service(&info) && found.number("raft_node_id") == Some(id);
            is_member.then_some(node).ok_or_else(elsewhere)
        };
        let own = info.number("raft_node_id");
        info.members().into_iter().filter(|(id, _)| Some(*id) != own).map(open).collect()
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the reply, even if it is an error.
    pub(super) fn ask(&mut self, args: &[&str]) -> Result<Reply, MigrationError> {
        self.client.send(args).and_then(|()| self.client.reply(REPLY_LEN_MAX)).map_err(|error| {
            // A late reply must not be taken for that of the next command.
            let _ = self.client.stream().socket().shutdown(Shutdown::Both);
            Unanswered(format!("{self} does not answer {}: {}", shown(args), reason(&error)))
        })
    }

    /// Returns a reply that is no error.
    pub(super) fn query(&mut self, args: &[&str]) -> Result<Reply, MigrationError> {
        match self.ask(args)? {
            Reply::Error(error) => {
                // The error for an unknown command repeats its arguments, which may be secret.
                let error =
                    error.split(", with args").next().unwrap_or_default().trim_end_matches('.');
                let text = format!("{self} answers {} with: {error}", shown(args));
                let code = error.split(' ').next();
                Err(if code == Some("UNKNOWN") { Unanswered(text) } else { Refused(text) })
            }
            reply => Ok(reply),
        }
    }

    /// Runs a command that must answer OK.
    pub(super) fn order(&mut self, args: &[&str]) -> Result<(), MigrationError> {
        match self.query(args)? {
            reply if reply.text().starts_with("OK") => Ok(()),
            _ => Err(Unanswered(format!("{self} does not answer {} with OK", shown(args)))),
        }
    }

    pub(super) fn info(&mut self) -> Result<Info, MigrationError> {
        self.query(&["INFO"]).map(|reply| Info::parse(reply.text()))
    }

    /// Returns the next line of MONITOR, if it comes in time.
    pub(super) fn next_line(&mut self, timeout: Duration) -> Option<String> {
        self.client.stream().socket().set_read_timeout(Some(timeout)).ok()?;
        Some(self.client.reply(REPLY_LEN_MAX).ok()?.text().to_owned())
    }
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
