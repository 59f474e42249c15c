//! Compacts the record of a running script: calls that are much larger than the values they have left are
//! replaced by calls that store those values.
//!
//! The replacements are ordinary commands, and run here too. So encodings, and the versions that WATCH compares,
//! stay equal wherever the record is applied.

use std::collections::BTreeMap;

use super::Engine;
use crate::command::{Access, Args, Group, Scope};
use crate::context::Touch;
use crate::dump::journal::{Act, Call, Changes};
use crate::dump::{Sink, payload};
use crate::effects::{Effects, EventClass};
use crate::handler::Command;
use crate::handler::options::is;
use crate::keyspace::View;
use crate::record::{Record, Value, is_pinned};
use crate::time::DbIndex;
use crate::value::Object;

/// Bounds the memory of the analysis. Calls on more keys are compacted only as far back as these reach.
const KEYS_MAX: usize = 1 << 15;
/// A smaller gain is not worth the replacement of a key.
const GAIN_LEN_MIN: usize = 1024;

/// A key that recorded calls name.
#[derive(Default)]
struct NamedKey {
    /// Its element in [`Analysis::parents`].
    id: usize,
    /// The bytes of the calls whose first key it is.
    calls_len: usize,
    is_written: bool,
    /// Whether a call may have removed a lock of this name, which no replacement could overwrite.
    may_have_been_lock: bool,
}

/// The keys of a record's last calls. Keys that share a call form a set, whose calls are replaced together.
#[derive(Default)]
struct Analysis<'a> {
    /// The number of calls that stay, because the last of them may depend on any key.
    fixed: usize,
    keys: BTreeMap<(DbIndex, &'a [u8]), NamedKey>,
    /// A disjoint-set forest.
    parents: Vec<usize>,
}

impl<'a> Analysis<'a> {
    fn set_of(&self, mut id: usize) -> usize {
        while self.parents[id] != id {
            id = self.parents[id];
        }
        id
    }

    fn add(&mut self, row: &Command, db: DbIndex, args: &[&'a [u8]]) {
        let mut len: usize = args.iter().map(|arg| arg.len() + 1).sum();
        let mut joined = None;
        let _ = row.each_key(args, |index, access| {
            if access == Access::NotKey {
                return;
            }
            let key = self.keys.entry((db, args[index])).or_insert_with(|| {
                let id = self.parents.len();
                self.parents.push(id);
                NamedKey { id, ..NamedKey::default() }
            });
            key.calls_len += std::mem::take(&mut len);
            key.is_written |= !matches!(access, Access::Read | Access::Look);
            key.may_have_been_lock |=
                row.group != Group::String || matches!(access, Access::Delete | Access::Take);
            let id = key.id;
            let own = self.set_of(id);
            let other = joined.unwrap_or(own);
            let root = own.min(other);
            for member in [id, own, other] {
                self.parents[member] = root;
            }
            joined = Some(root);
        });
    }

    /// For each set, whether its values are much smaller than its calls.
    fn sets_to_replace(&self, view: &View<'_>) -> Vec<bool> {
        let mut calls_lens = vec![0; self.parents.len()];
        for key in self.keys.values() {
            calls_lens[self.set_of(key.id)] += key.calls_len;
        }
        let mut budgets: Vec<_> = calls_lens.iter().map(|len| Some(len / 3 * 2)).collect();
        for ((db, name), key) in self.keys.iter().filter(|(_, key)| key.is_written) {
            let budget = &mut budgets[self.set_of(key.id)];
            *budget = budget.and_then(|budget| {
                let budget = budget.checked_sub(GAIN_LEN_MIN + name.len())?;
                let Some(record) = view.stored(*db, name) else { return Some(budget) };
                if is_pinned(record)
                    || record.has_due_part(view.now())
                    || record.free_effort() > budget
                {
                    return None;
                }
                budget.checked_sub(record.memory_len())
            });
        }
        budgets.iter().map(Option::is_some).collect()
    }
}

/// Whether a call reads and changes nothing but the values of the keys that it names.
fn is_confined(row: &Command, args: Args<'_>) -> bool {
    matches!(row.scope, Scope::Keys | Scope::Free)
        && row.group != Group::Lock
        && (row.reads_unnamed)(args).is_none()
        && !(row.lease.is_some() && args.iter().any(|arg| is(arg, "LEASE")))
}

/// The bytes of a string; `None` for another type.
fn text_of(record: &Record) -> Option<Vec<u8>> {
    match record.value() {
        Value::Integer(number) => Some(number.to_string().into_bytes()),
        Value::String(text) => Some(text.to_vec()),
        Value::Object(Object::String(text)) => Some(text.to_vec()),
        Value::Object(_) => None,
    }
}

impl Engine {
    /// Returns calls that leave the same data as `changes`, which are those of `view` so far.
    #[cold]
    pub(super) fn compact(&self, mut changes: Changes, view: &mut View<'_>) -> Changes {
        let analysis = self.analyze(&changes);
        let is_replaced = analysis.sets_to_replace(view);
        if !is_replaced.contains(&true) {
            return changes;
        }
        let is_replaced = |key: &NamedKey| is_replaced[analysis.set_of(key.id)];
        let selected = view.db();
        let mut values = Changes::default();
        let mut keys = analysis.keys.iter().filter(|(_, key)| key.is_written && is_replaced(key));
        let has_all_values = keys.all(|((db, name), key)| {
            view.select(*db);
            self.store_again(name, key, view, &mut values)
        });
        view.select(selected);
        if has_all_values {
            let mut staying = Vec::new();
            changes.each(|facts, args, _| {
                let mut stays = true;
                if staying.len() >= analysis.fixed
                    && facts.act == Act::Command
                    && let Some(row) = self.table.row_of(args)
                {
                    row.each_named_key(args, |name| {
                        stays = !is_replaced(&analysis.keys[&(facts.db, name)])
                    });
                }
                staying.push(stays);
            });
            changes.retain(&staying);
        }
        changes.append(&values);
        changes
    }

    fn analyze<'a>(&self, changes: &'a Changes) -> Analysis<'a> {
        let mut analysis = Analysis::default();
        let mut count = 0;
        changes.each(|facts, args, _| {
            count += 1;
            // An expiry removes only what was there before the script, so it depends on no call.
            if facts.act == Act::Expiry {
                return;
            }
            let row = self.table.row_of(args).filter(|_| facts.act == Act::Command);
            match row.filter(|row| is_confined(row, args) && analysis.keys.len() < KEYS_MAX) {
                Some(row) => analysis.add(row, facts.db, args),
                None => analysis = Analysis { fixed: count, ..Analysis::default() },
            }
        });
        analysis
    }

    /// Stores a key's value again, and adds the calls for that to `values`. Returns whether it could.
    fn store_again(
        &self,
        name: &[u8],
        key: &NamedKey,
        view: &mut View<'_>,
        values: &mut Changes,
    ) -> bool {
        let record = view.peek(name);
        let expiry = record.and_then(Record::own_expiry).map(|at| view.date_of(at).0.to_string());
        let text = record.and_then(text_of);
        let dump = record
            .filter(|_| text.is_none())
            .map(|record| payload::dump_into(record, Sink::plain().with_dates(view.date_offset())));
        let mut calls: Vec<Vec<&[u8]>> = Vec::new();
        calls.extend(text.as_deref().map(|text| vec![b"SET", name, text]));
        calls.extend(dump.as_deref().map(|dump| vec![b"RESTORE", name, b"0", dump, b"REPLACE"]));
        calls.extend(expiry.as_deref().map(|at| vec![b"PEXPIREAT", name, at.as_bytes()]));

        // Feeds, replicas and the clients of this node have been told of the original calls.
        let quiet = &mut Effects::new(EventClass::NONE);
        let has_run = calls.iter().all(|args| {
            self.table.row_of(args).is_some_and(|row| self.call(row, args, view, quiet).is_ok())
        });
        if !has_run {
            return false;
        }
        // Every member needs the deletion mark that WATCH compares. An expiry sets it too.
        if view.has_marked_deletion(name) && (expiry.is_none() || key.may_have_been_lock) {
            calls.splice(..0, [vec![b"SETNX", name, b""], vec![b"UNLINK", name]]);
        }
        for args in &calls {
            values.push(&Call {
                db: view.db(),
                seed: None,
                token: None,
                touch: Touch::Counts,
                args,
            });
        }
        true
    }
}
