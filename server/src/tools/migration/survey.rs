//! `--check-migration`: looks at a running Redis or Valkey server and says what would not work
//! here.
//!
//! It only reads: INFO, CONFIG GET, MODULE LIST, FUNCTION LIST, ACL LIST, PUBSUB NUMSUB, the lists of Holdfast's locks
//! and feeds, and for a moment MONITOR if scripts are in use. It tries PSYNC and CLIENT PAUSE with arguments that no
//! server accepts.

use std::time::{Duration, Instant};

use holdfast_config::directive::{Class, Kind};
use holdfast_config::table::{find, rows};
use holdfast_config::value::{Lines, Value};
use holdfast_config::words;
use holdfast_engine::context::PROTOCOL;
use holdfast_engine::handler::Handler;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Libraries;
use holdfast_engine::limits::Limits;
use holdfast_engine::script::{Collision, add_library};

use super::left_behind::{self, Target};
use super::settings::Values;
use super::{login, users};
use crate::outbound::Reply;
use crate::route::table;
use crate::tools::remote::Remote;
use crate::tools::remote::endpoint::{Endpoint, Side, variable};
use crate::tools::remote::error::RemoteError;

/// How long scripts are watched. MONITOR slows the server down meanwhile.
const WATCHED_FOR: Duration = Duration::from_secs(2);
/// Every Redis 6 lists these directives, which later versions have dropped.
const RETIRED_DEFAULTS: [(&str, &str); 2] =
    [("gopher-enabled", "no"), ("lua-replicate-commands", "yes")];
/// The commands whose difference can break a program that works at the source. The others only offer more here, or
/// have limits beyond any use.
const RISKY_COMMANDS: [&str; 9] = [
    "bgrewriteaof",
    "debug",
    "failover",
    "fcall",
    "fcall_ro",
    "migrate",
    "module|load",
    "module|loadex",
    "script|debug",
];
/// The directives without effect on which a program can depend. The others only tune the source.
const RISKY_DIRECTIVES: [&str; 11] = [
    "list-compress-depth",
    "locale-collate",
    "lua-enable-deprecated-api",
    "lua-enable-insecure-api",
    "rdma-port",
    "socket-mark-id",
    "stream-idmp-duration",
    "stream-idmp-maxsize",
    "tls-alt-cert-file",
    "tls-ciphers",
    "unixsocketgroup",
];

/// What was found.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Survey {
    /// What would fail here.
    pub(crate) problems: Vec<String>,
    /// What replication does not carry.
    left_behind: Vec<String>,
    /// What would work differently, in a way that could break a program.
    differences: Vec<String>,
    /// The lines of configuration without which applications would notice the move.
    settings: Vec<String>,
    /// The ACL users that `--migrate` copies.
    users: Vec<String>,
    uses_scripts: bool,
}

impl std::fmt::Display for Survey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (title, lines) in [
            ("Would not work here:", &self.problems),
            ("Not everything can move:", &self.left_behind),
            ("Would work differently:", &self.differences),
            ("Applications can notice these settings. Set them on every node:", &self.settings),
            ("--migrate copies these ACL users:", &self.users),
        ] {
            if !lines.is_empty() {
                writeln!(f, "{title}")?;
                lines.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
            }
        }
        if self.problems.is_empty() && self.left_behind.is_empty() && self.settings.is_empty() {
            writeln!(f, "Nothing was found that would not work here.")?;
        }
        Ok(())
    }
}

/// Looks at the server at `address`.
pub(crate) fn survey(address: &str) -> Result<Survey, RemoteError> {
    let mut endpoint = Endpoint::read(Side::Source, address)?;
    endpoint.password = endpoint.password.or_else(|| variable("REDISCLI_AUTH"));
    let mut server = Remote::open(endpoint)?;
    let mut found = Survey::default();
    judge_info(server.query(&["INFO", "all"])?.text(), &mut found);
    judge_replication(&mut server, &mut found)?;
    found.left_behind.extend(left_behind::lines(&mut server, Target::Holdfast)?);
    found.settings = Values::read(&mut server)?.lines_for(&Values::defaults());
    for module in server.ask(&["MODULE", "LIST"])?.items() {
        let name = module.field("name").text();
        // Valkey runs scripts in the first, and every Redis 8 has the second. If clients use that, its commands are named.
        if !["lua", "vectorset"].contains(&name) {
            found.problems.push(format!("the module {name}: its commands and its keys"));
        }
    }
    match server.ask(&["CONFIG", "GET", "*"])? {
        Reply::Error(error) => {
            found.differences.push(format!("unknown: CONFIG GET is refused, so compare notify-keyspace-events, timeout and the limits of \
                 clients yourself ({error})"));
        }
        answer => judge_config(answer.items(), &mut found),
    }
    judge_libraries(server.ask(&["FUNCTION", "LIST", "WITHCODE"])?.items(), &mut found);
    judge_users(&mut server, &mut found)?;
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

/// Tries the commands that `--migrate` needs at its source.
fn judge_replication(server: &mut Remote, found: &mut Survey) -> Result<(), RemoteError> {
    if let Some(refusal) = Remote::psync_refusal(server.endpoint().clone())? {
        if Remote::psync_refusal(server.endpoint().without_login())?.is_some() {
            let advice = login::ADVICE;
            found
                .problems
                .push(format!("--migrate, because PSYNC is refused: {refusal}. {advice}"));
        }
    } else if let Reply::Error(refusal) = server.ask(&["REPLCONF", "capa", "eof"])? {
        found.problems.push(format!("--migrate, because REPLCONF is refused: {refusal}"));
    }
    if let Some(refusal) = server.pause_refusal()? {
        found.problems.push(format!("--cut-over, because CLIENT PAUSE is refused: {refusal}"));
    }
    Ok(())
}

fn judge_users(server: &mut Remote, found: &mut Survey) -> Result<(), RemoteError> {
    match users::read(server)? {
        Ok(users) => {
            for user in users {
                let name = user.shown_name();
                match user.obstacle() {
                    Some(why) => {
                        found.left_behind.push(format!("the ACL user {name}, because {why}"))
                    }
                    None => found.users.push(name),
                }
            }
        }
        Err(why) => {
            found.differences.push(format!("unknown: no ACL user can be copied, because {why}"))
        }
    }
    Ok(())
}

/// Loads each library of FUNCTION LIST. One that fails would keep the replication from beginning.
fn judge_libraries(listed: &[Reply], found: &mut Survey) {
    let (limits, mut loaded) = (Limits::default(), Libraries::default());
    for library in listed {
        let name = library.field("library_name").text();
        let code = library.field("library_code").text().as_bytes();
        let added = add_library((&limits, PROTOCOL), &mut loaded, code, Collision::Refused, &Alone);
        if let Err(error) = added {
            found.problems.push(format!("the library {name}: {error}"));
        }
    }
}

/// Looks for a script that uses a key which it has not declared.
fn watch_scripts(mut server: Remote, found: &mut Survey) -> Result<(), RemoteError> {
    if let Reply::Error(error) = server.ask(&["MONITOR"])? {
        found.differences.push(format!("unknown: its scripts cannot be watched ({error})"));
        return Ok(());
    }
    let end = Instant::now() + WATCHED_FOR;
    let lines = std::iter::from_fn(|| server.next_line(WATCHED_FOR));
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
                "it is a node of a Redis Cluster: --migrate gets the keys of one shard only"
                    .to_owned(),
            );
        }
        if let Some(count) = line.strip_prefix("blessed_keys:").filter(|count| *count != "0") {
            found.left_behind.push(format!(
                "the protection from eviction that BLESS gave to {count} of its keys is dropped: use \
                 evictable-keys instead"
            ));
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
                if RISKY_COMMANDS.contains(&name) {
                    found.differences.push(format!("{name} ({calls} calls): {}", row.difference));
                }
            }
        }
    }
}

/// Looks for directives that are set and have another effect here.
fn judge_config(pairs: &[Reply], found: &mut Survey) {
    let (pairs, _) = pairs.as_chunks::<2>();
    for [name, value] in pairs {
        let name = name.text();
        if RETIRED_DEFAULTS.contains(&(name, value.text())) {
            continue;
        }
        let Some(row) = find(name.as_bytes()).map(|index| rows()[index]) else {
            found.problems.push(format!("the directive {name}, which is unknown here"));
            continue;
        };
        // Older names are listed too.
        if row.name != name || value.text() == row.default {
            continue;
        }
        // Only these kinds can have values that came after ours.
        if matches!(row.kind, Kind::OneOf(_) | Kind::Events)
            && let Err(reason) =
                row.read(&[value.text().as_bytes()], &Value::Flag(false), Lines::Replace)
        {
            found.problems.push(format!("{name} {}: {reason}", value.text()));
            continue;
        }
        match row.class {
            Class::Inert(why) if RISKY_DIRECTIVES.contains(&name) => {
                found.differences.push(format!("{name} has no effect: {why}"));
            }
            Class::Active | Class::Inert(_) => {}
            Class::Refused(instead) => found.problems.push(format!("{name}: {instead}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_a_script_has_not_declared_are_found() {
        let lines = [
            r#"1.0 [0 [::1]:5] "evalsha" "0123" "1" "a" "b""#,
            r#"1.1 [0 lua] "set" "a" "c""#,
            r#"1.2 [0 lua] "get" "b""#,
        ]
        .map(str::to_owned);
        assert_eq!(undeclared_key(lines[..2].iter().cloned()), None);
        assert_eq!(undeclared_key(lines.into_iter()), Some(b"b".to_vec()));
    }

    #[test]
    fn only_differences_that_can_break_a_program_are_named() {
        let mut found = Survey::default();
        let names = ["set", "xadd", "dbsize", "info"].iter().chain(&RISKY_COMMANDS);
        judge_info(
            &String::from_iter(names.map(|name| format!("cmdstat_{name}:calls=1\r\n"))),
            &mut found,
        );
        let names = ["io-threads", "lazyfree-lazy-expire"].iter().chain(&RISKY_DIRECTIVES);
        let pairs = names.flat_map(|name| [name, "other"].map(|text| Reply::Text(text.to_owned())));
        judge_config(&Vec::from_iter(pairs), &mut found);
        let named = found.differences.iter().filter_map(|line| line.split(' ').next());
        assert_eq!(Vec::from_iter(named), [&RISKY_COMMANDS[..], &RISKY_DIRECTIVES].concat());
        assert!(found.differences.iter().all(|line| !line.ends_with(": ")), "{found:?}");
    }

    #[test]
    fn what_only_the_newest_servers_have_is_named() {
        let mut found = Survey::default();
        judge_info("blessed_keys:0\r\nblessed_keys:2\r\n", &mut found);
        let answers = ["backupdirname", "backupdir", "tls-auth-clients-user", "URI"];
        judge_config(&answers.map(|word| Reply::Text(word.to_owned())), &mut found);
        assert_eq!(found.problems.len(), 1, "{found}");
        assert!(found.problems[0].starts_with("tls-auth-clients-user URI: "), "{found}");
        let text = found.to_string();
        assert!(text.contains("BLESS gave to 2 of") && !text.contains("to 0 of"), "{text}");
    }

    #[test]
    fn unknown_commands_and_directives_are_named() {
        let mut found = Survey::default();
        let info = "cmdstat_get:calls=3,usec=1\r\ncmdstat_ft.search:calls=7,usec=1\r\n";
        judge_info(info, &mut found);
        let answers = ["port", "1", "gopher-enabled", "no", "cluster-enabled", "yes"]
            .map(|s| Reply::Text(s.to_owned()));
        judge_config(&answers, &mut found);
        assert_eq!(found.problems[0], "the command ft.search (7 calls)");
        assert!(found.problems[1].starts_with("cluster-enabled: "), "{found:?}");
        assert_eq!((found.problems.len(), found.differences.len()), (2, 0));
    }
}
