//! Removes expired members before a write that would otherwise see them.
//!
//! The removal is a call of HSWEEP in the write's own record, so every replay finds the same members.

use smallvec::SmallVec;

use super::Engine;
use crate::command::{Access, Args};
use crate::effects::Effects;
use crate::handler::{Command, Handler};
use crate::keyspace::{LONG_STEPS, View};
use crate::reply::Reply;

const SWEEP: &str = "hsweep";

impl Engine {
    /// Sweeps the sets that a write is about to read, and those whose last member has expired. A command
    /// that changes a set removes its expired members by itself.
    #[inline(never)]
    pub(super) fn sweep_members(
        &self,
        row: &Command,
        args: Args<'_>,
        view: &mut View<'_>,
        effects: &mut Effects,
    ) {
        if !matches!(row.handler, Handler::Write(_)) || row.name == SWEEP {
            return;
        }
        let (mut keys, mut steps) = (SmallVec::<&[u8], 2>::new(), 0);
        // If a count is malformed, the handler returns an error and accesses no key.
        let _ = row.each_key(args, |index, access| {
            if access != Access::NotKey
                && let Some(record) = view.stored(view.db(), args[index])
                && (record.is_emptied(view.now())
                    || access == Access::Read && record.has_expired_members(view.now()))
            {
                keys.push(args[index]);
                steps += record.free_effort();
            }
        });
        let mut sweep_all = || keys.iter().for_each(|key| self.sweep(key, view, effects));
        if steps < LONG_STEPS { sweep_all() } else { self.keyspace.stalls().run(sweep_all) }
    }

    fn sweep(&self, key: &[u8], view: &mut View<'_>, effects: &mut Effects) {
        let args = &[SWEEP.as_bytes(), key];
        let row = self.table.row_of(args).expect("Invariant: an engine with sets can sweep them");
        // One call removes only a part. If changes are refused, so is the write that follows.
        while matches!(self.call_in_view(row, args, view, effects), Ok(Reply::Integer(1..))) {}
    }
}
