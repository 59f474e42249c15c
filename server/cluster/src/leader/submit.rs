//! The way of a batch through the leader: admission, the run, and the wait for its commit.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_engine::CommandError;
use holdfast_engine::effects::Wait;
use holdfast_engine::handler::ScriptName;
use holdfast_engine::time::UnixMillis;
use holdfast_raft::peers::versions::RECORDS_SINCE;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::{ENTRY_LEN_MAX, extra_time};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::parking;
use crate::entry::action::Action;
use crate::entry::batch::{Decoder, Items, Proposal};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Bounce, Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::machine::ahead::{Ahead, Ran};
use crate::replica::node::{RaftNode, Running};
use crate::replica::proposer::{Submission, stamp};
use crate::state::disturbances::Mark;
use crate::state::gate::Quiet;
use crate::state::tenure::{Rest, Tenure};

/// Commands wait while more bytes of records than this are not committed.
const WAITING_LEN_MAX: usize = 64 << 20;
/// What needs the data to itself does not queue behind a batch that has run for longer, because all
/// other commands would wait with it.
const LONG_BATCH_MS: i64 = 100;
/// A reply waits at most this long for the clients that its command has woken.
const SERVED_TIMEOUT: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// How the proposals of a batch reach the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    /// They change no keys, and every member applies them at their commit.
    Aside,
    /// They run ahead of the log, beside other batches.
    Shared,
    /// They run ahead of the log, alone: phases of transactions across groups.
    Alone,
    /// Every member runs them at their commit, and no other command runs meanwhile.
    AtCommit,
}

/// Why the data could not be had alone.
enum NotAlone {
    /// A script has run for long.
    Busy,
    Refused(Refusal),
}

impl From<Refusal> for NotAlone {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The outcome of a proposal that has not run, and may be sent again.
const NOT_RUN: Outcome = Outcome::Bounced(Bounce::Moved);

/// A batch that has run at the leader.
pub struct Begun {
    ran: Ran,
    /// `None` if its outcomes are true already.
    tenure: Option<Arc<Tenure>>,
    ticket: Option<Ticket>,
    count: usize,
}

impl Begun {
    /// The wait of a lone blocking command that has found nothing. No client learns of that, so it needs
    /// no commit.
    #[must_use]
    pub fn wait(&self) -> Option<Wait> {
        if let [Outcome::Wait(wait)] = self.ran.outcomes[..] { Some(wait) } else { None }
    }
}

impl From<Vec<Outcome>> for Begun {
    fn from(outcomes: Vec<Outcome>) -> Self {
        Self {
            count: outcomes.len(),
            ran: Ran { outcomes, ..Ran::default() },
            tenure: None,
            ticket: None,
        }
    }
}

impl RaftNode {
    /// Runs proposals as the leader. Returns one outcome for each, once all of them are true. If this
    /// node is deposed meanwhile, or lacks a script, the last ones may be bounced.
    ///
    /// # Errors
    /// After [`Refusal::Unknown`] any of them may have run; after the others none has.
    pub async fn submit(&self, items: &Items) -> Result<Vec<Outcome>, Refusal> {
        self.finish(self.begin(items).await?).await
    }

    /// The first half of [`Self::submit`]: returns once the proposals have run.
    ///
    /// # Errors
    /// As [`Self::submit`].
    pub async fn begin(&self, items: &Items) -> Result<Begun, Refusal> {
        if items.len_bytes() > ENTRY_LEN_MAX - 1024 {
            return Err(Refusal::TooLarge);
        }
        if self.surroundings.engine().keyspace().stalls().are_many() {
            Box::pin(parking::park_batch(self.surroundings.engine(), &self.applied, items)).await;
        }
        match self.admit(items, Instant::now()).await {
            Ok(begun) => Ok(begun),
            Err(NotAlone::Busy) => Ok(vec![CommandError::BUSY_SCRIPT.into(); items.count()].into()),
            Err(NotAlone::Refused(refusal)) => Err(refusal),
        }
    }

    /// The second half of [`Self::submit`]: returns once the outcomes are true.
    ///
    /// # Errors
    /// As [`Self::submit`].
    pub async fn finish(&self, begun: Begun) -> Result<Vec<Outcome>, Refusal> {
        let Begun { mut ran, tenure, ticket, count } = begun;
        let Some(tenure) = tenure else { return Ok(ran.outcomes) };
        let woken = ran.woken.take();
        let end = self.conclude(&tenure, ran, count).await;
        if let (Err(Refusal::Unknown), Some(ticket)) = (&end, ticket) {
            // This node never applies its own records, so the log cannot tell it either.
            self.tickets.begin(ticket.number, true);
        }
        // As in Redis, a client's next command finds that waiting clients have taken what it pushed.
        if let Some(served) = woken.filter(|_| end.is_ok()) {
            let _ = Box::pin(timeout(SERVED_TIMEOUT, served)).await;
        }
        end
    }

    async fn admit(&self, items: &Items, since: Instant) -> Result<Begun, NotAlone> {
        let (gate, (way, names_script)) = (&self.applied.gate, self.way_of(items.bytes()));
        if let Some(wait) = gate.brake.wait(|| self.surroundings.monotonic_us()) {
            Box::pin(sleep(wait)).await;
        }
        loop {
            let running = self.may_propose()?;
            if way == Way::Aside {
                return Ok(told(running.propose(copy_of(items), None)).await?.into());
            }
            if way != Way::AtCommit && self.operations.is_forming.load(Relaxed) {
                return Err(Refusal::NoQuorum.into());
            }
            stamp(&self.applied, &*self.surroundings, &running.hold, since).await?;
            if way == Way::AtCommit && gate.tenure().is_some() {
                let quiet = Box::pin(self.quiet_since(since)).await?.proposing(gate.tenure());
                gate.has_proposed.store(true, Relaxed);
                return Ok(told(running.propose(copy_of(items), Some(quiet))).await?.into());
            }
            let entrance = match way {
                Way::Alone => (None, Some(Box::pin(self.alone(since)).await?)),
                _ => (Some(gate.entrance.read().await), None),
            };
            let Some(tenure) = gate.tenure() else {
                if way != Way::AtCommit && self.may_run_ahead(running) {
                    drop(entrance);
                    Box::pin(self.open_tenure(running, since)).await?;
                    continue;
                }
                if names_script {
                    // What every member runs must not depend on the scripts that it knows.
                    return Ok(vec![NOT_RUN; items.count()].into());
                }
                gate.has_proposed.store(true, Relaxed);
                let answer = running.propose(copy_of(items), None);
                drop(entrance);
                return Ok(told(answer).await?.into());
            };
            if way == Way::AtCommit {
                continue;
            }
            let Some(claim) = tenure.claim(items.len_bytes(), WAITING_LEN_MAX) else {
                drop(entrance);
                if self.wait_left(since + extra_time(tenure.waiting_len())).is_zero() {
                    return Err(Refusal::NoQuorum.into());
                }
                sleep(LOOK_EVERY).await;
                continue;
            };
            let ran = self.run_ahead(running, &tenure, items.ticket(), |ahead| ahead.run(items))?;
            drop(claim);
            return Ok(Begun {
                ran,
                tenure: Some(tenure),
                ticket: items.ticket(),
                count: items.count(),
            });
        }
    }

    /// This node's Raft, if it may take proposals.
    fn may_propose(&self) -> Result<&Running, Refusal> {
        let running = self.running().filter(|_| self.leads()).ok_or(Refusal::NotLeader)?;
        if let Some(refusal) = self.held().or_else(|| self.full_disk()) {
            return Err(refusal);
        }
        if self.has_quorum() && !self.applied.comparisons.differs() {
            Ok(running)
        } else {
            Err(Refusal::NoQuorum)
        }
    }

    /// Whether these proposals are commands that only the leader runs.
    pub(crate) fn are_commands(&self, items: &[u8]) -> bool {
        self.home().logs_records() && self.way_of(items).0 == Way::Shared
    }

    /// The way of a batch, and whether it names a script by its hash.
    fn way_of(&self, items: &[u8]) -> (Way, bool) {
        let (mut decoder, mut way) = (Decoder::over(items), None);
        let (table, mut names_script) = (self.surroundings.engine().table(), false);
        let is_hash = |arg: &&[u8]| arg.len() == 40;
        while let Ok(Some(item)) = decoder.next() {
            names_script |= item == Proposal::Command
                && decoder.args.get(1).is_some_and(is_hash)
                && (table.row_of(&decoder.args))
                    .is_some_and(|row| matches!(row.script, ScriptName::Sha { .. }));
            let own = match item {
                _ if decoder.source.is_some() => Way::AtCommit,
                Proposal::Command | Proposal::Once(_) | Proposal::Transaction { .. } => Way::Shared,

                Proposal::Across { action, .. } => match Action::decoded(action) {
                    Ok(action) if action.waits_for_commit() => Way::AtCommit,
                    _ => Way::Alone,
                },
                Proposal::ScriptLoad(_)
                | Proposal::ScriptFlush
                | Proposal::User
                | Proposal::NewMember => Way::Aside,
                _ => Way::AtCommit,
            };
            way = Some(if way.is_none_or(|way| way == own) { own } else { Way::AtCommit });
        }
        (way.unwrap_or(Way::Aside), names_script)
    }

    /// Whether all members read records.
    #[must_use]
    pub fn logs_records(&self) -> bool {
        self.applied.protocol() >= RECORDS_SINCE
    }

    /// Whether all members read records, and this replica could load its data again.
    pub(crate) fn may_run_ahead(&self, running: &Running) -> bool {
        self.logs_records() && self.can_reload(running)
    }

    pub(crate) fn can_reload(&self, running: &Running) -> bool {
        running.snapshot_index() + 1 >= self.applied.gate.split_next.load(Relaxed)
            && (self.group == 0 || running.snapshots.current_len() > 0)
    }

    async fn open_tenure(&self, running: &Running, since: Instant) -> Result<(), Refusal> {
        let gate = &self.applied.gate;
        let _alone = gate.entrance.write().await;
        if gate.tenure().is_some() {
            return Ok(());
        }
        if gate.has_proposed.load(Relaxed) {
            // Once this entry is applied, all earlier ones are.
            let left = self.wait_left(since);
            match timeout(left, told(running.propose(Items::default(), None))).await {
                Ok(Err(Refusal::Unknown)) | Err(_) => return Err(Refusal::NoQuorum),
                Ok(applied) => drop(applied?),
            }
        }
        if !self.may_run_ahead(running) {
            return Ok(());
        }
        let position = self.applied.position();
        let leader = position.last.map(|last| last.leader_id);
        let leader = leader.filter(|of| of.node_id == running.id && self.leads_in(of.term));
        // Raft would refuse its records, and the data would have to be loaded again.
        let leader = leader.filter(|of| self.pulses.handed_over(of.term).is_none());
        let (leader, now) = (leader.ok_or(Refusal::NotLeader)?, UnixMillis(position.now_ms));
        self.surroundings.engine().keyspace().use_log();
        let tenure = Tenure::new(
            leader,
            Arc::clone(&self.applied.role),
            (position.records, position.sequence),
            now,
        );
        if gate.open(tenure) { Ok(()) } else { Err(Refusal::NotLeader) }
    }

    /// Lets `work` run commands. The caller has passed the entrance.
    fn run_ahead(
        &self,
        running: &Running,
        tenure: &Tenure,
        ticket: Option<Ticket>,
        work: impl FnOnce(&mut Ahead<'_>),
    ) -> Result<Ran, Refusal> {
        let (applied, node) = (&*self.applied, &*self.surroundings);
        let now = applied.clock.stamp(node.monotonic_us()).ok_or(Refusal::NotLeader)?;
        let batch = tenure.begin(now, ticket.map(|ticket| ticket.number));
        let batch = batch.ok_or(Refusal::NotLeader)?;
        // After the batch has begun, so that a revocation either is seen here or waits for it.
        if ticket.is_some_and(|of| of.term != tenure.leader.term || applied.gate.is_revoked(of)) {
            tenure.finish(batch);
            return Err(Refusal::NotLeader);
        }
        let foreign = ticket.map(|ticket| ticket.number).filter(|of| !self.tickets.is_open(*of));
        let mut ahead = Ahead::new((node, applied, &running.snapshots), (tenure, batch), foreign);
        work(&mut ahead);
        Ok(ahead.end())
    }

    /// Lets `work` run on the data of a leader that has a tenure, unless it would have to wait.
    pub(crate) fn try_run_ahead(&self, work: impl FnOnce(&mut Ahead<'_>)) {
        let gate = &self.applied.gate;
        if let (Ok(running), Ok(_entrance)) = (self.may_propose(), gate.entrance.try_read())
            && let Some(tenure) = gate.tenure()
        {
            let _ = self.run_ahead(running, &tenure, None, work);
        }
    }

    /// Lets `work` run on the data of a leader that has a tenure.
    pub(crate) async fn run_own<T>(&self, work: impl FnOnce(&mut Ahead<'_>) -> T) -> Option<T> {
        let (_entrance, mut done) = (self.applied.gate.entrance.read().await, None);
        let (running, tenure) = (self.may_propose().ok()?, self.applied.gate.tenure()?);
        self.run_ahead(running, &tenure, None, |ahead| done = Some(work(ahead))).ok()?;
        done
    }

    /// As the leader, evicts up to `keys` keys. Returns how many, once that is committed.
    pub(crate) async fn evict(&self, keys: u32) -> Result<u32, Refusal> {
        self.prepare_tenure().await;
        let (entrance, mut count) = (self.applied.gate.entrance.read().await, 0);
        let running = self.may_propose()?;
        let Some(tenure) = self.applied.gate.tenure() else { return Ok(0) };
        let ran = self.run_ahead(running, &tenure, None, |ahead| {
            count = match ahead.expire(keys as usize) {
                0 => self.surroundings.evict_keys(keys, &mut |candidate| ahead.evict(candidate)),
                expired => expired as u32,
            };
        })?;
        drop(entrance);
        let settled = timeout(self.wait_timeout(), tenure.settled(ran.seen)).await;
        settled.map(|_| count).map_err(|_| Refusal::NoQuorum)
    }

    /// Begins a tenure, unless there is one or there can be none.
    pub(crate) async fn prepare_tenure(&self) {
        if let Ok(running) = self.may_propose()
            && self.applied.gate.tenure().is_none()
            && self.applied.clock.stamp(self.surroundings.monotonic_us()).is_some()
            && self.may_run_ahead(running)
        {
            // The next command tries again.
            let _ = self.open_tenure(running, Instant::now()).await;
        }
    }

    /// Waits until the outcomes of a batch of `count` proposals may leave this node.
    async fn conclude(
        &self,
        tenure: &Tenure,
        ran: Ran,
        count: usize,
    ) -> Result<Vec<Outcome>, Refusal> {
        let Ran { mut outcomes, records, seen, fatal, .. } = ran;
        let since = Instant::now();
        if records.is_empty() && fatal.is_none() {
            // No commit will prove that this node still led when the batch arrived.
            self.read_barrier_since(since).await?;
            if self.term() != tenure.leader.term {
                return Err(Refusal::NotLeader);
            }
        }
        let by = since + self.wait_timeout() + extra_time(tenure.waiting_len());
        let late = if records.is_empty() { Refusal::NoQuorum } else { Refusal::Unknown };
        let progress = timeout_at(by, tenure.settled(seen)).await.map_err(|_| late)?;
        let is_whole = progress.committed >= seen && !tenure.is_spoiled();
        if !is_whole {
            let kept = records.partition_point(|(number, _)| *number <= progress.committed);
            if kept < records.len() && progress.rest == Some(Rest::Unknown) {
                return Err(Refusal::Unknown);
            }
            outcomes.truncate(kept.checked_sub(1).map_or(0, |last| records[last].1));
        }
        if outcomes.is_empty() && fatal.is_none() && !is_whole {
            return Err(Refusal::NotLeader);
        }
        outcomes.resize(count, NOT_RUN);
        if let Some((nth, error)) = fatal {
            // It must not be sent to the next leader.
            outcomes[nth] = error.into();
        }
        Ok(outcomes)
    }

    /// Waits until no command runs.
    async fn alone(&self, since: Instant) -> Result<Quiet, NotAlone> {
        let gate = &self.applied.gate;
        loop {
            let oldest = gate.tenure().and_then(|tenure| tenure.running_since());
            if oldest.is_none_or(|began| self.clock().ms_since(began) < LONG_BATCH_MS) {
                let entrance = std::pin::pin!(Arc::clone(&gate.entrance).write_owned());
                let (mut entrance, step) = (entrance, Duration::from_millis(LONG_BATCH_MS as u64));
                // Its place in the queue is kept while it waits for others that are alone.
                loop {
                    match timeout(step, &mut entrance).await {
                        Ok(entrance) => return Ok(Quiet::new(entrance)),
                        Err(_) if gate.tenure().and_then(|of| of.running_since()).is_some() => {
                            break;
                        }
                        Err(_) if self.wait_left(since).is_zero() => {
                            return Err(Refusal::NoQuorum.into());
                        }
                        Err(_) => {}
                    }
                }
            }
            if self.wait_left(since).is_zero() {
                return Err(NotAlone::Busy);
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn quiet_since(&self, since: Instant) -> Result<Quiet, NotAlone> {
        let quiet = self.alone(since).await?;
        if let Some(tenure) = self.applied.gate.tenure() {
            let left = self.wait_left(since) + extra_time(tenure.waiting_len());
            let settled = timeout(left, tenure.settled(tenure.appended())).await;
            if settled.is_err() || tenure.is_spoiled() {
                return Err(Refusal::NoQuorum.into());
            }
        }
        Ok(quiet)
    }

    /// Waits until no command runs and all records are committed, for work on the state machine.
    pub(crate) async fn quiet(&self) -> Result<Quiet, String> {
        self.quiet_since(Instant::now()).await.map_err(|why| match why {
            NotAlone::Busy => CommandError::BUSY_SCRIPT.to_string(),
            NotAlone::Refused(refusal) => CommandError::from(refusal).to_string(),
        })
    }

    /// Waits until all records so far are committed, and the commands that run have ended.
    pub(crate) async fn drain_records(&self) {
        let Some(tenure) = self.applied.gate.tenure() else { return };
        while tenure.running_since().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
        tenure.settled(tenure.appended()).await;
    }

    /// As the leader, makes sure that the proposals with this ticket are in no later entry. Returns the
    /// index after one that was committed since.
    pub(crate) async fn revoke(&self, ticket: Ticket) -> Result<u64, Refusal> {
        let running = self.may_propose()?;
        self.applied.gate.revoke(ticket);
        if let Some(tenure) = self.applied.gate.tenure() {
            let ended = async {
                while tenure.runs(ticket.number) {
                    sleep(LOOK_EVERY).await;
                }
                tenure.settled(tenure.appended()).await
            };
            timeout(self.wait_timeout(), ended).await.map_err(|_| Refusal::Unknown)?;
        }
        told(running.propose(Items::default(), None)).await.map(|_| self.applied.next_index())
    }

    /// Waits until what reads have seen is committed. `mark` was taken before they ran, and `marked` is
    /// the last record that their shards name.
    ///
    /// # Errors
    /// [`Refusal::NotLeader`] if they must run again, [`Refusal::NoQuorum`] if the commit takes too long.
    pub(crate) async fn settle_reads(
        &self,
        mark: Option<Mark>,
        marked: u64,
    ) -> Result<(), Refusal> {
        // Before the mark is compared, because the data is dropped before its tenure is forgotten.
        let tenure = self.applied.gate.tenure();
        if mark.is_none() || self.applied.disturbances.mark() != mark {
            return Err(Refusal::NotLeader);
        }
        let Some(tenure) = tenure else { return Ok(()) };
        let (seen, mut progress) = (tenure.seen_by(marked), tenure.progress());
        if progress.committed < seen {
            let limit = self.wait_timeout() + extra_time(tenure.waiting_len());
            progress = timeout(limit, tenure.settled(seen)).await.map_err(|_| Refusal::NoQuorum)?;
        }
        let is_true = progress.committed >= seen && !tenure.is_spoiled();
        if is_true { Ok(()) } else { Err(Refusal::NotLeader) }
    }

    /// Whether this node's data may have changes that are not committed.
    #[must_use]
    pub fn runs_ahead(&self) -> bool {
        self.applied.gate.tenure().is_some()
    }
}

type Told = tokio::sync::oneshot::Receiver<Result<Vec<Outcome>, Refusal>>;

impl Running {
    /// Proposes what every member applies at its commit.
    pub(crate) fn propose(&self, items: Items, quiet: Option<Quiet>) -> Told {
        let (submission, told) = Submission::of(items);
        if let Err(back) = self.proposals.send(Submission { quiet, ..submission }) {
            let _ = back.0.done.send(Err(Refusal::NoQuorum));
        }
        told
    }
}

fn copy_of(items: &Items) -> Items {
    run_copy(items.len_bytes(), || items.clone())
}

async fn told(answer: Told) -> Result<Vec<Outcome>, Refusal> {
    answer.await.unwrap_or(Err(Refusal::Unknown))
}
