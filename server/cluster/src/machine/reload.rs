//! Loads the data while Raft runs: at a restart (see `survey`), and after a tenure.
//!
//! A deposed leader has no undo: if its data has changes that the log lacks, it
//! drops the data, and loads its snapshot and its log again.
//!
//! Meanwhile that node votes, stores the log and forwards its clients. Settings, users and scripts change
//! only at commits, so they stay as they are.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Release, SeqCst};
use std::time::Duration;

use futures_util::stream;
use holdfast_engine::context::Context;
use holdfast_engine::effects::Notice;
use holdfast_engine::time::{ClockMillis, DateOffset, DbIndex};
use holdfast_raft::log::LogStore;
use holdfast_raft::runtime::tasks;
use holdfast_raft::types::{LeaderId, LogId};
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use tokio::time::{Instant, sleep};

use super::StateMachine;
use super::limits::{limits_of, set_limits};
use super::survey::{Survey, index_after, read_from};
use crate::entry::config::TypeConfig;
use crate::state::commits::Rest;
use crate::state::data;
use crate::state::snapshot::Loaded;

impl StateMachine {
    /// Frees a replica's keys, so that memory need not hold them beside those of a snapshot. Until they
    /// are back, no read of this replica counts, and the leader answers its clients.
    pub(super) fn dropping_data(&self) -> impl FnOnce() + Send + 'static {
        let (node, applied) = (Arc::clone(&self.node), Arc::clone(&self.applied));
        move || {
            applied.disturbances.begin_replacement();
            let keyspace = node.engine().keyspace();
            let context = Context::at(applied.now(), applied.numbers().0);
            // The effects hold the old tables. Nobody is told of them, because the data will be back.
            drop(keyspace.take_over(&keyspace.stage(), context));
            keyspace.locks().reset_tokens();
            applied.access.forget();
        }
    }

    /// Ends a tenure, if there is one, before an entry of `next` is applied, or a snapshot for `None`.
    /// Returns whether the data has changes that the log lacks.
    pub(super) async fn end_tenure(&mut self, next: Option<LeaderId>) -> bool {
        let Some(tenure) = self.applied.access.come_to(next) else { return false };
        tenure.close();
        // A script ends at its next look at the tenure.
        while tenure.running_since().is_some() {
            sleep(Duration::from_millis(1)).await;
        }
        let is_ahead = tenure.is_ahead();
        if is_ahead {
            self.applied.disturbances.begin_replacement();
        } else {
            self.applied.access.forget();
            self.wake_all();
        }
        tenure.end(if next.is_some() { Rest::Lost } else { Rest::Unknown });
        is_ahead
    }

    /// Lets the reads that wait on this node look at its data.
    fn wake_all(&mut self) {
        let databases = 0..self.node.engine().keyspace().databases();
        self.effects.notices.extend(databases.map(|db| Notice::ReadyDb(DbIndex(db))));
    }

    /// Gets rid of the changes that a deposed leader has made ahead of the log.
    pub(super) async fn undo_tenure(&mut self) -> io::Result<()> {
        tracing::warn!(
            "this node has run commands as the leader that were not committed: it loads its data \
             again, and forwards its clients meanwhile"
        );
        self.applied.reloads.fetch_add(1, SeqCst);
        self.reload_data().await
    }

    /// Replaces data that differs by that of the leader's snapshot in `path`, which has the entries before
    /// `next`. Does nothing if the log cannot continue that snapshot.
    pub(crate) async fn repair(&mut self, path: PathBuf, next: u64) -> io::Result<()> {
        let (snapshots, applied) = (Arc::clone(&self.snapshots), Arc::clone(&self.applied));
        let is_busy = snapshots.is_pinned() || snapshots.is_building();
        if is_busy
            || !applied.comparisons.differs()
            || next < applied.access.split_next.load(SeqCst)
        {
            return Ok(());
        }
        if tasks::blocking(move || snapshots.adopt(&path)).await? {
            self.reload_data().await?;
            applied.comparisons.note_replaced();
            applied.disturbances.end_replacement();
        }
        Ok(())
    }

    /// Serves from the data again, because a majority has the difference with this fingerprint. Returns the term of the
    /// leader that is wrong; `None` if the data was replaced meanwhile.
    pub(crate) fn keep_data(&mut self, fingerprint: u64) -> Option<u64> {
        let comparisons = &self.applied.comparisons;
        if comparisons.fingerprint.load(SeqCst) != fingerprint {
            return None;
        }
        let term = comparisons.differs_in_term.load(SeqCst);
        comparisons.outvoted_term.store(term, SeqCst);
        // If this replica leads next, it finds the members that have the old leader's data.
        comparisons.is_due.store(true, SeqCst);
        comparisons.differs_before.store(0, SeqCst);
        self.applied.disturbances.end_replacement();
        self.wake_all();
        self.node.deliver(&mut self.effects);
        Some(term)
    }

    /// Stops serving from the data, because a majority has other data.
    pub(crate) fn distrust_data(&self) {
        let comparisons = &self.applied.comparisons;
        self.applied.disturbances.begin_replacement();
        comparisons.differences.fetch_add(1, SeqCst);
        comparisons.fingerprint.store(0, SeqCst);
        comparisons.differs_before.store(self.applied.next_index(), SeqCst);
    }

    /// Replaces the data by that of the current snapshot and the applied log.
    async fn reload_data(&mut self) -> io::Result<()> {
        let log = self.log.clone().ok_or(io::ErrorKind::Unsupported)?;
        let (began, limits) = (Instant::now(), limits_of(self.node.engine().keyspace().limits()));
        // A snapshot that was being written may replace the one that was loaded, and its log.
        let copy = loop {
            if let Some(copy) = self.replayed(&log).await? {
                break copy;
            }
        };
        set_limits(self.node.engine().keyspace().limits(), &limits);
        *self.applied.once() = std::mem::take(&mut *copy.applied.once());
        *self.applied.ledger() = std::mem::take(&mut *copy.applied.ledger());
        if !self.applied.comparisons.differs() {
            self.applied.disturbances.end_replacement();
        }
        self.wake_all();
        tracing::info!("this node has loaded its data again in {:.1?}", began.elapsed());
        Ok(())
    }

    /// Brings the engine to the applied position with a state machine of its own, which tells nobody.
    /// `None` if the log no longer continues the snapshot.
    async fn replayed(&mut self, log: &LogStore) -> io::Result<Option<Self>> {
        let (node, snapshots) = (Arc::clone(&self.node), Arc::clone(&self.snapshots));
        let mut copy = Self::new(node, Arc::default(), snapshots);
        let drop_data = self.dropping_data();
        let loaded = self.snapshots.load_current(Arc::clone(&self.node), drop_data).await?;
        let keyspace = self.node.engine().keyspace();
        if let Some(Loaded { position, once, mut shared, data }) = loaded {
            let ledger = shared.group.take().map(|saved| saved.restore(keyspace));
            let context = Context::at(ClockMillis(position.now_ms), position.sequence);
            keyspace
                .take_over(data.keyspace(), context)
                .map_err(|of| io::Error::other(of.to_string()))?;
            (*copy.applied.once(), *copy.applied.ledger()) = (once, ledger.unwrap_or_default());
            copy.applied.move_on(0, |place| *place = position);
        } else {
            keyspace.set_date_offset(DateOffset::NONE);
        }
        let (from, until) = (copy.applied.next_index(), self.applied.next_index());
        let changes = self.limit_changes.split_off(&(from, 0));
        if let Some((_, first)) = changes.first_key_value() {
            set_limits(keyspace.limits(), &first.before);
        }
        self.limit_changes.clone_from(&changes);
        (copy.replay, copy.shared) = (Some(changes), self.shared.clone());
        let (log, snapshots) = (log.clone(), Arc::clone(&self.snapshots));
        tasks::blocking(move || {
            while let next = copy.applied.next_index()
                && next < until
            {
                let entries = log.read(next, until).unwrap_or_default();
                if entries.first().is_none_or(|entry| entry.log_id.index != next) {
                    let last = snapshots.current()?.and_then(|of| of.meta.last_log_id);
                    return match last.is_some_and(|last| last.index >= next) {
                        true => Ok(None),
                        false => {
                            Err(io::Error::other(format!("entry {next} is not in the Raft log")))
                        }
                    };
                }
                for entry in entries {
                    match copy.shared.was_left_out(entry.log_id.index) {
                        true if matches!(entry.payload, EntryPayload::Normal(_)) => {
                            copy.leave_out(&entry);
                        }
                        _ => drop(copy.apply_entry(entry, false)?),
                    }
                }
            }
            Ok(Some(copy))
        })
        .await
    }

    /// DEBUG RELOAD. Must be called between two entries.
    pub(crate) fn reload(&mut self) -> io::Result<()> {
        let position = self.applied.position();
        let context = Context::at(ClockMillis(position.now_ms), position.sequence);
        let node = &*self.node;
        node.engine().keyspace().stalls().run(|| {
            let mut bytes = Vec::new();
            data::save(node.engine(), || {}, &mut bytes)?;
            let staged = data::load(node.engine(), context.now, &mut &bytes[..])?;
            let effects = node.engine().take_over(staged, context);
            // The data is the same, so nobody needs to know of the exchange.
            effects.map(drop).map_err(|error| io::Error::other(error.to_string()))
        })
    }

    /// `None` if nothing is committed, or if a file is damaged or an entry cannot be applied. openraft then replays the
    /// files before it starts, and meets the fault.
    pub(crate) fn survey(&self, log: &LogStore) -> Option<Survey> {
        let (position, shared) = self.snapshots.checked_head().ok()?.unwrap_or_default();
        let hold = self.guard.as_ref()?.hold();
        if hold.get().is_some() || hold.snapshot_wanted() >= index_after(position.last).max(1) {
            return None;
        }
        let survey = Survey::take(position, shared, log).ok()?;
        (survey.last.is_some() && survey.protocol <= self.newest).then_some(survey)
    }

    /// Puts the survey in force. [`Self::finish_restart`] must come before any entry or snapshot.
    pub(crate) fn begin_restart(&mut self, survey: Survey) {
        let applied = &self.applied;
        applied.disturbances.begin_replacement();
        applied.is_restarting.store(true, Release);
        applied.mute_below(index_after(survey.last));
        applied.raise_protocol(survey.protocol);
        applied.move_on(self.node.monotonic_us(), |place| {
            place.membership = survey.membership.clone()
        });
        applied.users.replace(&survey.users(), &self.node);
        self.survey = Some(survey);
    }

    /// Loads all that the survey has promised.
    pub(crate) async fn finish_restart(&mut self, log: &LogStore) -> io::Result<()> {
        let mut survey = self.survey.take().expect("Invariant: a restart has begun");
        let node = Arc::clone(&self.node);
        let applied = Arc::clone(&self.applied);
        let mut load = Box::pin(self.load_until(survey.last, log));
        tokio::select! {
            biased;
            loaded = &mut load => loaded?,
            () = survey.follow_users(log, &applied.users, &node) => load.as_mut().await?,
        }
        drop(load);
        self.applied.is_restarting.store(false, Release);
        if !self.applied.comparisons.differs() {
            self.applied.disturbances.end_replacement();
        }
        self.wake_all();
        self.node.deliver(&mut self.effects);
        Ok(())
    }

    /// Loads the snapshot, and applies the entries up to `last`.
    async fn load_until(&mut self, last: Option<LogId>, log: &LogStore) -> io::Result<()> {
        if let Some(current) = self.snapshots.current()? {
            RaftStateMachine::<TypeConfig>::install_snapshot(self, &current.meta, current.snapshot)
                .await?;
        }
        let mut next = self.applied.next_index();
        while next < index_after(last) {
            let entries = read_from(log, next, index_after(last))?;
            next += entries.len() as u64;
            let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
            RaftStateMachine::<TypeConfig>::apply(self, stream::iter(entries)).await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
