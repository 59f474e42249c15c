//! One Raft group's part of a transaction across groups.
//!
//! A step whose keys belong to one group runs there. A step on keys of several groups runs in the
//! coordinator, which borrows the other groups' keys and returns those that have changed. Each
//! function here locks its shards once, so no read sees a borrowed key or half of a part.

mod reach;
mod relocate;

use bytes::Bytes;

use crate::context::Context;
use crate::dump::DumpError;
pub use crate::dump::packed::Expiry;
use crate::dump::packed::{pack, unpack};
use crate::effects::{Effects, EventClass};
use crate::engine::Engine;
use crate::error::CommandError;
use crate::host::{Alone, Host};
use crate::keyspace::{Edit, LockMode, Plan, View};
use crate::record::{Record, Value, feed_of};
use crate::time::{ClockMillis, DbIndex};
use crate::transaction::{Replies, Step, Watch, add_feed_shards, may_run};
use crate::value::Object;

/// A key that its group lends to the coordinator, or gets back from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loan {
    /// Its database.
    pub db: DbIndex,
    /// The key.
    pub key: Bytes,
    /// Its encoded record, which is that of an absent key until the key has been read.
    pub record: Bytes,
}

impl Loan {
    /// A key that has not been read yet.
    #[must_use]
    pub fn of(db: DbIndex, key: &[u8], expiry: Expiry) -> Self {
        let record = pack(None, expiry, ClockMillis(0)).into();
        Self { db, key: Bytes::copy_from_slice(key), record }
    }
}

/// What one group does in a transaction.
#[derive(Clone, Copy)]
pub struct Part<'a> {
    /// The steps that run in this group.
    pub steps: &'a [Step<'a>],
    /// The watched keys of this group.
    pub watches: &'a [Watch],
    /// The keys that it lends, borrows or gets back.
    pub loans: &'a [Loan],
    /// The context of the steps.
    pub context: Context,
    /// Their host.
    pub host: &'a dyn Host,
}

impl Engine {
    /// Checks the watches and conditions of a part, and reads the keys that it lends. Changes
    /// nothing. Returns `None` if the transaction must not run.
    ///
    /// # Errors
    /// `BUSY …` if the shards could not be locked, and `EXECABORT …` if a condition cannot be checked.
    pub fn prepare_part(&self, part: Part<'_>) -> Result<Option<Vec<Loan>>, CommandError> {
        let mut view = self.view_of(part, LockMode::Read)?;
        let runs = may_run(part.steps, part.watches, &mut view)?;
        Ok(runs.then(|| part.loans.iter().map(|loan| read(loan, &mut view)).collect()))
    }

    /// Runs the coordinator's part with the keys that it has borrowed. Returns the replies, and the
    /// borrowed keys that have changed; `None` if a watch or a condition fails.
    ///
    /// # Errors
    /// As [`Engine::prepare_part`], or if a record is damaged. Nothing has changed then.
    pub fn decide_part(
        &self,
        part: Part<'_>,
        effects: &mut Effects,
    ) -> Result<Option<(Replies, Vec<Loan>)>, CommandError> {
        let records = records_of(part.loans, part.context.now)?;
        let mut view = self.view_of(part, LockMode::Write)?;
        if !may_run(part.steps, part.watches, &mut view)? {
            return Ok(None);
        }
        if records.iter().flatten().any(|record| feed_of(record).is_some()) {
            view.heed_feeds();
        }
        let mut quiet = Effects::new(EventClass::NONE);
        let mut before = Vec::with_capacity(records.len());
        for (loan, record) in part.loans.iter().zip(records) {
            store(loan, record, &mut view, &mut quiet);
            if let Some(record) = view.get_mut(&loan.key, &mut quiet) {
                // A write of the same value then shows as a change, which WATCH must see.
                record.set_version(0);
            }
            before.push(read(loan, &mut view));
        }
        let replies = self.run_in_view(part.steps, &mut view, effects).into_iter().collect();
        let mut changed = Vec::new();
        for loan in before {
            let after = read(&loan, &mut view);
            view.remove(&loan.key, &mut quiet);
            if after != loan {
                changed.push(after);
            }
        }
        effects.garbage.append(&mut quiet.garbage);
        Ok(Some((replies, changed)))
    }

    /// Stores the keys that a prepared part gets back, and runs its steps. The events of those
    /// keys are the coordinator's.
    ///
    /// # Errors
    /// As [`Engine::decide_part`].
    pub fn finish_part(
        &self,
        part: Part<'_>,
        effects: &mut Effects,
    ) -> Result<Replies, CommandError> {
        let records = records_of(part.loans, part.context.now)?;
        let mut view = self.view_of(part, LockMode::Write)?;
        let mut wake_ups = Effects::new(EventClass::NONE);
        for (loan, record) in part.loans.iter().zip(records) {
            view.feeding(&mut wake_ups, |view, effects| take_back(loan, record, view, effects));
        }
        effects.notices.append(&mut wake_ups.notices);
        effects.garbage.append(&mut wake_ups.garbage);
        Ok(self.run_in_view(part.steps, &mut view, effects).into_iter().collect())
    }

    /// Reads a key and its version. `None` if it takes more than `len_max` bytes of memory.
    ///
    /// # Errors
    /// As [`Engine::prepare_part`].
    pub fn copy_key(
        &self,
        key: &[u8],
        len_max: usize,
        context: Context,
    ) -> Result<Option<(Loan, u64)>, CommandError> {
        let plan = Plan::One(self.place(context.db, key));
        let mut view = View::lock(self.keyspace(), &plan, LockMode::Read, context, &Alone)?;
        let len_of = |record: &Record| match record.value() {
            Value::Object(object) => object.memory_len(),
            _ => record.memory_len(),
        };
        let fits = view.peek(key).is_none_or(|record| len_of(record) <= len_max);
        Ok(fits.then(|| {
            (read(&Loan::of(context.db, key, Expiry::Exact), &mut view), view.version(key))
        }))
    }

    fn view_of<'a>(&'a self, part: Part<'a>, mode: LockMode) -> Result<View<'a>, CommandError> {
        let lent = part.loans.iter().map(|loan| self.place(loan.db, &loan.key));
        let plan = match self.plan_of_transaction(part.steps, part.watches) {
            plan if part.loans.is_empty() => plan,
            Plan::Nothing => Plan::Some(lent.collect()),
            Plan::One(place) => Plan::Some(lent.chain([place]).collect()),
            Plan::Some(places) => Plan::Some(lent.chain(places).collect()),
            Plan::Db(_) | Plan::All => Plan::All,
        };
        let mut view = View::lock(self.keyspace(), &plan, mode, part.context, part.host)?;
        view.hold_feeds(|feeds, places| {
            add_feed_shards(feeds, part.steps, places);
            part.loans.iter().for_each(|loan| feeds.add_shards(loan.db, &loan.key, places));
        })?;
        Ok(view)
    }
}

fn records_of(loans: &[Loan], now: ClockMillis) -> Result<Vec<Option<Record>>, CommandError> {
    let record_of = |loan: &Loan| match unpack(&loan.record, now)? {
        // Only the shard of the loan's key gets locked.
        Some(record) if record.key() != loan.key => {
            Err(DumpError::Damaged("a record has another key's name"))
        }
        record => Ok(record),
    };
    let records: Result<_, _> = loans.iter().map(record_of).collect();
    records.map_err(|error| CommandError::new(format!("ERR a key of another group: {error}")))
}

fn read(loan: &Loan, view: &mut View<'_>) -> Loan {
    view.select(loan.db);
    let record = pack(view.peek(&loan.key), Expiry::of(&loan.record), view.now());
    Loan { record: record.into(), ..loan.clone() }
}

fn store(loan: &Loan, record: Option<Record>, view: &mut View<'_>, effects: &mut Effects) {
    view.select(loan.db);
    match record {
        Some(record) => view.put(record, effects),
        None => _ = view.remove(&loan.key, effects),
    }
}

/// Stores a key that was lent and has changed. Its events were the coordinator's, so change feeds get one that
/// says what has become of it.
fn take_back(loan: &Loan, mut record: Option<Record>, view: &mut View<'_>, effects: &mut Effects) {
    view.select(loan.db);
    if let Some(Object::Stream(lent)) = record.as_mut().and_then(Record::object_mut)
        && lent.feed.is_some()
    {
        // Commands change only the consumer groups of a feed. It may have got entries here meanwhile.
        view.edit(&loan.key, effects, |own| {
            if let Some(Object::Stream(own)) = own.object_mut() {
                own.groups = std::mem::take(&mut lent.groups);
            }
            Edit::Bookkeeping(())
        });
        return;
    }
    let (class, name) = match record.as_ref().map(Record::value) {
        None => (EventClass::NONE, "del"),
        Some(Value::Object(Object::List(_))) => (EventClass::LIST, "restore"),
        Some(Value::Object(Object::Set(_))) => (EventClass::SET, "restore"),
        Some(Value::Object(Object::Hash(_))) => (EventClass::HASH, "restore"),
        Some(Value::Object(Object::SortedSet(_))) => (EventClass::SORTED_SET, "restore"),
        Some(Value::Object(Object::Stream(_))) => (EventClass::STREAM, "restore"),
        Some(_) => (EventClass::STRING, "set"),
    };
    let is_change = record.is_some() || view.peek(&loan.key).is_some();
    store(loan, record, view, effects);
    if is_change {
        effects.event(class.with(EventClass::GENERIC), name, loan.db, &loan.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::StringValue;

    #[test]
    fn a_loan_with_the_record_of_another_key_is_refused() {
        let (record, now) = (Record::string(b"a", StringValue::Integer(1), None), ClockMillis(0));
        let packed = Bytes::from(pack(Some(&record), Expiry::Exact, now));
        let lent_as =
            |key: &'static str| [Loan { db: DbIndex(0), key: key.into(), record: packed.clone() }];
        assert!(records_of(&lent_as("a"), now).is_ok());
        assert!(records_of(&lent_as("b"), now).is_err());
    }
}
