//! CONFIG GET and CONFIG SET, as pure functions of the arguments after the subcommand.
//!
//! CONFIG SET applies all pairs or none: it parses all values, stores them, then runs the hooks. If
//! a value or a hook is rejected, the old values are restored.

use std::sync::Arc;

use holdfast_engine::error::CommandError;
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::value::glob::{Case, glob_matches};

use super::config::{Config, Hook};
use super::directive::{Change, Class};
use super::load::default_of;
use super::settings::Origin;
use super::table::{find, rows};
use super::value::{Lines, Value};
use super::words;
use super::{durability, implied};

/// `CONFIG GET pattern [pattern …]`: a map of names and values. An alias is returned under its own
/// name.
///
/// # Errors
/// Without a pattern.
pub fn get(config: &Config, patterns: &[&[u8]]) -> CommandResult {
    if patterns.is_empty() {
        return Err(CommandError::wrong_arity("config|get"));
    }
    let mut found: Vec<(Vec<u8>, usize)> = Vec::new();
    let add = |name: &[u8], index: usize, found: &mut Vec<(Vec<u8>, usize)>| {
        if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
            found.push((name.to_vec(), index));
        }
    };
    for pattern in patterns {
        if !pattern.iter().any(|b| b"[*?".contains(b)) {
            // A full name is returned as it was typed, and finds hidden directives too.
            if let Some(index) = find(pattern) {
                add(pattern, index, &mut found);
            }
            continue;
        }
        let pattern = pattern.to_ascii_lowercase();
        for (index, row) in rows().iter().enumerate().filter(|(_, row)| !row.hidden) {
            // An alias that differs only in its hyphens is found by its full name only, as in
            // Redis.
            let alias = row.alias.filter(|alias| alias.replace('-', "_") != row.name);
            for name in std::iter::once(row.name).chain(alias) {
                if glob_matches(&pattern, name.as_bytes(), Case::Sensitive) {
                    add(name.as_bytes(), index, &mut found);
                }
            }
        }
    }
    let values = config.values.read();
    let pairs = found.into_iter().map(|(name, index)| {
        let value = rows()[index].print(&values[index]);
        (Reply::Bulk(name.into()), Reply::Bulk(value.into()))
    });
    Ok(Reply::Map(pairs.collect()))
}

/// One pair of a CONFIG SET.
struct Pair<'a> {
    /// The name as typed, in lower case.
    name: String,
    index: usize,
    value: &'a [u8],
}

/// `CONFIG SET name value [name value …]`: OK, or an error and nothing has changed.
///
/// # Errors
/// Redis's texts; see the tests.
pub fn set(config: &Config, args: &[&[u8]], client: Origin) -> CommandResult {
    if args.len() < 2 {
        return Err(CommandError::wrong_arity("config|set"));
    }
    let (pairs, []) = args.as_chunks::<2>() else {
        return Err(CommandError::SYNTAX);
    };
    let mut pairs = named(config, pairs, client)?;
    let _changing = config.changing.lock();
    if durability::implies_rules(config, pairs.iter().map(|pair| (&*pair.name, pair.value))) {
        let index = implied::index_of("save");
        pairs.push(Pair { name: "save".to_owned(), index, value: implied::REDIS_SAVE_RULES });
    }
    let before = config.values.read().clone();
    let mut after = before.clone();
    for pair in &pairs {
        after[pair.index] = read(pair, &after[pair.index])?;
    }
    let changed: Vec<&Pair> =
        pairs.iter().filter(|pair| before[pair.index] != after[pair.index]).collect();
    let hooks = hooks_of(config, &changed)?;
    store(config, &after, &changed);
    for (done, (hook, pair)) in hooks.iter().enumerate() {
        if let Err(reason) = (hook.run)(&config.settings) {
            store(config, &before, &changed);
            for (hook, _) in &hooks[..=done] {
                if let Err(reason) = (hook.run)(&config.settings) {
                    tracing::warn!("CONFIG SET could not be undone: {reason}");
                }
            }
            return Err(failed(&pair.name, &reason));
        }
    }
    for pair in changed {
        if let Class::Inert(why) = rows()[pair.index].class {
            tracing::warn!("CONFIG SET: '{}' has no effect here: {why}", pair.name);
        }
        if let Some(text) = rows()[pair.index].warning(pair.value) {
            tracing::warn!("CONFIG SET: {text}");
        }
    }
    Ok(Reply::Ok)
}

/// The pairs of a CONFIG SET, divided by scope.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Split {
    /// Names and values of directives that all members of the cluster share.
    pub shared: Vec<Vec<u8>>,
    /// Names and values of directives that each node has for itself.
    pub own: Vec<Vec<u8>>,
    /// Those of `own` that the other members get too, as CONFIG GET would show them.
    pub spread: Vec<[Vec<u8>; 2]>,
}

/// Validates the pairs of a CONFIG SET without storing any.
///
/// # Errors
/// As [`set`], except for errors of hooks.
pub fn split(config: &Config, args: &[&[u8]], client: Origin) -> Result<Split, CommandError> {
    let (pairs, []) = args.as_chunks::<2>() else {
        return Err(CommandError::SYNTAX);
    };
    let values = config.values.read().clone();
    let mut split = Split::default();
    for pair in named(config, pairs, client)? {
        let row = rows()[pair.index];
        let value = read(&pair, &values[pair.index])?;
        if row.is_spread() {
            // Of a name and its alias, the later one wins.
            split.spread.retain(|[name, _]| name != row.name.as_bytes());
            split.spread.push([row.name.into(), row.print(&value)]);
        }
        let side = if row.shared { &mut split.shared } else { &mut split.own };
        side.push(pair.name.into_bytes());
        side.push(pair.value.to_vec());
    }
    Ok(split)
}

fn failed(name: &str, reason: &str) -> CommandError {
    CommandError::new(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    ))
}

/// Looks up the directives and checks that they may be changed at all.
fn named<'a>(
    config: &Config,
    pairs: &[[&'a [u8]; 2]],
    client: Origin,
) -> Result<Vec<Pair<'a>>, CommandError> {
    let mut found: Vec<Pair> = Vec::with_capacity(pairs.len());
    for [typed, value] in pairs {
        let name = String::from_utf8_lossy(typed).into_owned();
        let Some(index) = find(typed) else {
            return Err(CommandError::new(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            )));
        };
        match rows()[index].change {
            Change::Immutable => return Err(failed(&name, "can't set immutable config")),
            Change::Protected if !config.settings.enable_protected_configs().admits(client) => {
                return Err(failed(&name, "can't set protected config"));
            }
            _ => {}
        }
        let lower = name.to_ascii_lowercase();
        // Compare names, not directives: a name and its alias may both be set, and the later one
        // wins.
        if found.iter().any(|pair| pair.name == lower) {
            return Err(failed(&name, "duplicate parameter"));
        }
        found.push(Pair { name: lower, index, value });
    }
    Ok(found)
}

fn read(pair: &Pair, before: &Value) -> Result<Value, CommandError> {
    let row = rows()[pair.index];
    let pieces;
    let arguments: Vec<&[u8]> = if row.kind.takes_several() && !pair.value.is_empty() {
        pieces = words::split(pair.value)
            .ok_or_else(|| failed(&pair.name, "Unbalanced quotes in configuration line"))?;
        pieces.iter().map(Vec::as_slice).collect()
    } else {
        vec![pair.value]
    };
    let value = row
        .read(&arguments, before, Lines::Replace)
        .map_err(|reason| failed(&pair.name, &reason))?;
    match row.class {
        Class::Refused(instead) if value != default_of(row) => Err(failed(&pair.name, instead)),
        _ => Ok(value),
    }
}

/// The hooks of the changed directives, each once, with the pair that an error is attributed to.
fn hooks_of<'a>(
    config: &Config,
    changed: &[&'a Pair<'a>],
) -> Result<Vec<(Arc<Hook>, &'a Pair<'a>)>, CommandError> {
    let all = config.hooks.read();
    let mut found: Vec<(Arc<Hook>, &Pair)> = Vec::new();
    for pair in changed {
        let row = rows()[pair.index];
        let mut any = false;
        for hook in all.iter().filter(|hook| hook.names.contains(&row.name)) {
            any = true;
            if !found.iter().any(|(known, _)| Arc::ptr_eq(known, hook)) {
                found.push((Arc::clone(hook), pair));
            }
        }
        if row.change == Change::ByHook && !any {
            return Err(failed(&pair.name, "it cannot be changed while the server runs"));
        }
    }
    Ok(found)
}

/// Puts the changed values into force, under one lock.
fn store(config: &Config, values: &[Value], changed: &[&Pair]) {
    let mut current = config.values.write();
    // Commands read each setting by itself. None may see a new limit or policy while all keys are
    // evictable only for that moment: patterns come first, and their absence last.
    let mut changed = changed.to_vec();
    changed.sort_by_key(|pair| match &values[pair.index] {
        Value::Patterns(list) if list.is_empty() => 2,
        Value::Patterns(_) => 0,
        _ => 1,
    });
    for pair in changed {
        current[pair.index] = values[pair.index].clone();
        config.settings.store(rows()[pair.index].name, &values[pair.index]);
    }
}

/// `CONFIG HELP`.
#[must_use]
pub fn help() -> Reply {
    Reply::Array(
        [
            "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "GET <pattern>",
            "    Return parameters matching the glob-like <pattern> and their values.",
            "SET <directive> <value>",
            "    Set the configuration <directive> to <value>.",
            "RESETSTAT",
            "    Reset statistics reported by the INFO command.",
            "REWRITE",
            "    Rewrite the configuration file.",
            "HELP",
            "    Prints this help.",
        ]
        .map(Reply::simple)
        .into(),
    )
}
