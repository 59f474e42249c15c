//! `docs/reference/commands.md`, from the command table.

use std::collections::BTreeMap;

use holdfast::route::{CommandEntry, table};

use super::NOTICE;

const INTRODUCTION: &str = "\
Every command that the server knows: first [Holdfast's own](#holdfasts-own-commands), then [those of Redis and Valkey](#commands-of-redis-and-valkey).
";

const OF_OURS: &str = "\
The [options and replies](own-commands.md) of these commands have a page of their own.
";

/// That page is written by hand.
const OPTIONS_AND_REPLIES: &str = include_str!("../../../../docs/reference/own-commands.md");

const OF_REDIS: &str = "\
*Since* is the version of Redis or Valkey that introduced the command. One without a note behaves as in
Redis, apart from the [general differences](differences.md).
";

/// A section of the page, which lists our own commands in some groups of the table.
struct Subject {
    groups: &'static [&'static str],
    title: &'static str,
    guide: &'static str,
}

const SUBJECTS: [Subject; 5] = [
    Subject {
        groups: &["lock"],
        title: "Locks and leases",
        guide: "[Locks](../using/locks.md) shows how to use them.",
    },
    Subject {
        groups: &["stream"],
        title: "Change feeds",
        guide: "[Change feeds](../using/feeds.md) shows how to use them.",
    },
    Subject {
        groups: &["hash", "set", "sorted-set"],
        title: "Members that expire",
        guide: "[Queues](../using/queues.md#members-that-expire) has an example.",
    },
    Subject {
        groups: &["string"],
        title: "Rate limits",
        guide: "[Queues](../using/queues.md#rate-limits) has an example.",
    },
    Subject {
        groups: &["cluster"],
        title: "Raft",
        guide: "The pages on the [cluster](../concepts/cluster.md), its [members](../operating/members.md), \
                [several groups](../operating/groups.md) and [recovery](../operating/recovery.md) say when to use them.",
    },
];

/// The notes of our own commands begin with one of these, which their heading says already.
const OWN_PREFIXES: [&str; 3] = ["Holdfast's own", "Not in Redis", "ours"];

/// COMMAND DOCS dates the RAFT commands to the version of Redis that the server reports.
fn is_own(entry: &CommandEntry) -> bool {
    entry.row.since.starts_with("holdfast") || entry.full_name.starts_with("raft.")
}

fn name(entry: &CommandEntry) -> String {
    entry.full_name.to_uppercase().replace('|', " ")
}

fn syntax(entry: &CommandEntry) -> String {
    format!("{} {}", name(entry), entry.row.syntax).trim_end().replace('|', "\\|")
}

fn own_row(entry: &CommandEntry) -> String {
    assert!(entry.row.summary.ends_with('.'), "{} needs a summary", entry.full_name);
    let name = name(entry);
    assert!(
        name.ends_with(" HELP") || OPTIONS_AND_REPLIES.contains(&format!("`{name}")),
        "own-commands.md lacks {name}"
    );
    let note = entry.row.difference;
    let note = OWN_PREFIXES.iter().find_map(|prefix| note.strip_prefix(prefix)).unwrap_or(note);
    let note = note.trim_matches([' ', '.', ',', ':', ';']);
    format!("| `{}` | {} | {note} |\n", syntax(entry), entry.row.summary)
}

fn own_commands(mut entries: Vec<&CommandEntry>) -> String {
    let mut text = format!("## Holdfast's own commands\n\n{OF_OURS}");
    for Subject { groups, title, guide } in SUBJECTS {
        text += &format!("\n### {title}\n\n{guide}\n\n");
        text += "| command | summary | note |\n| --- | --- | --- |\n";
        let of_subject = entries.extract_if(.., |entry| groups.contains(&entry.row.group.name()));
        text.extend(of_subject.map(own_row));
    }
    assert!(entries.is_empty(), "SUBJECTS lacks the group of {}", entries[0].full_name);
    text
}

fn commands_of_redis(entries: Vec<&CommandEntry>) -> String {
    let mut groups: BTreeMap<&str, String> = BTreeMap::new();
    for entry in entries {
        *groups.entry(entry.row.group.name()).or_default() +=
            &format!("| `{}` | {} | {} |\n", syntax(entry), entry.row.since, entry.row.difference);
    }
    let mut text = format!("## Commands of Redis and Valkey\n\n{OF_REDIS}");
    for (group, rows) in groups {
        text +=
            &format!("\n### {group}\n\n| command | since | note |\n| --- | --- | --- |\n{rows}");
    }
    text
}

pub(super) fn reference() -> String {
    holdfast::commands::table::install();
    let mut entries = Vec::new();
    for entry in table().entries() {
        if entry.children.is_empty() {
            entries.push(entry);
        }
        entries.extend(&entry.children);
    }
    entries.sort_by(|a, b| a.full_name.cmp(&b.full_name));
    let (own, of_redis) = entries.into_iter().partition(|entry| is_own(entry));
    format!(
        "# Commands\n\n<!-- {NOTICE} -->\n\n{INTRODUCTION}\n{}\n{}",
        own_commands(own),
        commands_of_redis(of_redis)
    )
}
