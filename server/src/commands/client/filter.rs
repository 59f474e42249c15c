//! Selects clients for CLIENT LIST and CLIENT KILL.

use std::sync::atomic::Ordering::Relaxed;

use holdfast_config::HostPort;
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::value::integer_text;
use holdfast_raft::types::NodeId;

use crate::node::Node;
use crate::route::client_line::{self, Kind};
use crate::session::Client;

/// The flags that Valkey knows. No client has some of them here.
const FLAGS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";

/// Which clients a command concerns.
pub(super) struct Filter<'a> {
    /// Each test with the result that it must have: false after `NOT-`.
    tests: Vec<(Test<'a>, bool)>,
    skips_self: bool,
}

impl<'a> Filter<'a> {
    /// Parses options with their values. `skips_self` is what SKIPME is by default.
    ///
    /// # Errors
    /// The errors of Redis, and Valkey's for its options.
    pub(super) fn parse(
        mut options: Args<'a>,
        node: &Node,
        skips_self: bool,
    ) -> Result<Self, CommandError> {
        let mut filter = Self { tests: Vec::new(), skips_self };
        while let [option, values @ ..] = options {
            let value = values.first().ok_or(CommandError::SYNTAX)?;
            let option = String::from_utf8_lossy(option).to_ascii_uppercase();
            options = &values[1..];
            let test = match option.as_str() {
                "SKIPME" => {
                    filter.skips_self = value.eq_ignore_ascii_case(b"yes");
                    if !filter.skips_self && !value.eq_ignore_ascii_case(b"no") {
                        return Err(CommandError::SYNTAX);
                    }
                    continue;
                }
                "ID" | "NOT-ID" => {
                    let ids: Vec<i64> = values.iter().map_while(|id| integer_text(id)).collect();
                    if ids.is_empty() || ids.iter().any(|id| *id < 1) {
                        return Err(CommandError::known("ERR client-id should be greater than 0"));
                    }
                    options = &values[ids.len()..];
                    Test::Ids(ids)
                }
                "NODE" => Test::of_node(value, node)?,
                "MAXAGE" => Test::Age(seconds("maxage", value)?),
                "IDLE" => Test::Idle(seconds("idle", value)?),
                _ => Test::parse(&option, value, node)?,
            };
            filter.add((test, !option.starts_with("NOT-")));
        }
        Ok(filter)
    }

    /// Whether the command concerns this client. `own` is the id of the one that sent it.
    pub(super) fn selects(&self, client: &Client, own: u64, now_us: u64) -> bool {
        (client.id != own || !self.skips_self)
            && self.tests.iter().all(|(test, wanted)| test.passes(client, now_us) == *wanted)
    }

    /// The ids that follow ID; none without that option.
    pub(super) fn ids(&self) -> &[i64] {
        let ids = self.tests.iter().find_map(|test| match test {
            (Test::Ids(ids), true) => Some(ids.as_slice()),
            _ => None,
        });
        ids.unwrap_or_default()
    }

    /// The node that follows NODE.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.tests.iter().find_map(|test| match test {
            (Test::Node { id, .. }, _) => Some(*id),
            _ => None,
        })
    }

    /// Whether it has the option USER or NOT-USER.
    pub(super) fn has_user(&self) -> bool {
        self.tests.iter().any(|test| matches!(test, (Test::User(_), _)))
    }

    /// A repeated option replaces the earlier one, except that ids add up.
    fn add(&mut self, (test, wanted): (Test<'a>, bool)) {
        let kind = std::mem::discriminant(&test);
        let mut earlier = self.tests.iter_mut().filter(|(_, other)| *other == wanted);
        match (earlier.find(|(other, _)| std::mem::discriminant(other) == kind), test) {
            (Some((Test::Ids(ids), _)), Test::Ids(more)) => ids.extend(more),
            (Some((earlier, _)), test) => *earlier = test,
            (None, test) => self.tests.push((test, wanted)),
        }
    }
}

/// One property of a client.
enum Test<'a> {
    Ids(Vec<i64>),
    /// It is connected to this member.
    Node {
        id: NodeId,
        is_local: bool,
    },
    Addr(&'a [u8]),
    LocalAddr(&'a [u8]),
    Ip(&'a [u8]),
    Kind(Kind),
    User(&'a [u8]),
    Name(&'a [u8]),
    LibName(&'a [u8]),
    LibVersion(&'a [u8]),
    Db(i64),
    /// It has all of these flags.
    Flags(&'a [u8]),
    /// It has all of these capabilities.
    Capabilities(&'a [u8]),
    /// It has been connected for at least this many seconds.
    Age(u64),
    /// It has sent nothing for at least this many seconds.
    Idle(u64),
}

impl<'a> Test<'a> {
    /// Parses an option in upper case that may begin with `NOT-`.
    fn parse(option: &str, value: &'a [u8], node: &Node) -> Result<Self, CommandError> {
        let name = option.strip_prefix("NOT-").unwrap_or(option);
        let text = String::from_utf8_lossy(value);
        let letters = |known: &[u8], what: &str| {
            if value.iter().all(|letter| known.contains(letter)) {
                return Ok(value);
            }
            let which = if name == option { "provided" } else { option };
            Err(CommandError::new(format!(
                "ERR Unknown {what} found in the {which} filter: {text}"
            )))
        };
        Ok(match name {
            "ADDR" => Self::Addr(value),
            "LADDR" => Self::LocalAddr(value),
            "IP" => Self::Ip(value),
            "TYPE" => Self::Kind(Kind::parse(value)?),
            "USER" if node.acl.get(value).is_some() => Self::User(value),
            "USER" => return Err(CommandError::new(format!("ERR No such user '{text}'"))),
            "NAME" => Self::Name(value),
            "LIB-NAME" => Self::LibName(value),
            "LIB-VER" => Self::LibVersion(value),
            "FLAGS" => Self::Flags(letters(FLAGS, "flags")?),
            "CAPA" => Self::Capabilities(letters(b"r", "capa")?),
            "DB" => {
                let (db, last) = (number(option, value)?, i64::from(node.settings.databases()) - 1);
                if !(0..=last).contains(&db) {
                    let error = format!("ERR {option} number should be between 0 and {last}");
                    return Err(CommandError::new(error));
                }
                Self::Db(db)
            }
            _ => return Err(CommandError::SYNTAX),
        })
    }

    fn of_node(value: &[u8], node: &Node) -> Result<Self, CommandError> {
        let own = node.mode().member_id().unwrap_or(0);
        if value.eq_ignore_ascii_case(b"myself") {
            return Ok(Self::Node { id: own, is_local: true });
        }
        let members = node.groups.get().map(|cluster| cluster.groups.nodes()).unwrap_or_default();
        match integer_text(value).and_then(|id| NodeId::try_from(id).ok()) {
            Some(id) if members.contains_key(&id) => Ok(Self::Node { id, is_local: id == own }),
            _ => Err(CommandError::known("ERR NODE takes the id of a member, or MYSELF")),
        }
    }

    fn passes(&self, client: &Client, now_us: u64) -> bool {
        let shown = &client.shown;
        let seconds_since = |us: u64| now_us.saturating_sub(us) / 1_000_000;
        match *self {
            Self::Ids(ref ids) => ids.contains(&client.id.cast_signed()),
            Self::Node { is_local, .. } => is_local,
            Self::Addr(addr) => client.addr.as_bytes() == addr,
            Self::LocalAddr(addr) => client.local_addr.as_bytes() == addr,
            Self::Ip(ip) => ip_of(&client.addr) == ip,
            Self::Kind(kind) => Kind::of(client) == kind,
            Self::User(user) => *client.user() == *user,
            Self::Name(name) => client.names().name == name,
            Self::LibName(name) => client.names().lib_name == name,
            Self::LibVersion(version) => client.names().lib_ver == version,
            Self::Db(db) => i64::from(shown.db.load(Relaxed)) == db,
            Self::Flags(wanted) => {
                let flags = client_line::flags(client);
                wanted.iter().all(|flag| flags.as_bytes().contains(flag))
            }
            Self::Capabilities(wanted) => wanted.is_empty() || shown.capa_redirect.load(Relaxed),
            Self::Age(min_s) => seconds_since(client.connected_us) >= min_s,
            Self::Idle(min_s) => seconds_since(shown.last_used_us.load(Relaxed)) >= min_s,
        }
    }
}

fn number(option: &str, value: &[u8]) -> Result<i64, CommandError> {
    integer_text(value)
        .ok_or_else(|| CommandError::new(format!("ERR {option} is not an integer or out of range")))
}

fn seconds(option: &str, value: &[u8]) -> Result<u64, CommandError> {
    match number(option, value)? {
        seconds @ 1.. => Ok(seconds.cast_unsigned()),
        _ => Err(CommandError::new(format!("ERR {option} should be greater than 0"))),
    }
}

/// The address without its port.
fn ip_of(addr: &str) -> &[u8] {
    HostPort::split_or_host(addr).bare_host().as_bytes()
}
