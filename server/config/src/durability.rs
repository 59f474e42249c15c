//! Keeps CONFIG SET and CONFIG REWRITE true to the [implied](super::implied) values of `appendonly` and `save`.

use std::sync::atomic::Ordering::Relaxed;

use super::config::Config;

/// For a CONFIG SET of these names and values: whether it turns the journal off on a server that was never told
/// anything of `save`. Redis's rules then apply, as they would at a start.
pub(super) fn implies_rules<'a>(
    config: &Config,
    pairs: impl Iterator<Item = (&'a str, &'a [u8])>,
) -> bool {
    let mut ends_journal = false;
    for (name, value) in pairs {
        if name == "save" {
            config.has_set_save.store(true, Relaxed);
        }
        ends_journal |= name == "appendonly" && value.eq_ignore_ascii_case(b"no");
    }
    ends_journal && !config.is_told_of_save() && !config.settings().raft()
}

/// For CONFIG REWRITE: whether a file without a line for this directive needs one, so that the next start
/// keeps what this server keeps. `None` for all directives but those two.
pub(super) fn needs_line(config: &Config, name: &str) -> Option<bool> {
    let settings = config.settings();
    let has_rules = !settings.save_points().is_empty();
    match name {
        "save" => {
            // Without the line, a dump beside the journal would follow Redis's rules.
            let is_off = !settings.appendonly() || config.has_set_save.load(Relaxed);
            Some(has_rules || !settings.raft() && is_off)
        }
        "appendonly" => {
            let is_implied_off = settings.raft() || has_rules || config.is_told_of_save();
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
    fn ending_the_journal_brings_the_rules_of_redis_unless_save_was_set() {
        for (first, rules) in [(["hz", "11"], REDIS), (["save", ""], "")] {
            let config = config_of(&[]);
            config.on_change(&["appendonly"], |_| Ok(()));
            for change in [first, ["appendonly", "no"]] {
                set(&config, &change.map(str::as_bytes), Origin::Local).unwrap();
            }
            assert_eq!(kept(&config), ["no", "always", rules]);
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
                let may_be_told = config_of(&[path]).is_told_of_save() || config.settings().raft();
                assert!(change[0] != "save" || may_be_told, "{file} {options:?} {change:?}");
                assert_eq!(
                    kept(&config_of(&[path])),
                    kept(&config),
                    "{file} {options:?} {change:?}"
                );
            }
        }
    }
}
