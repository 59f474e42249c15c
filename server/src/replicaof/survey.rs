//! `--check-migration`: looks at a running Redis or Valkey server and says what would not work
//! here.
//!
//! It only reads: INFO, CONFIG GET, MODULE LIST, FUNCTION LIST, ACL USERS, PUBSUB NUMSUB, and for a
//! moment MONITOR if scripts are in use.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use holdfast_config::directive::Class;
use holdfast_config::table::{find, rows};
use holdfast_config::words;
use holdfast_engine::context::PROTOCOL;
use holdfast_engine::handler::Handler;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Libraries;
use holdfast_engine::limits::Limits;
use holdfast_engine::script::{Collision, add_library};

use crate::route::table;

/// Time for connecting, and for each answer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long scripts are watched. MONITOR slows the server down meanwhile.
const WATCHED_FOR: Duration = Duration::from_secs(2);
/// The port if the address has none.
const PORT_DEFAULT: u16 = 6379;
/// Maximum length of a line or text in an answer, in bytes.
const TEXT_LEN_MAX: u64 = 64 << 20;
/// Maximum depth of nested lists in an answer.
const DEPTH_MAX: u32 = 8;

/// What was found.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Survey {
    /// What would fail here.
    pub problems: Vec<String>,
    /// What would work differently.
    pub differences: Vec<String>,
    uses_scripts: bool,
}

impl std::fmt::Display for Survey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (title, lines) in [
            ("Would not work here:", &self.problems),
            ("Would work differently:", &self.differences),
        ] {
            if !lines.is_empty() {
                writeln!(f, "{title}")?;
                lines.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
            }
        }
        if self.problems.is_empty() {
            writeln!(f, "Nothing was found that would not work here.")?;
        }
        Ok(())
    }
}

/// An answer in RESP2.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Answer {
    Text(String),
    Error(String),
    List(Vec<Answer>),
}

impl Answer {
    fn text(&self) -> &str {
        match self {
            Self::Text(text) | Self::Error(text) => text,
            Self::List(_) => "",
        }
    }

    fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            Self::Text(_) | Self::Error(_) => &[],
        }
    }
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its answer is malformed: no Redis server?")
}

fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    input.by_ref().take(TEXT_LEN_MAX).read_until(b'\n', &mut line)?;
    let line = line.strip_suffix(b"\r\n").ok_or_else(malformed)?;
    Ok(String::from_utf8_lossy(line).into_owned())
}

fn read_answer(input: &mut impl BufRead, depth: u32) -> io::Result<Answer> {
    let line = read_line(input)?;
    let (kind, rest) = line.split_at_checked(1).ok_or_else(malformed)?;
    let len = || rest.parse::<i64>().map_err(|_| malformed());
    match kind {
        "+" | ":" => Ok(Answer::Text(rest.to_owned())),
        "-" => Ok(Answer::Error(rest.to_owned())),
        "$" => {
            let Ok(len) = u64::try_from(len()?) else { return Ok(Answer::Text(String::new())) };
            if len > TEXT_LEN_MAX {
                return Err(malformed());
            }
            let mut text = Vec::new();
            input.by_ref().take(len + 2).read_to_end(&mut text)?;
            let text = text.strip_suffix(b"\r\n").filter(|text| text.len() as u64 == len);
            let text = text.ok_or_else(malformed)?;
            Ok(Answer::Text(String::from_utf8_lossy(text).into_owned()))
        }
        "*" if depth < DEPTH_MAX => {
            // An item takes at least one byte, so a lie about the number ends with the input.
            let items = (0..len()?).map(|_| read_answer(input, depth + 1));
            Ok(Answer::List(items.collect::<io::Result<_>>()?))
        }
        _ => Err(malformed()),
    }
}

/// Splits `host`, `host:port` or `[address]:port`.
fn split(address: &str) -> Option<(&str, u16)> {
    match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
            Some((host.trim_matches(['[', ']']), port.parse().ok()?))
        }
        _ => Some((address.trim_matches(['[', ']']), PORT_DEFAULT)),
    }
}

/// A connection to the server.
struct Server(BufReader<TcpStream>);

impl Server {
    fn connect(address: &str) -> io::Result<Self> {
        let (host, port) = split(address).ok_or_else(|| io::Error::other("the port is invalid"))?;
        let mut failure = io::Error::other("its name has no address");
        for resolved in (host, port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&resolved, TIMEOUT) {
                Ok(stream) => {
                    stream.set_read_timeout(Some(TIMEOUT))?;
                    stream.set_write_timeout(Some(TIMEOUT))?;
                    return Ok(Self(BufReader::new(stream)));
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn ask(&mut self, args: &[&str]) -> io::Result<Answer> {
        let mut out = format!("*{}\r\n", args.len());
        for arg in args {
            out += &format!("${}\r\n{arg}\r\n", arg.len());
        }
        self.0.get_mut().write_all(out.as_bytes())?;
        read_answer(&mut self.0, 0)
    }
}

/// Looks at the server at `address`. `password` is that of its user `default`, if it has one.
///
/// # Errors
/// If it cannot be reached, or refuses to answer.
pub fn survey(address: &str, password: Option<&str>) -> io::Result<Survey> {
    let mut server = Server::connect(address)?;
    if let Some(password) = password
        && let Answer::Error(error) = server.ask(&["AUTH", password])?
    {
        return Err(io::Error::other(error));
    }
    let mut found = Survey::default();
    let info = server.ask(&["INFO", "all"])?;
    if let Answer::Error(error) = info {
        return Err(io::Error::other(error));
    }
    judge_info(info.text(), &mut found);
    for module in server.ask(&["MODULE", "LIST"])?.items() {
        let name = module.items().get(1).map_or("", Answer::text);
        match name {
            // Valkey 9.1 runs scripts in a module.
            "lua" => {}
            // Every Redis 8 has it. If clients use it, its commands are named as well.
            "vectorset" => found.differences.push("there are no vector sets".to_owned()),
            _ => found.problems.push(format!("the module {name}: its commands and its keys")),
        }
    }
    match server.ask(&["CONFIG", "GET", "*"])? {
        Answer::Error(error) => {
            found.differences.push(format!("unknown: its configuration cannot be read ({error})"));
        }
        answer => judge_config(answer.items(), &mut found),
    }
    judge_libraries(server.ask(&["FUNCTION", "LIST", "WITHCODE"])?.items(), &mut found);
    let users = server.ask(&["ACL", "USERS"])?;
    let users = users.items().iter().map(Answer::text).filter(|name| *name != "default");
    found.differences.extend(users.map(|name| format!("the ACL user {name} is not carried over")));
    let sentinels = server.ask(&["PUBSUB", "NUMSUB", "__sentinel__:hello"])?;
    if sentinels.items().get(1).is_some_and(|count| count.text() != "0") {
        found.differences.push(
            "Sentinel watches it, and makes a former replica a replica again: send it SENTINEL \
             REMOVE before the cut-over"
                .to_owned(),
        );
    }
    if found.uses_scripts {
        watch_scripts(server, &mut found)?;
    }
    Ok(found)
}

/// Loads each library of FUNCTION LIST. One that fails would keep the replication from beginning.
fn judge_libraries(listed: &[Answer], found: &mut Survey) {
    let (limits, mut loaded) = (Limits::default(), Libraries::default());
    for library in listed {
        let (pairs, _) = library.items().as_chunks::<2>();
        let field = |name| {
            pairs.iter().find(|[key, _]| key.text() == name).map_or("", |[_, value]| value.text())
        };
        let (name, code) = (field("library_name"), field("library_code").as_bytes());
        let added = add_library((&limits, PROTOCOL), &mut loaded, code, Collision::Refused, &Alone);
        if let Err(error) = added {
            found.problems.push(format!("the library {name}: {error}"));
        }
    }
}

/// Looks for a script that uses a key which it has not declared.
fn watch_scripts(mut server: Server, found: &mut Survey) -> io::Result<()> {
    if let Answer::Error(error) = server.ask(&["MONITOR"])? {
        found.differences.push(format!("unknown: its scripts cannot be watched ({error})"));
        return Ok(());
    }
    server.0.get_ref().set_read_timeout(Some(WATCHED_FOR))?;
    let end = Instant::now() + WATCHED_FOR;
    let lines = std::iter::from_fn(|| read_line(&mut server.0).ok());
    if let Some(key) = undeclared_key(lines.take_while(|_| Instant::now() < end)) {
        found.differences.push(format!(
            "a script uses the key '{}' without declaring it: it works on one server and in a \
             cluster of one Raft group, but may run with every key locked",
            key.escape_ascii()
        ));
    }
    Ok(())
}

/// The first key in these lines of MONITOR that a script uses and has not declared.
fn undeclared_key(mut lines: impl Iterator<Item = String>) -> Option<Vec<u8>> {
    let mut declared = Vec::new();
    lines.find_map(|line| {
        let (client, _) = line.split_once(" \"")?;
        let args = words::split(&line.as_bytes()[client.len()..])?;
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut keys = Vec::new();
        let row = table().resolve(&args).ok()?.row;
        row.each_key(&args, |index, _| keys.push(args[index].to_vec())).ok()?;
        if client.ends_with(" lua]") {
            return keys.into_iter().find(|key| !declared.contains(key));
        }
        declared = keys;
        None
    })
}

/// Looks for commands that the server's clients have used, and for a cluster.
fn judge_info(info: &str, found: &mut Survey) {
    for line in info.lines() {
        if line == "cluster_enabled:1" {
            found.problems.push(
                "it is a node of a Redis Cluster: REPLICAOF gets the slots of one master only"
                    .to_owned(),
            );
        }
        let Some((name, stats)) = line.strip_prefix("cmdstat_").and_then(|s| s.split_once(':'))
        else {
            continue;
        };
        let calls = stats.strip_prefix("calls=").and_then(|stats| stats.split(',').next());
        let calls = calls.unwrap_or("?");
        match table().names().iter().position(|known| known == name) {
            None => found.problems.push(format!("the command {name} ({calls} calls)")),
            Some(index) => {
                let row = table().rows()[index];
                found.uses_scripts |= matches!(row.handler, Handler::Script(_));
                let difference = row.difference;
                if !difference.is_empty() {
                    found.differences.push(format!("{name} ({calls} calls): {difference}"));
                }
            }
        }
    }
}

/// Looks for directives that are set and have another effect here.
fn judge_config(pairs: &[Answer], found: &mut Survey) {
    let (pairs, _) = pairs.as_chunks::<2>();
    for [name, value] in pairs {
        let name = name.text();
        let Some(row) = find(name.as_bytes()).map(|index| rows()[index]) else {
            found.problems.push(format!("the directive {name}, which is unknown here"));
            continue;
        };
        // Older names are listed too.
        if row.name != name || value.text() == row.default {
            continue;
        }
        match row.class {
            Class::Active if name == "proto-max-bulk-len" => found.differences.push(format!(
                "{name} limits the changes of a source here, too: set it to {}",
                value.text()
            )),
            Class::Active => {}
            Class::Inert(why) => found.differences.push(format!("{name} has no effect: {why}")),
            Class::Refused(instead) => found.problems.push(format!("{name}: {instead}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_and_lies() {
        let read = |text: &str| read_answer(&mut text.as_bytes(), 0);
        let text = |text: &str| Answer::Text(text.to_owned());
        assert_eq!(read("+OK\r\n").unwrap(), text("OK"));
        assert_eq!(read("$2\r\nab\r\n").unwrap(), text("ab"));
        assert_eq!(read("$-1\r\n").unwrap(), text(""));
        assert_eq!(read("*2\r\n:1\r\n*0\r\n").unwrap().items()[0], text("1"));
        let cut = ["", "+OK", "$5\r\nab\r\n", "*9999999999\r\n+a\r\n"];
        for wrong in cut.into_iter().chain(["?\r\n", "\r\n", "é\r\n"]) {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
        assert!(read(&"*1\r\n".repeat(100)).is_err());
    }

    #[test]
    fn keys_that_a_script_has_not_declared_are_found() {
        let lines = [
            r#"+1.0 [0 [::1]:5] "evalsha" "0123" "1" "a" "b""#,
            r#"+1.1 [0 lua] "set" "a" "c""#,
            r#"+1.2 [0 lua] "get" "b""#,
        ]
        .map(str::to_owned);
        assert_eq!(undeclared_key(lines[..2].iter().cloned()), None);
        assert_eq!(undeclared_key(lines.into_iter()), Some(b"b".to_vec()));
    }

    #[test]
    fn addresses() {
        assert_eq!(split("a"), Some(("a", 6379)));
        assert_eq!(split("a:1"), Some(("a", 1)));
        assert_eq!(split("::1"), Some(("::1", 6379)));
        assert_eq!(split("[::1]:7"), Some(("::1", 7)));
        assert_eq!(split("a:b"), None);
    }

    #[test]
    fn unknown_commands_and_directives_are_named() {
        let mut found = Survey::default();
        let info = "cmdstat_get:calls=3,usec=1\r\ncmdstat_ft.search:calls=7,usec=1\r\n";
        judge_info(info, &mut found);
        let answers = ["port", "1", "cluster-enabled", "yes"].map(|s| Answer::Text(s.to_owned()));
        judge_config(&answers, &mut found);
        assert_eq!(found.problems[0], "the command ft.search (7 calls)");
        assert!(found.problems[1].starts_with("cluster-enabled: "), "{found:?}");
        assert_eq!((found.problems.len(), found.differences.len()), (2, 0));
    }
}
