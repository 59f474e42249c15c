//! What a member remembers of committed records, for one that will skip them with a snapshot.
//!
//! A node learns from the log what was popped for its clients while it was cut off. A snapshot hides that, and the jobs
//! would be lost. So the other members keep a *receipt*, the logged reply, until every member has applied its record.
//!
//! Invariant: a receipt proves that a command has run. A missing one proves nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_alloc::block_len;
use holdfast_alloc::buffers::{Buffer, Charge};
use tokio::time::Instant;

use super::given_up::GIVE_BACK_TIMEOUT;
use crate::entry::record::{Answers, Record};
use crate::entry::tickets::Tickets;

/// No more receipts are taken beyond this size. An absent member needs the oldest ones, because the leader soon stops
/// serving its clients.
const LEN_MAX: usize = 8 << 20;
/// Notes up to this length have no room for more than an integer as their reply, and need not be decoded.
const SCALAR_NOTES_LEN: usize = 50;
/// The number of terms whose last record is remembered.
const TERMS_MAX: usize = 1024;
/// A member that takes this long to apply a record may have skipped it with a snapshot.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// Such a member has this long to ask for its receipts.
const CLAIM_TIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Receipt {
    index: u64,
    applied_at: Instant,
    answers: Answers,
}

impl Receipt {
    fn len_bytes(&self) -> usize {
        size_of::<Self>() + block_len(self.answers.encoded.len())
    }
}

/// The receipts of one replica.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    kept: VecDeque<Receipt>,
    len_bytes: usize,
    charge: Charge,
    /// When a late member was first seen to have passed the oldest receipt.
    passed_at: Option<Instant>,
    /// A leader does not log the replies to its own clients. It only needs to know which of its records have survived.
    last_records: BTreeMap<u64, u64>,
}

impl Receipts {
    /// Keeps the replies in the records of the entry at `index` that could hold a job or a lock. A node asks only the
    /// other members for receipts, so it keeps none for its `own` tickets.
    pub(crate) fn note_records(&mut self, index: u64, records: &[Record<'_>], own: &Tickets) {
        for record in records.iter().filter(|record| record.notes.len() > SCALAR_NOTES_LEN) {
            if self.len_bytes + record.notes.len() <= LEN_MAX
                && let Some(answers) = record.notes().ok().and_then(|notes| notes.answers)
                && !own.has_issued(answers.ticket)
            {
                let receipt = Receipt { index, applied_at: Instant::now(), answers };
                self.len_bytes += receipt.len_bytes();
                let _growing = Buffer::RaftLog.growing();
                self.kept.push_back(receipt);
                self.update_charge();
            }
        }
    }

    fn update_charge(&mut self) {
        let spare_len = (self.kept.capacity() - self.kept.len()) * size_of::<Receipt>();
        self.charge.set_roughly(Buffer::RaftLog, self.len_bytes + spare_len);
    }

    pub(crate) fn note_last_record(&mut self, term: u64, number: u64) {
        self.last_records.insert(term, number);
        if self.last_records.len() > TERMS_MAX {
            self.last_records.pop_first();
        }
    }

    pub(crate) fn of_ticket(&self, ticket: u64) -> Vec<Answers> {
        let all = self.kept.iter().map(|receipt| &receipt.answers);
        all.filter(|answers| answers.ticket == ticket).cloned().collect()
    }

    pub(crate) fn last_record_of(&self, term: u64) -> u64 {
        self.last_records.get(&term).copied().unwrap_or(0)
    }

    /// Forgets what nobody will ask for, now that all other members have applied the entries below `next`.
    pub(crate) fn forget_below(&mut self, next: u64) {
        let Some(oldest) = self.kept.front() else { return };
        if oldest.index < next
            && oldest.applied_at.elapsed() > LATE_AFTER
            && self.passed_at.get_or_insert_with(Instant::now).elapsed() < CLAIM_TIME
        {
            return;
        }
        self.passed_at = None;
        let count = self.kept.partition_point(|receipt| {
            receipt.index < next || receipt.applied_at.elapsed() > GIVE_BACK_TIMEOUT
        });
        self.len_bytes -= self.kept.drain(..count).map(|gone| gone.len_bytes()).sum::<usize>();
        self.kept.shrink_to(4 * self.kept.len());
        self.update_charge();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_engine::Reply;
    use tokio::time::sleep;

    use super::*;
    use crate::entry::codec::Wire;
    use crate::entry::outcome::Outcome;
    use crate::entry::record::{Kind, Notes};

    /// Notes a record whose ticket is its index.
    fn note(receipts: &mut Receipts, index: u64, reply: Reply) {
        note_at(&Tickets::default(), receipts, index, reply);
    }

    /// Does that at a node with these tickets.
    fn note_at(own: &Tickets, receipts: &mut Receipts, index: u64, reply: Reply) {
        let encoded = Outcome::from(reply).encoded()[..].into();
        let answers = Some(Answers { ticket: index, total: 1, count: 1, encoded });
        let notes = &Notes { answers, ..Notes::default() }.encoded();
        let record = Record { kind: Kind::Calls, sequence: 1, body: &[], notes };
        receipts.note_records(index, &[record], own);
    }

    fn job(len: usize) -> Reply {
        Reply::Array(vec![Reply::bulk(b""), Reply::bulk(&vec![0; len])])
    }

    fn kept(receipts: &Receipts) -> Vec<u64> {
        (1..9).filter(|ticket| !receipts.of_ticket(*ticket).is_empty()).collect()
    }

    #[test]
    fn a_node_keeps_no_receipt_for_its_own_clients() {
        let (own, receipts) = (Arc::<Tickets>::default(), &mut Receipts::default());
        let answered = own.open().number;
        let tickets = [answered, answered.wrapping_sub(1)];
        for ticket in tickets {
            note_at(&own, receipts, ticket, job(100));
        }
        assert_eq!(tickets.map(|ticket| receipts.of_ticket(ticket).len()), [0, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_jobs_are_kept_until_a_late_member_could_ask() {
        let receipts = &mut Receipts::default();
        note(receipts, 1, Reply::Integer(i64::MAX));
        note(receipts, 2, job(0));
        note(receipts, 3, job(LEN_MAX / 2));
        note(receipts, 4, job(LEN_MAX / 2));
        assert_eq!(kept(receipts), [2, 3]);
        receipts.forget_below(3);
        sleep(2 * CLAIM_TIME).await;
        receipts.forget_below(9);
        assert_eq!(kept(receipts), [3]);
        sleep(CLAIM_TIME).await;
        receipts.forget_below(9);
        assert_eq!((kept(receipts), receipts.len_bytes), (vec![], 0));
    }
}
