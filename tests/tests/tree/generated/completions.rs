//! Completions for bash, zsh and fish, from the tables of options and directives.
//!
//! bash and zsh read the options of `holdfast-lock` from its `--help`.

use holdfast_config::directive::{Directive, Kind};
use holdfast_config::help::{FLAGS, wrap};

use super::NOTICE;
use super::directives::sections;

const BASH: &str = r#"
_holdfast() {
    local program=$1 current=$2 previous=$3 index words
    COMPREPLY=()
    if [[ ${program##*/} == holdfast-lock ]]; then
        for ((index = 1; index < COMP_CWORD; index++)); do
            if [[ ${COMP_WORDS[index]} == -- ]]; then
                # What follows is the command that runs under the lock.
                declare -F _command_offset >/dev/null && _command_offset $((index + 1))
                return
            fi
        done
        [[ $current == -* ]] || return
        words=$("$program" --help 2>/dev/null | sed -nE 's/^ +(-[a-zA-Z], )?(--[a-z-]+).*/\2/p')
    elif [[ $current == -* ]]; then
        words=$(_holdfast_server_options)
    else
        words=$(_holdfast_server_values "$previous")
    fi
    mapfile -t COMPREPLY < <(compgen -W "$words" -- "$current")
}

complete -o bashdefault -o default -F _holdfast holdfast-server holdfast-lock
"#;

const ZSH: &str = r#"
case $service in
    holdfast-lock)
        if (( ${words[(I)--]} && ${words[(i)--]} < CURRENT )); then
            # What follows "--" is the command that runs under the lock.
            local at=${words[(i)--]}
            shift at words
            (( CURRENT -= at ))
            _normal
        else
            _arguments --
        fi
        ;;
    holdfast-server)
        if [[ $PREFIX == -* ]]; then
            _describe -o option server_options
        else
            _files
        fi
        ;;
esac
"#;

/// An option or a directive, as a shell offers it.
struct Candidate {
    name: &'static str,
    short: Option<char>,
    summary: &'static str,
    takes_value: bool,
    /// The values to choose from, separated by spaces. Empty if they cannot be listed.
    values: String,
}

fn values(row: &Directive) -> String {
    match row.kind {
        Kind::YesNo => "yes no".to_owned(),
        Kind::OneOf(words) | Kind::FlagWords(words) => {
            words.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(" ")
        }
        _ => String::new(),
    }
}

fn candidates() -> Vec<Candidate> {
    let flags = FLAGS.iter().map(|flag| Candidate {
        name: flag.name,
        short: flag.short,
        summary: flag.summary(),
        takes_value: !flag.argument.is_empty(),
        values: String::new(),
    });
    let directives = sections().flat_map(|(_, rows)| rows).map(|row| Candidate {
        name: row.name,
        short: None,
        summary: row.summary(),
        takes_value: true,
        values: values(row),
    });
    flags.chain(directives).collect()
}

/// One word in single quotes, which zsh and fish read alike.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

pub(super) fn bash() -> String {
    let all = candidates();
    let names: Vec<_> = all.iter().map(|option| format!("--{}", option.name)).collect();
    let mut text = format!(
        "# shellcheck shell=bash\n# Completion for holdfast-server and holdfast-lock in bash.\n\
         # {NOTICE}\n\n_holdfast_server_options() {{\n    echo {}\n}}\n\n\
         _holdfast_server_values() {{\n    case $1 in\n",
        wrap(&names.join(" "), 90).join(" \\\n        ")
    );
    for option in all.iter().filter(|option| !option.values.is_empty()) {
        text += &format!("        --{}) echo {} ;;\n", option.name, option.values);
    }
    text + "    esac\n}\n" + BASH
}

pub(super) fn zsh() -> String {
    let mut text = format!(
        "#compdef holdfast-server holdfast-lock\n# {NOTICE}\n\nlocal -a server_options=(\n"
    );
    for option in candidates() {
        text += &format!("    {}\n", quote(&format!("--{}:{}", option.name, option.summary)));
    }
    text + ")\n" + ZSH
}

pub(super) fn fish() -> String {
    let mut text = format!("# Completion for holdfast-server in fish.\n# {NOTICE}\n\n");
    for option in candidates() {
        text += "complete --command holdfast-server";
        if let Some(letter) = option.short {
            text += &format!(" --short-option {letter}");
        }
        text += &format!(" --long-option {}", option.name);
        if !option.values.is_empty() {
            text += &format!(" --exclusive --arguments {}", quote(&option.values));
        } else if option.takes_value {
            text += " --require-parameter";
        }
        text += &format!(" --description {}\n", quote(option.summary));
    }
    text
}
