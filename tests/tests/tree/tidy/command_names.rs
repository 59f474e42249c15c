//! A command's table row says how to treat it, so other code should not depend on its name. Code that
//! means one particular command uses that command's row as a constant.
//!
//! The exceptions are listed here, by their paths below `server/`.

use std::collections::BTreeSet;

use super::{all_commands, files, none};

/// Handlers may spell the names of commands, but not compare a row's name.
const HANDLERS: &[&str] = &["commands/", "src/commands/"];

/// These files recognise commands by name.
const RECOGNISE: &[&str] = &[
    // The write that gives back what each pop took.
    "engine/src/popped.rs",
    // The PING in which a source tells its replicas of locks and delayed messages.
    "engine/src/keyspace/withheld.rs",
    // The commands that the first release refused.
    "cluster/src/entry/first_release.rs",
    // Writes whose long replies stay out of the log.
    "cluster/src/machine/answers.rs",
    // SET, which a journal replays by the rules of the first version.
    "store/src/journal/replay.rs",
    // Forms of commands that only a Redis master sends.
    "commands/src/foreign.rs",
    // Releases of locks, in input that has not been admitted yet.
    "src/net/connection/releases.rs",
    // The command whose arguments no error may show.
    "src/tools/remote/mod.rs",
    // The commands that change whole databases, and have no event for each key.
    "src/tools/restore/changes.rs",
    // Commands whose reply depends only on the session.
    "src/member/classify.rs",
    // PING, whose reply to a subscriber has another form.
    "src/route/exec.rs",
    // A source's commands about its own cluster, which have no row here.
    "src/route/replay.rs",
    // The families of commands that Holdfast lacks.
    "src/route/unknown.rs",
];

/// These files build commands: to run them, to record them, or to send them to another server.
const BUILD: &[&str] = &[
    "cluster/src/machine/multi/lease.rs",
    "cluster/src/multi/program/letters.rs",
    "cluster/src/multi/program/reserve.rs",
    "engine/src/engine.rs",
    "engine/src/engine/compact.rs",
    "engine/src/engine/jobs.rs",
    "engine/src/engine/sweep.rs",
    "engine/src/keyspace/newer.rs",
    "engine/src/keyspace/told.rs",
    "engine/src/keyspace/view/feeding.rs",
    "engine/src/keyspace/view/trimming.rs",
    "engine/src/retell.rs",
    "src/admin_port/break_lock.rs",
    "src/admin_port/sign_in.rs",
    "src/member/forming/locate.rs",
    "src/member/forming/logins.rs",
    "src/member/import.rs",
    "src/net/connection/cluster/queue.rs",
    "src/replicaof/cluster.rs",
    "src/replicaof/handshake.rs",
    "src/replicaof/push.rs",
    "src/tools/migration/announcement.rs",
    "src/tools/migration/checks.rs",
    "src/tools/migration/copy.rs",
    "src/tools/migration/cut_over.rs",
    "src/tools/migration/history.rs",
    "src/tools/migration/left_behind.rs",
    "src/tools/migration/login.rs",
    "src/tools/migration/settings.rs",
    "src/tools/migration/survey.rs",
    "src/tools/migration/undo.rs",
    "src/tools/migration/users.rs",
    "src/tools/restore/keys.rs",
];

/// Options, rules, spans, files and variables that are spelled like a command.
const HOMONYMS: &[(&str, &str)] = &[
    ("cluster/src/request/blocked.rs", "wait"),
    ("cluster/src/state/marks.rs", "copy"),
    ("engine/src/engine/plan.rs", "GET"),
    ("engine/src/script/bridge/lua.rs", "KEYS"),
    ("engine/src/script/bridge/value.rs", "function"),
    ("src/acl/user.rs", "reset"),
    ("src/node/agreement.rs", "sentinel"),
    ("src/observe/slowlog.rs", "RESET"),
    ("src/route/client_line.rs", "pubsub"),
];

/// These also name fields, flags and events all over the server, so they count only in a comparison.
const COMMON_WORDS: &str = "append asking auth client cluster Cluster command debug del digest expire \
    hello keys memory multi pttl pubsub readonly reset restore role save set sync time type";

/// Ways to test the name of a row, whatever it is compared with.
const TESTS_OF_A_ROW: &[&str] = &[
    "row.name == \"",
    "row.name != \"",
    "row.name.starts_with(",
    "match row.name",
    "match (row.name",
    "match entry.row.name",
    "matches!(row.name",
    "matches!(entry.row.name",
    "row.parent == Some(\"",
    "row.parent != Some(\"",
    "full_name == \"",
    "full_name != \"",
    "full_name.as_str()",
    ".find(b\"",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mention {
    Spelled,
    Compared,
}

/// The part of a name before its subcommand.
fn container(name: &str) -> String {
    name.split('|').next().unwrap().to_ascii_lowercase()
}

/// Whether the string literal between these two pieces of code is compared, or is a pattern.
fn is_compared(before: &str, after: &str) -> bool {
    let before = before.trim_end_matches('b').trim_end();
    ["==", "!=", "eq_ignore_ascii_case("].iter().any(|end| before.ends_with(end))
        || before.contains("matches!(")
        || [" =>", " | "].iter().any(|start| after.starts_with(start))
}

/// How a line of the file at `path` uses the name of a command, if it does.
fn mention(path: &str, line: &str, names: &BTreeSet<String>) -> Option<Mention> {
    if TESTS_OF_A_ROW.iter().any(|shape| line.contains(shape)) {
        return Some(Mention::Compared);
    }
    if HANDLERS.iter().any(|dir| path.starts_with(dir)) || line.contains("Command::server(") {
        return None;
    }
    let pieces: Vec<&str> = line.split('"').collect();
    let mentions = pieces.windows(3).filter_map(|around| {
        let word = around[1];
        if !names.contains(&container(word)) || HOMONYMS.contains(&(path, word)) {
            None
        } else if is_compared(around[0], around[2]) {
            Some(Mention::Compared)
        } else {
            COMMON_WORDS.split(' ').all(|common| common != word).then_some(Mention::Spelled)
        }
    });
    mentions.max()
}

#[test]
fn only_the_listed_files_know_commands_by_name() {
    let names = all_commands().iter().map(|name| container(name)).collect();
    let mut unused: BTreeSet<&str> = RECOGNISE.iter().chain(BUILD).copied().collect();
    let mut found = Vec::new();
    for source in files(&[".rs"]) {
        let Some(path) = source.path.strip_prefix("server/") else { continue };
        let is_test = source.is_test() || path.ends_with("_tests.rs") || path.contains("/sim/");
        // The rows of the configuration are settings.
        if is_test || path.starts_with("config/") {
            continue;
        }
        for (number, line) in source.code() {
            let Some(mention) = mention(path, line, &names) else { continue };
            unused.remove(path);
            let is_allowed =
                RECOGNISE.contains(&path) || mention == Mention::Spelled && BUILD.contains(&path);
            if !is_allowed {
                found.push(format!("{}:{number}: {}", source.path, line.trim()));
            }
        }
    }
    none(&found, "these lines name a command; put the property into its row, or list the file");
    assert!(unused.is_empty(), "these files name no command; take them off the list: {unused:?}");
}

#[test]
fn names_are_found_in_lists_patterns_and_comparisons() {
    let names = ["blpop", "client", "set"].map(str::to_owned).into();
    for (line, expected) in [
        (r#"    "client|id","#, Some(Mention::Spelled)),
        (r#"("blpop", [element]) => push(element),"#, Some(Mention::Spelled)),
        (r#"send(&[b"SET", key]);"#, Some(Mention::Spelled)),
        (r#"if args[0].eq_ignore_ascii_case(b"set") {"#, Some(Mention::Compared)),
        (r#""set" => true,"#, Some(Mention::Compared)),
        (r#"Self::Set => "set","#, None),
    ] {
        assert_eq!(mention("src/node.rs", line, &names), expected, "{line}");
    }
}
