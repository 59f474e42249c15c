//! The time for which a leader's data is ahead of its log: its records on their way, and what waits for
//! their commit.
//!
//! Records are numbered from 1 through all terms. Invariant: the log gets a prefix of a tenure's records,
//! in their order. So one number says which of them are committed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::thread::{self, ThreadId};
use std::time::Duration;

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};
use holdfast_engine::effects::Notice;
use holdfast_engine::time::ClockMillis;
use holdfast_raft::extra_time;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::LeaderId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::commits::{CommitWait, Commits, Progress, Rest};
use super::role::{CurrentRole, Role};
use crate::entry::record::{RecordRange, Tracked};

/// A follower that learns of a commit from the next entry applies the records while it syncs that entry. Slower records
/// would delay its answer.
const QUICK_REPLAY_NS_MAX: u64 = 200_000;

/// What a command sends to other clients once its record is committed.
#[derive(Default)]
pub(crate) struct DeferredEffects {
    pub(crate) notices: Vec<Notice>,
    pub(crate) tracked: Option<Tracked>,
    pub(crate) work: Vec<Box<dyn FnOnce() + Send>>,
}

impl DeferredEffects {
    fn memory_len(&self) -> usize {
        block_len(size_of::<Self>()) + block_len(self.notices.capacity() * size_of::<Notice>())
    }
}

/// The bytes that a record has allocated beyond its length.
fn spare_len(record: &Vec<u8>) -> usize {
    block_len(record.capacity()) - record.len()
}

/// The size of some records or proposals.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) count: usize,
    /// Bytes.
    pub(crate) len: usize,
}

/// The records for one entry.
pub(crate) struct Cut {
    pub(crate) mark: RecordRange,
    pub(crate) records: Vec<Vec<u8>>,
    /// The version by which they have run; `None` without records. Followers must apply them by the same rules.
    pub(crate) protocol: Option<u8>,
    /// No record so far has a later time.
    pub(crate) stamp: ClockMillis,
    /// Whether even a follower without clients should apply them as soon as they are committed.
    pub(crate) is_urgent: bool,
}

/// A batch of commands that is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Running {
    id: u64,
    /// None of its commands has an earlier time.
    began: ClockMillis,
    /// The version by which all its commands run, even if a newer one begins meanwhile.
    pub(crate) protocol: u8,
    ticket: Option<u64>,
    /// The thread that runs it, if it has a ticket.
    thread: Option<ThreadId>,
}

/// See [`Tenure::claim`].
pub(crate) struct Claim<'a> {
    waiting_len: &'a AtomicU64,
    len: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.waiting_len.fetch_sub(self.len, Relaxed);
    }
}

/// The place of a record. It is taken while the shards are locked, and filled once the reply is known.
struct Slot {
    began: ClockMillis,
    protocol: u8,
    record: Option<Vec<u8>>,
    held: Option<Box<DeferredEffects>>,
}

#[derive(Default)]
struct Outbox {
    running: Vec<Running>,
    batches: u64,
    /// The records that are in no entry yet.
    slots: VecDeque<Slot>,
    /// The number of the record before them.
    cut: u64,
    /// The first slots that are all filled.
    ready: Size,
    held: VecDeque<(u64, Box<DeferredEffects>)>,
    /// The last record and the bytes of each entry that is not committed.
    in_flight: VecDeque<(u64, usize)>,
    /// The spare bytes of the records in `slots`, and the memory of all deferred effects. If they counted toward
    /// `maxmemory`, the eviction of a small key would take more memory than it frees.
    overhead_len: usize,
    /// For `overhead_len`, and the records that are not committed. Once they are in the log, for the commands that
    /// wait for them.
    charge: Charge,
    slots_charge: Charge,
    held_charge: Charge,
}

/// One leader's run of commands ahead of its log, within one term.
pub(crate) struct Tenure {
    pub(crate) leader: LeaderId,
    /// Mixed with the sequence number of a command, it seeds what that draws.
    pub(crate) seed: u64,
    now_ms: AtomicI64,
    sequence: AtomicU64,
    /// The number of the last record.
    appended: AtomicU64,
    /// The number of the last record that has not marked the keys that it changes.
    unmarked: AtomicU64,
    /// The bytes of the records that are not committed.
    waiting_len: AtomicU64,
    /// How long the changes since the last cut have taken.
    replay_ns: AtomicU64,
    role: Arc<CurrentRole>,
    /// Whether the data may have a change that no record has.
    has_diverged: AtomicBool,
    outbox: Mutex<Outbox>,
    commits: Arc<Commits>,
}

impl Tenure {
    /// Begins on data that has this many records, this sequence number and this time.
    pub(crate) fn new(
        leader: LeaderId,
        role: Arc<CurrentRole>,
        (records, sequence): (u64, u64),
        now: ClockMillis,
    ) -> Self {
        Self {
            leader,
            seed: tasks::random(),
            now_ms: AtomicI64::new(now.0),
            sequence: AtomicU64::new(sequence),
            appended: AtomicU64::new(records),
            unmarked: AtomicU64::new(0),
            waiting_len: AtomicU64::new(0),
            replay_ns: AtomicU64::new(0),
            role,
            has_diverged: AtomicBool::new(false),
            outbox: Mutex::new(Outbox { cut: records, ..Outbox::default() }),
            commits: Commits::after(records),
        }
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// The time of commands. It never goes back.
    pub(crate) fn now(&self) -> ClockMillis {
        ClockMillis(self.now_ms.load(Acquire))
    }

    /// Sets the time forward to `now`, and returns it.
    pub(crate) fn advance(&self, now: ClockMillis) -> ClockMillis {
        if now > self.now() {
            self.now_ms.fetch_max(now.0, AcqRel);
        }
        self.now()
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Relaxed) + 1
    }

    /// Makes later sequence numbers greater than one that an entry of commands has used.
    pub(crate) fn pass_sequence(&self, sequence: u64) {
        self.sequence.fetch_max(sequence, Relaxed);
    }

    pub(crate) fn appended(&self) -> u64 {
        self.appended.load(Acquire)
    }

    pub(crate) fn waiting_len(&self) -> usize {
        self.waiting_len.load(Relaxed) as usize
    }

    /// Counts `len` bytes as waiting until the result is dropped, unless more than `most` wait already.
    /// So batches that run at the same time see one another before they have records.
    pub(crate) fn claim(&self, len: usize, most: usize) -> Option<Claim<'_>> {
        let add = |waiting: u64| (waiting <= most as u64).then_some(waiting + len as u64);
        self.waiting_len.try_update(Relaxed, Relaxed, add).ok()?;
        Some(Claim { waiting_len: &self.waiting_len, len: len as u64 })
    }

    /// The record that a command without changes must wait for, if its look-ups have met the record `marked`.
    pub(crate) fn seen_by(&self, marked: u64) -> u64 {
        marked.max(self.unmarked.load(Acquire)).min(self.appended())
    }

    /// Makes all reads wait for this record.
    pub(crate) fn note_unmarked(&self, number: u64) {
        self.unmarked.fetch_max(number, AcqRel);
    }

    /// Lets no further command run. The leader must then give up its term.
    pub(crate) fn close(&self) {
        self.role.advance(self.leader.term, Role::Resigning);
    }

    pub(crate) fn is_closed(&self) -> bool {
        !matches!(self.role.in_term(self.leader.term), Some(Role::Leading | Role::Draining))
    }

    /// As [`Tenure::close`], and the data must be loaded again.
    pub(crate) fn mark_diverged(&self) {
        self.has_diverged.store(true, Release);
        self.close();
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged.load(Acquire)
    }

    /// Admits a batch at the time `now`; `None` if the tenure is closed.
    pub(crate) fn begin(
        &self,
        now: ClockMillis,
        protocol: u8,
        ticket: Option<u64>,
    ) -> Option<Running> {
        let thread = ticket.map(|_| thread::current().id());
        let mut outbox = self.outbox();
        if !self.is_open() {
            return None;
        }
        outbox.batches += 1;
        let running =
            Running { id: outbox.batches, began: self.advance(now), protocol, ticket, thread };
        outbox.running.push(running);
        Some(running)
    }

    /// How many batches it has admitted.
    pub(crate) fn batches(&self) -> u64 {
        self.outbox().batches
    }

    /// Notes how long the changes of a batch have taken, which each follower repeats.
    pub(crate) fn note_replay(&self, replay_ns: u64) {
        self.replay_ns.fetch_add(replay_ns, Relaxed);
    }

    /// Ends a batch. Returns whether records are ready for an entry.
    pub(crate) fn finish(&self, batch: Running) -> bool {
        let mut outbox = self.outbox();
        outbox.running.retain(|other| other.id != batch.id);
        outbox.ready.count > 0
    }

    /// When the oldest running batch began.
    pub(crate) fn running_since(&self) -> Option<ClockMillis> {
        self.outbox().running.first().map(|batch| batch.began)
    }

    /// When the batch with this ticket began, and on which thread, if it is running.
    pub(crate) fn running(&self, ticket: u64) -> Option<(ClockMillis, ThreadId)> {
        let batch = *self.outbox().running.iter().find(|batch| batch.ticket == Some(ticket))?;
        Some((batch.began, batch.thread?))
    }

    /// Whether the batch with this ticket is running.
    pub(crate) fn runs(&self, ticket: u64) -> bool {
        self.running(ticket).is_some()
    }

    /// Takes the place of the next record, and returns its number.
    pub(crate) fn reserve(&self, batch: Running) -> u64 {
        let outbox = &mut *self.outbox();
        let Running { began, protocol, .. } = batch;
        outbox.slots.push_back(Slot { began, protocol, record: None, held: None });
        outbox.slots_charge.fit(Buffer::RaftInFlight, &mut outbox.slots);
        let number = outbox.cut + outbox.slots.len() as u64;
        self.appended.store(number, Release);
        number
    }

    /// Puts a record in its place. Returns whether records of other batches have waited for that.
    pub(crate) fn fill(
        &self,
        number: u64,
        record: Vec<u8>,
        held: Option<Box<DeferredEffects>>,
    ) -> bool {
        self.waiting_len.fetch_add(record.len() as u64, Relaxed);
        let outbox = &mut *self.outbox();
        outbox.overhead_len +=
            spare_len(&record) + held.as_deref().map_or(0, DeferredEffects::memory_len);
        outbox.charge.set_roughly(Buffer::RaftInFlight, self.waiting_len() + outbox.overhead_len);
        let at = (number - outbox.cut - 1) as usize;
        (outbox.slots[at].record, outbox.slots[at].held) = (Some(record), held);
        while let Some(Slot { record: Some(record), .. }) = outbox.slots.get(outbox.ready.count) {
            outbox.ready.count += 1;
            outbox.ready.len += record.len();
        }
        outbox.ready.count > at + 1
    }

    /// The records that could go into an entry now.
    pub(crate) fn ready(&self) -> Size {
        if self.has_diverged() { Size::default() } else { self.outbox().ready }
    }

    /// Takes the records for an entry at the time `now`: up to `most`, but at least one if there is any.
    pub(crate) fn cut(&self, now: ClockMillis, most: Size) -> Cut {
        let outbox = &mut *self.outbox();
        let count_max = if self.has_diverged() { 0 } else { outbox.ready.count.min(most.count) };
        let (first, mut len) = (outbox.cut, 0);
        let mut records = Vec::with_capacity(count_max);
        let protocol = outbox.slots.front().filter(|_| count_max > 0).map(|slot| slot.protocol);
        while records.len() < count_max
            && let Some(Slot { record: Some(next), protocol: own, .. }) = outbox.slots.front()
            && Some(*own) == protocol
            && (records.is_empty() || len + next.len() <= most.len)
            && let Some(Slot { record: Some(record), held, .. }) = outbox.slots.pop_front()
        {
            outbox.cut += 1;
            len += record.len();
            outbox.overhead_len -= spare_len(&record);
            records.push(record);
            outbox.held.extend(held.map(|held| (outbox.cut, held)));
        }
        outbox.slots_charge.fit(Buffer::RaftInFlight, &mut outbox.slots);
        outbox.held_charge.fit(Buffer::RaftInFlight, &mut outbox.held);
        outbox.ready.count -= records.len();
        outbox.ready.len -= len;
        if len > 0 {
            outbox.in_flight.push_back((outbox.cut, len));
        }
        let stamp = self.advance(now);
        let later = outbox.slots.iter().map(|slot| slot.began);
        let later = later.chain(outbox.running.iter().map(|batch| batch.began));
        let (floor, count) = (later.fold(stamp, Ord::min), records.len() as u32);
        // A follower that applied messages only after a failover would repeat them to the subscribers that it inherits.
        let has_effects = outbox.held.back().is_some_and(|(number, _)| *number > first);
        let is_slow = count > 0 && self.replay_ns.swap(0, Relaxed) > QUICK_REPLAY_NS_MAX;
        Cut {
            mark: RecordRange { term: self.leader.term, first, floor, count },
            records,
            protocol,
            stamp,
            is_urgent: has_effects || is_slow,
        }
    }

    /// Takes what has waited for the commit of the records up to `number`.
    pub(crate) fn take_held(&self, number: u64) -> Vec<DeferredEffects> {
        let outbox = &mut *self.outbox();
        while let Some((_, len)) = outbox.in_flight.front().copied().filter(|of| of.0 <= number) {
            self.waiting_len.fetch_sub(len as u64, Relaxed);
            outbox.in_flight.pop_front();
        }
        let count = outbox.held.partition_point(|(of, _)| *of <= number);
        let held: Vec<_> = outbox.held.drain(..count).map(|(_, held)| *held).collect();
        outbox.overhead_len -= held.iter().map(DeferredEffects::memory_len).sum::<usize>();
        let in_flight: usize = outbox.in_flight.iter().map(|(_, len)| len).sum();
        let len = in_flight + outbox.ready.len + outbox.overhead_len;
        outbox.charge.set_roughly(Buffer::RaftInFlight, len);
        held
    }

    /// Releases the replies that wait for the records up to `number`.
    pub(crate) fn commit(&self, number: u64) {
        self.commits.commit(number);
    }

    /// Tells all that still wait what has become of their records.
    pub(crate) fn end(&self, rest: Rest) {
        self.close();
        self.commits.end(rest);
    }

    /// Ends it, but not its term. No command may be running.
    pub(super) fn retire(&self) {
        self.commits.end(Rest::Unknown);
    }

    /// Whether commands may still run in it.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed() && self.progress().rest.is_none()
    }

    pub(crate) fn progress(&self) -> Progress {
        self.commits.progress()
    }

    /// Whether the data has changes that the log does not have yet.
    pub(crate) fn is_ahead(&self) -> bool {
        self.has_diverged() || self.progress().committed < self.appended()
    }

    /// Waits until the record `number` is committed, or the tenure is over.
    pub(crate) async fn settled(&self, number: u64) -> Progress {
        self.commits.wait(number, None).await.expect("Invariant: only a deadline ends a wait early")
    }

    /// As [`Self::settled`] for at most `limit`, plus the time that the size of the records needs.
    pub(crate) fn settled_within(&self, number: u64, limit: Duration) -> CommitWait {
        self.commits.wait(number, Some(Instant::now() + limit + extra_time(self.waiting_len())))
    }

    /// Lets no such wait end before `until`.
    pub(crate) fn postpone_deadlines(&self, until: Instant) {
        self.commits.postpone(until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Size = Size { count: usize::MAX, len: usize::MAX };

    fn tenure() -> Tenure {
        let (leader, role) = (LeaderId { term: 2, node_id: 1 }, Arc::<CurrentRole>::default());
        role.elect(leader);
        role.advance(leader.term, Role::Leading);
        Tenure::new(leader, role, (10, 0), ClockMillis(100))
    }

    #[test]
    fn records_leave_in_the_order_of_their_places() {
        let tenure = tenure();
        let batch = tenure.begin(ClockMillis(100), 6, None).unwrap();
        let (first, second) = (tenure.reserve(batch), tenure.reserve(batch));
        assert!(!tenure.fill(second, vec![2], None));
        assert!(tenure.cut(ClockMillis(100), ALL).records.is_empty());
        assert!(tenure.fill(first, vec![1], None));
        let cut = tenure.cut(ClockMillis(100), ALL);
        assert_eq!((cut.mark.first, cut.records), (10, vec![vec![1], vec![2]]));
        assert_eq!((tenure.waiting_len(), tenure.is_ahead()), (2, true));
        tenure.take_held(12);
        tenure.commit(12);
        assert_eq!((tenure.waiting_len(), tenure.is_ahead()), (0, false));
    }

    #[test]
    fn an_entry_has_only_records_that_have_run_by_its_version() {
        let (tenure, now) = (tenure(), ClockMillis(100));
        let [old, new] = [5, 6].map(|protocol| tenure.begin(now, protocol, None).unwrap());
        for batch in [old, old, new, old] {
            tenure.fill(tenure.reserve(batch), vec![0], None);
        }
        for expected in [(Some(5), 2), (Some(6), 1), (Some(5), 1), (None, 0)] {
            let cut = tenure.cut(now, ALL);
            assert_eq!((cut.protocol, cut.records.len()), expected);
        }
    }

    #[test]
    fn records_are_urgent_if_they_have_effects_or_are_slow_to_apply() {
        let (tenure, now) = (tenure(), ClockMillis(100));
        let batch = tenure.begin(now, 6, None).unwrap();
        for (held, replay_ns, is_urgent) in [
            (None, QUICK_REPLAY_NS_MAX, false),
            (Some(Box::default()), 0, true),
            (None, QUICK_REPLAY_NS_MAX + 1, true),
            (None, 1, false),
        ] {
            tenure.fill(tenure.reserve(batch), vec![0], held);
            tenure.note_replay(replay_ns);
            assert_eq!(tenure.cut(now, ALL).is_urgent, is_urgent, "{replay_ns} ns");
        }
    }

    #[test]
    fn the_floor_stays_at_the_oldest_command_that_is_in_no_entry() {
        let tenure = tenure();
        let long = tenure.begin(ClockMillis(110), 6, None).unwrap();
        let cut = tenure.cut(ClockMillis(500), ALL);
        assert_eq!((cut.mark.floor, cut.stamp), (ClockMillis(110), ClockMillis(500)));
        for _ in 0..2 {
            tenure.fill(tenure.reserve(long), vec![0], None);
        }
        tenure.finish(long);
        assert_eq!(tenure.cut(ClockMillis(600), Size { count: 1, ..ALL }).mark.floor.0, 110);
        assert_eq!(tenure.cut(ClockMillis(600), ALL).mark.floor.0, 600);
    }
}
