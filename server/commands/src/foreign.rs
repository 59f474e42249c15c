//! Translates the commands that Redis and Valkey send to replicas and append-only files into forms
//! that clients may send.
//!
//! So the journal and the Raft log hold ordinary commands only.

use std::borrow::Cow;

use holdfast_engine::command::{Args, Group};
use holdfast_engine::dump::payload;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{ExpiryForm, is};
use holdfast_engine::keyspace::Newer;
use holdfast_engine::time::{ClockMillis, DateOffset};
use holdfast_engine::value::hash::FIELD_EXPIRY_MAX;
use holdfast_engine::value::integer_text;

use crate::stream::recorded;
use crate::translation::Translation;

/// The commands that do here what this one has done at another server; `None` if it does that
/// itself. The caller must have checked its arity. A translation needs no further one.
#[must_use]
pub fn translate<'a>(row: &Command, args: Args<'a>) -> Option<Translation<'a>> {
    let words = match (row.name, row.deadline) {
        ("xadd" | "xtrim", _) => return recorded::translate(args),
        // Another Holdfast's. Unlike a script, its commands run at the time that suits each.
        ("eval", _) => {
            let borrow = |words: Vec<&'a [u8]>| words.into_iter().map(Cow::from).collect();
            return Some(Translation(Newer::attempted(args)?.into_iter().map(borrow).collect()));
        }
        ("hsetex", _) => of_hsetex(args)?,
        ("restore" | "restore-asking", _) => {
            let index = if row.group == Group::Scripting { 2 } else { 3 };
            replacing(args, index, payload::downgrade(args[index]).ok()??.into())
        }
        (_, Some(form)) if row.group == Group::Hash => {
            replacing(args, 2, latest_instead(form, args[2])?)
        }
        _ => return None,
    };
    Some(Translation(vec![words]))
}

fn replacing<'a>(args: Args<'a>, index: usize, word: Cow<'a, [u8]>) -> Vec<Cow<'a, [u8]>> {
    let mut words: Vec<_> = args.iter().map(|word| Cow::from(*word)).collect();
    words[index] = word;
    words
}

/// The latest expiry of a field, if `text` is a later one. Valkey allows them beyond the year 4199.
fn latest_instead<'a>(form: ExpiryForm, text: &[u8]) -> Option<Cow<'a, [u8]>> {
    let latest = FIELD_EXPIRY_MAX.0 / form.instant(1, ClockMillis(0), DateOffset::NONE)?.0;
    (integer_text(text)? > latest).then(|| latest.to_string().into_bytes().into())
}

/// HSETEX without its conditions, which held at the other server, and with an expiry that is
/// allowed here.
fn of_hsetex(args: Args<'_>) -> Option<Vec<Cow<'_, [u8]>>> {
    let (mut words, mut is_changed) = (vec![Cow::from(args[0]), Cow::from(args[1])], false);
    let mut rest = &args[2..];
    while let [word, after @ ..] = rest {
        let form = ExpiryForm::of_option(word).filter(|form| form.is_absolute());
        let taken = if ["NX", "XX", "FNX", "FXX"].iter().any(|name| is(word, name)) {
            (rest, is_changed) = (after, true);
            continue;
        } else if let Some(latest) = form.and_then(|form| latest_instead(form, after.first()?)) {
            words.extend([Cow::from(*word), latest]);
            (rest, is_changed) = (&after[1..], true);
            continue;
        } else if is(word, "FIELDS") {
            let count = usize::try_from(integer_text(after.first()?)?).ok()?;
            count.checked_add(1)?.checked_mul(2)?
        } else {
            1
        };
        let (kept, after) = rest.split_at_checked(taken)?;
        words.extend(kept.iter().map(|word| Cow::from(*word)));
        rest = after;
    }
    is_changed.then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(line: &str) -> Option<String> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut lines = Vec::new();
        let row_of = |args: Args<'_>| crate::table().row_of(args).unwrap();
        let done = translate(row_of(&args), &args)?.each(|args| {
            assert_eq!(translate(row_of(args), args), None, "{line}");
            String::from_utf8(args.join(&b' ')).map(|line| lines.push(line))
        });
        done.unwrap();
        Some(lines.join("; "))
    }

    #[test]
    fn forms_of_masters_become_forms_of_clients() {
        for (theirs, ours) in [
            ("xadd x maxlen = 1 limit 9 5-0 limit 2", "xadd x maxlen = 1 5-0 limit 2"),
            ("xtrim x limit 0 minid 5-0 acked", "xtrim x minid 5-0 acked"),
            (
                "xadd x maxlen = 1 limit 9 idmp 7 8 5-0 f v",
                "xadd x maxlen = 1 5-0 f v; xidmprecord x 7 8 5-0",
            ),
            ("xadd x idmpauto p * f v", ""),
            ("hsetex h nx fxx pxat 5 fields 1 nx xx", "hsetex h pxat 5 fields 1 nx xx"),
            ("hsetex h fields 1 f v exat 99999999999999", "hsetex h fields 1 f v exat 70368744177"),
            (
                "hpexpireat h 9000000000000000000 lt fields 1 f",
                "hpexpireat h 70368744177663 lt fields 1 f",
            ),
        ] {
            assert_eq!(translated(theirs).as_deref(), Some(ours));
        }
        for same in [
            "xadd x maxlen ~ 1 limit 9 5-0 f v",
            "xadd x 5-0 limit 9",
            "eval return 1 k 1 0 del",
            "hsetex h fields 9 nx xx",
            "hsetex h fields 1 f v pxat",
            "hpexpireat h 70368744177663 fields 1 f",
            "pexpireat h 9000000000000000000",
        ] {
            assert_eq!(translated(same), None);
        }
    }
}
