//! Claims whose dead letters go to another slot. They cost the letters, not the stream that takes them.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_engine::across::{Expiry, Loan, Part};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::record::Value;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::transaction::Watch;
use holdfast_engine::value::Object;
use holdfast_engine::value::stream::StreamId;
use holdfast_engine::{CommandError, Reply};

use super::calls::{Calls, Halt, Task};
use crate::entry::multi::program::{Kept, Work};
use crate::request::job::Call;

impl Calls<'_> {
    /// Runs a command that may send dead letters.
    pub(super) fn run_burying(&mut self, call: &Call<'_>) -> Result<Kept, Halt> {
        let (job, mut places) = (self.job, BTreeSet::new());
        call.row
            .each_named_key(&call.args, |key| _ = places.insert(self.place_of(job.slot_of(key))));
        let tasks =
            places.iter().map(|place| Task::new(*place, Work::Letters {}, Some(call.clone())));
        let targets =
            self.round(tasks.collect())?.into_iter().map(|kept| kept.decoded::<Vec<Bytes>>());
        let targets = targets.collect::<Result<Vec<_>, _>>()?;
        let targets: BTreeSet<&[u8]> = targets.iter().flatten().map(Bytes::as_ref).collect();
        let [host] = Vec::from_iter(places)[..] else {
            // Streams that share MAXCOUNT or MAXSIZE are read in one group.
            return self.run_together(call, &Vec::from_iter(targets));
        };
        let ask = |key: &&[u8]| {
            let mut task = Task::new(self.place_of(job.slot_of(key)), Work::Takes {}, None);
            task.watches.push(Watch { db: call.db, key: key.to_vec(), version: 0 });
            task
        };
        for task in targets.iter().map(ask).collect::<Vec<_>>() {
            if self.step(task)?.reply != Reply::Bool(true) {
                // The command needs the value itself to tell what is wrong with it.
                return self.run_together(call, &Vec::from_iter(targets));
            }
        }
        let foreign = targets.into_iter().filter(|key| self.place_of(job.slot_of(key)) != host);
        let loans = foreign.map(|key| Loan::of(call.db, key, Expiry::Exact)).collect();
        let mut ran = self.step(Task::new(host, Work::Bury { loans }, Some(call.clone())))?;
        let additions =
            additions(self.engine, &std::mem::take(&mut ran.loans)).map_err(Halt::Failed)?;
        let calls: Vec<_> = additions
            .iter()
            .map(|args| Call::of(self.engine, call.db, args.iter().map(Vec::as_slice).collect()))
            .collect();
        self.replay(&calls.iter().map(|add| (job.slot_of(add.args[1]), add)).collect::<Vec<_>>())?;
        Ok(ran)
    }
}

/// One XADD for each entry of these streams.
fn additions(engine: &Engine, loans: &[Loan]) -> Result<Vec<Vec<Vec<u8>>>, CommandError> {
    let (staged, context, mut all) = (engine.stage(), Context::at(ClockMillis(0), 0), Vec::new());
    let part = Part { steps: &[], watches: &[], loans, context, host: &Alone };
    staged.finish_part(part, &mut Effects::new(EventClass::NONE))?;
    for Loan { db, key, .. } in loans {
        staged.look_at(*db, key, context.now, |record| {
            let Value::Object(Object::Stream(stream)) = record.value() else { return };
            for item in stream.entries.range(StreamId::MIN, StreamId::MAX) {
                let texts = item
                    .fields
                    .flat_map(<[_; 2]>::from)
                    .map(|of| of.text(&mut Default::default()).to_vec());
                all.push(
                    [b"XADD".to_vec(), key.to_vec(), b"*".to_vec()]
                        .into_iter()
                        .chain(texts)
                        .collect(),
                );
            }
        });
    }
    Ok(all)
}
