//! Answers pops and blocking commands across groups without a program, where one group or mere reads tell.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_engine::Reply;
use holdfast_engine::command::Group;
use holdfast_engine::handler::Spread;
use holdfast_engine::host::Alone;

use super::interpret::run_on_nothing;
use crate::entry::outcome::{Outcome, Refusal};
use crate::groups::map::Map;
use crate::groups::table::Cluster;
use crate::router::job::{Form, Job};
use crate::router::session::Access;

impl Cluster {
    /// The outcome of a job on keys of several groups; `None` if it needs a program.
    ///
    /// A command may wait although a key has just appeared, because it looks again once it has its place.
    pub(crate) async fn shortcut(
        self: &Arc<Self>,
        job: &Job<'_>,
        map: &Map,
    ) -> Result<Option<Outcome>, Refusal> {
        let (Form::Command, [call]) = (job.form, &job.calls[..]) else { return Ok(None) };
        let (row, blocks) = (call.row, self.machine.blocks(call.row, &call.args));
        let narrowed = |keeps: &dyn Fn(usize, &[u8]) -> bool| {
            let args = row.narrowed(&call.args, keeps);
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            job.encode(|items| items.command(call.db, job.touch, &args))
        };
        let places: Vec<_> = job.needs.slots.iter().map(|slot| map.place_of(*slot)).collect();
        if row.group == Group::Stream {
            let mut wait = None;
            for place in
                BTreeSet::from_iter(places).into_iter().filter(|_| blocks && !row.is_write())
            {
                let item = narrowed(&|_, key| map.place_of(job.slot_of(key)) == place);
                match self.run_one(Access::Write, item).await? {
                    outcome @ Outcome::Wait(_) => wait = Some(outcome),
                    _ => return Ok(None),
                }
            }
            return Ok(wait);
        }
        let mut keys = Vec::new();
        row.each_named_key(&call.args, |key| keys.push(key));
        if row.spread == Spread::AnyKey {
            // Later keys do not matter if one of the first ones has an element.
            let count = places.iter().take_while(|place| **place == places[0]).count();
            if !row.accepts(call.args.len() - keys.len() + count) {
                return Ok(None);
            }
            match self.run_one(Access::Write, narrowed(&|nth, _| nth < count)).await? {
                Outcome::Wait(_) | Outcome::Reply { reply: Reply::Nil | Reply::NilArray, .. } => {}
                outcome => return Ok(Some(outcome)),
            }
            keys.drain(..count);
        } else {
            // The source of a move.
            keys.truncate(1);
        }
        // The version of an absent key is odd.
        if blocks
            && self
                .watch(call.db, &keys)
                .await
                .is_ok_and(|all| all.iter().all(|of| of.version & 1 == 1))
        {
            let kept =
                run_on_nothing(self.home.surroundings.engine(), call, self.home.clock(), &Alone);
            return Ok(Some(kept.wait.map_or(kept.reply.into(), Outcome::Wait)));
        }
        Ok(None)
    }
}
