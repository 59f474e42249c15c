//! The time at which a replica runs a command of its source.
//!
//! The source deletes a key that has expired, and sends a DEL for it. So every key that a replica
//! still stores was alive when the source ran the command, however late the command arrives.
//! Invariant: a command of the source never finds one of its keys expired.

use crate::command::{Args, Group};
use crate::context::Context;
use crate::engine::Engine;
use crate::handler::options::ExpiryForm;
use crate::time::{ClockMillis, Date, DateOffset};
use crate::transaction::Step;
use crate::value::integer_text;

/// How a source sends the times at which keys expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceTime {
    /// As points in time. It ran the commands after this one, so their expiries are later.
    After(Date),
    /// As its clients have sent them, often counted from now. Redis 5 and 6 do so.
    Relative,
}

impl Engine {
    /// The time at which to run a command or transaction of the source: that of `context`, or an
    /// earlier one.
    #[must_use]
    pub fn time_for(
        &self,
        steps: &[Step<'_>],
        source: SourceTime,
        context: Context,
    ) -> ClockMillis {
        let now = context.now;
        let offset = self.keyspace().date_offset();
        let adjusts = context.rules().adjusts_source_time;
        // Commands on streams store when entries were delivered, so they must not run too early.
        // They set no expiry.
        let is_of_stream = |step: &Step<'_>| step.row.group == Group::Stream;
        let mut at = match source {
            // SET would delete its key if its expiry had passed, though a renewal may follow.
            SourceTime::Relative => match steps {
                [Step { row, args, .. }] if adjusts && row.group == Group::String => {
                    let options = args.get(3..).unwrap_or_default();
                    instants(absolute_options(options), offset)
                        .map(just_before)
                        .fold(now, ClockMillis::min)
                }
                _ => now,
            },
            SourceTime::After(_) if steps.iter().all(is_of_stream) => now,
            SourceTime::After(earliest) if adjusts && steps.iter().any(is_of_stream) => {
                let others = steps.iter().filter(|step| !is_of_stream(step));
                others
                    .filter_map(|step| self.latest_for(step, offset.time(earliest)))
                    .fold(now, ClockMillis::min)
            }
            SourceTime::After(earliest) => offset.time(earliest).min(now),
        };
        for Step { row, args, db } in steps {
            // A command whose keys cannot be found fails when it runs.
            let _ = row.each_key(args, |index, _| {
                if let Some(expiry) = self.keyspace().stored_expiry(*db, args[index]) {
                    at = at.min(just_before(expiry));
                }
            });
        }
        at
    }

    /// The latest time at which no expiry has passed that a step sets, or that the fields of its
    /// keys have. The source ran it after `earliest`, so expiries up to then had passed there, too.
    fn latest_for(&self, step: &Step<'_>, earliest: ClockMillis) -> Option<ClockMillis> {
        let Step { row, args, db } = step;
        if (row.reads_unnamed)(args).is_some() {
            return Some(earliest);
        }
        let after_key = row.deadline.zip(args.get(2).copied());
        let offset = self.keyspace().date_offset();
        let given = instants(after_key.into_iter().chain(absolute_options(args)), offset);
        let mut expiries: Vec<ClockMillis> = given.filter(|at| *at > earliest).collect();
        let _ = row.each_key(args, |index, _| {
            expiries.extend(self.keyspace().stored_field_expiry(*db, args[index]));
        });
        expiries.into_iter().min().map(|first| just_before(first).max(earliest))
    }
}

/// The values that follow EXAT or PXAT.
fn absolute_options<'a>(args: Args<'a>) -> impl Iterator<Item = (ExpiryForm, &'a [u8])> {
    args.windows(2).filter_map(|pair| {
        Some((ExpiryForm::of_option(pair[0]).filter(|form| form.is_absolute())?, pair[1]))
    })
}

/// The points in time that are valid among these.
fn instants<'a>(
    given: impl Iterator<Item = (ExpiryForm, &'a [u8])>,
    offset: DateOffset,
) -> impl Iterator<Item = ClockMillis> {
    let epoch = ClockMillis(0);
    given
        .filter_map(move |(form, text)| form.instant(integer_text(text)?, epoch, offset))
        .filter(move |at| *at > epoch)
}

fn just_before(at: ClockMillis) -> ClockMillis {
    ClockMillis(at.0.saturating_sub(1))
}
