//! `docs/reference/commands.md`, from the command table.

use std::collections::BTreeMap;

use holdfast::route::{CommandEntry, table};

use super::NOTICE;

const INTRODUCTION: &str = "\
Every command that the server knows. *Since* is the version of Redis or Valkey that introduced it. A command without a note behaves as in
Redis, apart from the [general differences](differences.md).
";

pub(super) fn reference() -> String {
    holdfast::commands::install();
    let mut groups: BTreeMap<&str, Vec<&CommandEntry>> = BTreeMap::new();
    for entry in table().entries() {
        let shown =
            if entry.children.is_empty() { vec![entry] } else { entry.children.iter().collect() };
        groups.entry(entry.row.group.name()).or_default().extend(shown);
    }
    let mut text = format!("# Commands\n\n<!-- {NOTICE} -->\n\n{INTRODUCTION}");
    for (group, mut entries) in groups {
        entries.sort_by(|a, b| a.full_name.cmp(&b.full_name));
        text += &format!("\n## {group}\n\n| command | since | note |\n| --- | --- | --- |\n");
        for entry in entries {
            let name = entry.full_name.to_uppercase().replace('|', " ");
            let syntax = format!("{name} {}", entry.row.syntax).trim_end().replace('|', "\\|");
            text += &format!("| `{syntax}` | {} | {} |\n", entry.row.since, entry.row.difference);
        }
    }
    text
}
