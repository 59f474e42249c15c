//! `holdfast.conf` and `docs/reference/directives.md`, from the table of directives.

use std::collections::BTreeMap;

use holdfast_config::directive::{Change, Class, Directive, Kind};
use holdfast_config::help::wrap;
use holdfast_config::table::{THEMES, rows};

use super::NOTICE;

/// The members of a cluster set these themselves.
const INTERNAL: [&str; 6] = [
    "last-cut-over",
    "replicaof-state",
    "replicaof-link",
    "restore-state",
    "lost-locks-end",
    "source-messages-due",
];

/// The lines of the sample that are in force. All others are commented out.
const ENABLED: &[&str] =
    &["activedefrag", "active-defrag-cycle-max", "bind", "port", "protected-mode"];

/// Lines of a configuration file that hold no single value, and so have no row: an example and a
/// description of each.
pub(super) const STATEMENTS: [(&str, &str); 3] = [
    ("include /etc/holdfast/*.conf", "Read further files here. A pattern may match nothing."),
    (
        "user worker on >secret ~jobs:* &events:* +@list +@lock -@dangerous",
        "Define an ACL user, with the rules of ACL SETUSER.",
    ),
    (
        "rename-command FLUSHALL \"\"",
        "Give a command another name, or remove it with an empty one. A cluster refuses this.",
    ),
];

const SAMPLE_HEADER: &str = r#"# A sample configuration of Holdfast, with every directive that has an effect.
#
#   holdfast-server /path/to/holdfast.conf [--directive value ...]
#   holdfast-server --check /path/to/holdfast.conf
#
# The command line overrides this file, and the last value wins. A file of Redis or Valkey works
# too: the log names directives that have no effect here, and the server refuses to start with
# those that it would be misleading to ignore.
#
# Remove the '#' before a directive to use it. Sizes take these units, in any case:
#
#   1k = 1000   1kb = 1024   1m = 1000000   1mb = 1048576   1g and 1gb likewise
#
# Put a value with spaces in double quotes, with the escapes \n \r \t \xHH \" \\.
"#;

const INTRODUCTION: &str = "\
Directives stand one per line in a configuration file, such as [holdfast.conf](../../holdfast.conf), or as `--name value` on the command line,
which overrides the file. Sizes take the units `k`, `m`, `g` (powers of 1,000) and `kb`, `mb`, `gb` (powers of 1,024).
Where a duration takes units, they are `ms`, `s`, `m`, `h`, `d` and `w`, as in `7d` or `1h30m`. CONFIG GET shows the bare number.

| CONFIG SET | meaning |
| --- | --- |
| node | changes the node that the client is connected to |
| members | changes [every running member](../concepts/cluster.md#settings), until it restarts |
| cluster | changes all members of a cluster, through the Raft log |
| cluster only | likewise, and nothing else does: a cluster reads it from the configuration once, on the node that founds it |
| protected | needs `enable-protected-configs` |
| no | is refused: the change needs a restart |
";

/// The titles of the themes with the directives that an operator can use. No theme is empty.
pub(super) fn sections() -> impl Iterator<Item = (&'static str, Vec<&'static Directive>)> {
    let is_usable = |row: &&Directive| row.class == Class::Active && !INTERNAL.contains(&row.name);
    THEMES
        .iter()
        .map(move |theme| (theme.title, theme.rows.iter().filter(is_usable).collect::<Vec<_>>()))
        .filter(|(_, rows)| !rows.is_empty())
}

/// The description, followed by the values that the directive takes if they are few.
pub(super) fn description(row: &Directive) -> String {
    // Greater bounds are those of a number's type, and mean nothing to a reader.
    const BOUND_MAX: i128 = 1_000_000;
    let mut text = row.about.to_owned();
    match (row.kind, row.clamp) {
        (Kind::OneOf(words) | Kind::FlagWords(words), _) => {
            let words: Vec<_> = words.iter().map(|(word, _)| *word).collect();
            text += &format!(" Values: {}.", words.join(", "));
        }
        (_, Some((min, max))) | (Kind::Int(min, max), None) if max <= BOUND_MAX => {
            text += &format!(" Range: {min} to {max}.");
        }
        _ => {}
    }
    if row.unit.is_some() {
        text += " It takes units, as in 30s.";
    }
    if let Some(alias) = row.alias {
        text += &format!(" Alias: {alias}.");
    }
    text
}

/// The default, as a configuration file has it.
pub(super) fn default(row: &Directive) -> &'static str {
    if row.default.is_empty() { "\"\"" } else { row.default }
}

fn comment(text: &str) -> String {
    wrap(text, 98).iter().map(|line| format!("# {line}\n")).collect()
}

pub(super) fn sample() -> String {
    let mut text = format!("{SAMPLE_HEADER}#\n# In the source tree: {NOTICE}\n");
    for (title, rows) in sections() {
        text += &format!("\n{:#^80}\n", format!(" {title} "));
        for row in rows {
            let mut about = description(row);
            if row.example.is_some() && !row.default.is_empty() {
                about += &format!(" Default: {}", row.default);
            }
            let mark = if ENABLED.contains(&row.name) { "" } else { "#" };
            let value = row.example.unwrap_or(default(row));
            text += &format!("\n{}{mark}{} {value}\n", comment(&about), row.name);
        }
    }
    text += &format!("\n{:#^80}\n", " Other lines ");
    for (example, about) in STATEMENTS {
        text += &format!("\n{}#   {example}\n", comment(about));
    }
    text
}

fn config_set(row: &Directive) -> &'static str {
    match row.change {
        Change::Immutable => "no",
        // The server registers no hook for it, so it refuses every change.
        Change::ByHook if row.name == "worker-threads" => "no",
        Change::Protected => "protected",
        Change::Settable | Change::ByHook if row.is_set_at_founding() => "cluster only",
        Change::Settable | Change::ByHook if row.shared => "cluster",
        Change::Settable | Change::ByHook if row.is_spread() => "members",
        Change::Settable | Change::ByHook => "node",
    }
}

/// A table of the directives for which `reason` gives one, a line for each reason.
fn by_reason(heading: &str, reason: fn(Class) -> Option<&'static str>) -> String {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for row in rows() {
        if let Some(reason) = reason(row.class) {
            names.entry(reason).or_default().push(format!("`{}`", row.name));
        }
    }
    let mut text = format!("| directives | {heading} |\n| --- | --- |\n");
    for (reason, names) in names {
        text += &format!("| {} | {reason} |\n", names.join(", "));
    }
    text
}

pub(super) fn reference() -> String {
    let mut text = format!("# Directives\n\n<!-- {NOTICE} -->\n\n{INTRODUCTION}");
    for (title, rows) in sections() {
        text += &format!("\n## {title}\n\n| directive | default | CONFIG SET | description |\n");
        text += "| --- | --- | --- | --- |\n";
        for row in rows {
            let about = description(row).replace('*', "\\*");
            let (name, default, scope) = (row.name, default(row), config_set(row));
            text += &format!("| `{name}` | `{default}` | {scope} | {about} |\n");
        }
    }
    text += "\n## Other lines\n\n| example | description |\n| --- | --- |\n";
    for (example, about) in STATEMENTS {
        text += &format!("| `{example}` | {about} |\n");
    }
    text += "\n## Refused\n\nThe server does not start unless these have their defaults.\n\n";
    text += &by_reason("what to do", |class| match class {
        Class::Refused(instead) => Some(instead),
        _ => None,
    });
    text += "\n## Without effect\n\n";
    text += "These are accepted, so that a configuration of Redis or Valkey works unchanged.\n\n";
    text + &by_reason("why", |class| match class {
        Class::Inert(why) => Some(why),
        _ => None,
    })
}
