//! The defaults of `appendonly` and `save`, which depend on one another and on `raft`.
//!
//! A server that is told nothing keeps a journal. One that is told either directive does what Redis does.

use super::config::Config;
use super::load::Draft;
use super::table::{find, rows};
use super::value::{Lines, Value};

const REDIS_SAVE_RULES: [&[u8]; 6] = [b"3600", b"1", b"300", b"100", b"60", b"10000"];

fn index_of(name: &str) -> usize {
    find(name.as_bytes()).unwrap_or_else(|| unreachable!("Invariant: '{name}' is a directive"))
}

/// Sets whichever of the two directives no line has set.
pub(super) fn imply(draft: &mut Draft) {
    let [raft, journal, save] = ["raft", "appendonly", "save"].map(index_of);
    let is_member = draft.values[raft] == Value::Flag(true);
    let has_save_line = draft.lines[save].is_some();
    if draft.lines[journal].is_none() {
        draft.values[journal] = Value::Flag(!is_member && !has_save_line);
    }
    if !is_member && !has_save_line && draft.values[journal] == Value::Flag(false) {
        draft.values[save] = rows()[save]
            .read(&REDIS_SAVE_RULES, &draft.values[save], Lines::Replace)
            .unwrap_or_else(|_| unreachable!("Invariant: Redis's save rules are valid"));
    }
}

/// For CONFIG REWRITE: whether a file without a line for this directive needs one, so that the next start
/// keeps what this server keeps. `None` for all directives but those two.
pub(super) fn needs_line(config: &Config, name: &str) -> Option<bool> {
    let settings = config.settings();
    let has_rules = !settings.save_points().is_empty();
    match name {
        "save" => Some(has_rules || !settings.raft() && !settings.appendonly()),
        "appendonly" => {
            let is_implied_off = settings.raft() || has_rules || config.is_given("save");
            // An included file may have another value.
            Some(config.is_given(name) || settings.appendonly() && is_implied_off)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::set;
    use crate::rewrite::rewrite;
    use crate::settings::Origin;
    use crate::tests::{config_of, scratch};

    use super::*;

    const REDIS: &str = "3600 1 300 100 60 10000";

    fn kept(config: &Config) -> [String; 3] {
        ["appendonly", "appendfsync", "save"]
            .map(|name| String::from_utf8(config.get(name).unwrap()).unwrap())
    }

    #[test]
    fn a_server_keeps_a_journal_unless_it_is_told_otherwise() {
        for (args, journal, rules) in [
            (&[][..], "yes", ""),
            (&["--appendonly", "yes"], "yes", ""),
            (&["--appendonly", "no"], "no", REDIS),
            (&["--save", "60 1"], "no", "60 1"),
            (&["--save", ""], "no", ""),
            (&["--save", "", "--appendonly", "no"], "no", ""),
            (&["--save", "60 1", "--appendonly", "yes"], "yes", "60 1"),
            (&["--raft", "yes"], "no", ""),
            (&["--raft", "yes", "--appendonly", "no"], "no", ""),
        ] {
            assert_eq!(kept(&config_of(args)), [journal, "always", rules], "{args:?}");
        }
    }

    #[test]
    fn the_start_after_a_rewrite_keeps_the_same() {
        let included = scratch("kept-included.conf", "appendonly no\n");
        let include = format!("include {}\n", included.display());
        let files =
            ["", "appendonly no\n", "appendonly yes\n", "save 60 1\n", "save \"\"\n", &include];
        let options = [&[][..], &["--save", ""], &["--appendonly", "no"], &["--raft", "yes"]];
        let changes = [
            ["hz", "11"],
            ["appendonly", "no"],
            ["appendonly", "yes"],
            ["save", ""],
            ["save", "9 9"],
        ];
        for file in files {
            for (options, change) in options.iter().flat_map(|all| changes.map(|one| (all, one))) {
                let path = scratch("kept.conf", file);
                let path = path.to_str().unwrap();
                let config = config_of(&[&[path], *options].concat());
                config.on_change(&["appendonly"], |_| Ok(()));
                set(&config, &change.map(str::as_bytes), Origin::Local).unwrap();
                rewrite(&config, &[]).unwrap();
                assert_eq!(
                    kept(&config_of(&[path])),
                    kept(&config),
                    "{file} {options:?} {change:?}"
                );
            }
        }
    }
}
