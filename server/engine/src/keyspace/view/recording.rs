//! Collects what the commands of a view change: for the journal, for the log of a cluster, and for
//! replicas that speak Redis's protocol.

use std::borrow::Cow;
use std::sync::Arc;

use holdfast_alloc::buffers::{Buffer, Charge};

use super::View;
use crate::CommandError;
use crate::command::Args;
use crate::context::{Context, Touch};
use crate::dump::journal::{Act, Call as JournalCall, Changes, Facts, write_single};
use crate::effects::Effects;
use crate::host::{Grant, Log};
use crate::keyspace::hooks;
use crate::keyspace::told::Told;
use crate::keyspace::withheld::Withheld;
use crate::time::ClockMillis;

impl<'k> View<'k> {
    /// The log that takes this view's changes.
    #[inline]
    pub(crate) fn log(&self) -> Option<&'k dyn Log> {
        if self.hooks & hooks::LOG == 0 { None } else { self.host.log() }
    }

    /// Takes the command's place in the host's log, if there is one. The shards have just been locked.
    #[inline(never)]
    pub(super) fn join_log(&mut self) {
        match self.host.log() {
            Some(log) => {
                log.order(&mut self.context);
                self.hooks |= hooks::JOURNAL;
            }
            None => self.hooks &= !hooks::LOG,
        }
    }

    /// Notes that the current call sends a message or an event, even if it changes nothing. Other members
    /// deliver that from its record.
    pub fn note_message(&mut self) {
        self.has_sent = self.hooks & hooks::LOG != 0;
    }

    /// Records for the log that a key was removed. Otherwise a later record with an earlier time would
    /// find the key on the other members, and not here. A journal needs it if the removal may be in a change
    /// feed, which would get it again after a replay.
    pub(crate) fn note_removal(&mut self, act: Act, key: &[u8]) {
        const FED_JOURNAL: u16 = hooks::JOURNAL | hooks::FEEDS;
        if self.hooks & hooks::LOG != 0 || self.hooks & FED_JOURNAL == FED_JOURNAL {
            self.changes.push_removal(act, self.context.db, key);
        }
    }

    /// Records what the current call has chosen by chance or by the layout of a value, which differs
    /// after a restart and between members. A replay gets these bytes from [`View::given_choice`].
    #[inline]
    pub fn note_choice(&mut self, choice: impl FnOnce(&Self) -> Vec<u8>) {
        if self.is_recorded() {
            self.choice = Some(choice(self));
        }
    }

    /// What the current call has chosen when it first ran, if this view repeats its record.
    #[inline]
    pub fn given_choice(&mut self) -> Option<Vec<u8>> {
        self.choice.take()
    }

    /// Lets the journal, the log and replicas get another argument than the client has sent: one with which
    /// a replay does what the current call does. Only for [`Host::is_origin`](crate::host::Host::is_origin).
    pub fn replace_argument(&mut self, index: usize, argument: Vec<u8>) {
        self.replaced = Some(Box::new((index, argument)));
    }

    /// Whether the call may follow `compat-version 8` where that changes its effect. It may not if every
    /// member runs it, because stored proposals must replay as they first ran.
    #[must_use]
    pub fn follows_redis_8(&self) -> bool {
        self.limits().compat_version() >= 8 && self.host.is_origin()
    }

    /// The current call's arguments after [`View::replace_argument`].
    pub(crate) fn recorded_args<'a>(&'a self, args: Args<'a>) -> Cow<'a, [&'a [u8]]> {
        with_replaced(args, self.replaced.as_deref())
    }

    /// Sets the conditions under which a recorded call has run.
    pub(crate) fn repeat(&mut self, facts: &Facts, choice: Option<&[u8]>) {
        self.choice = choice.map(<[u8]>::to_vec);
        (self.context.db, self.context.touch) = (facts.db, facts.touch);
        self.random.set(facts.seed.unwrap_or(0));
    }

    /// Removes a key if it has expired.
    pub(crate) fn expire(&mut self, key: &[u8], effects: &mut Effects) {
        self.remove_if_expired(key, self.hash(key), effects);
    }

    /// Runs a call, and records it for the journal if it changed anything.
    pub(crate) fn note_call<T>(&mut self, args: Args<'_>, call: impl FnOnce(&mut Self) -> T) -> T {
        let (seed, db) = (self.random.get(), self.context.db);
        let wrote = std::mem::replace(&mut self.wrote, false);
        let result = call(self);
        let choice = self.choice.take();
        let replaced = self.replaced.take();
        if self.wrote | std::mem::take(&mut self.has_sent) {
            let seed = (self.random.get() != seed).then_some(seed);
            let touch = self.context.touch;
            let token = Some(self.drawn.take()).filter(|token| *token != 0);
            let args = &with_replaced(args, replaced.as_deref());
            self.changes
                .push_chosen(&JournalCall { db, seed, token, touch, args }, choice.as_deref());
        }
        if let Some(args) = self.pending.as_mut().and_then(|pending| pending.next_call.take()) {
            self.record_call(&args.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
        self.wrote |= wrote;
        result
    }

    /// Whether a journal or a log takes this view's changes.
    #[inline]
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.hooks & hooks::JOURNAL != 0
    }

    /// Records a command that repeats a change for which no client has asked.
    pub(super) fn record_call(&mut self, args: Args<'_>) {
        if self.is_recorded() {
            self.changes.push(&JournalCall {
                db: self.context.db,
                seed: None,
                token: None,
                touch: Touch::No,
                args,
            });
        }
    }

    /// Lets `compact` replace the calls so far, if they have grown enough.
    #[inline]
    pub(crate) fn compact_calls(&mut self, compact: impl FnOnce(Changes, &mut Self) -> Changes) {
        if self.changes.needs_compaction() {
            // The DEL that stands for an emptied key is no client's.
            let dropped_len = self.dropped_jobs.len();
            self.changes = compact(std::mem::take(&mut self.changes), self);
            self.dropped_jobs.truncate(dropped_len);
            self.changes.note_compacted();
        }
    }

    /// Runs a call. If it changed anything, `tell` says what, for replicas.
    pub(crate) fn retell_call<T>(
        &mut self,
        call: impl FnOnce(&mut Self) -> T,
        tell: impl FnOnce(&Self, &T, &mut Told),
    ) -> T {
        let wrote = std::mem::replace(&mut self.wrote, false);
        self.replaced = None;
        let result = call(self);
        if self.wrote {
            let mut told = self.told.take().unwrap_or_default();
            tell(self, &result, &mut told);
            self.told = Some(told);
        }
        self.wrote |= wrote;
        result
    }

    /// Whether there are replicas that [`View::tell`] tells.
    #[inline]
    #[must_use]
    pub fn tells(&self) -> bool {
        self.hooks() & hooks::TELL != 0
    }

    /// Tells replicas what the running command has done that neither its arguments nor its reply
    /// say. It comes before what its row tells.
    pub fn tell(&mut self, told: &Told) {
        if self.tells() {
            self.told.get_or_insert_default().append(told);
        }
    }

    /// Tells replicas that they lack something.
    pub fn withhold(&mut self, withheld: Withheld) {
        if self.tells() {
            self.tell(&withheld.told(self.db()));
        }
    }

    /// Asks the host for a native lock or a lease, and tells replicas how long it may last.
    ///
    /// # Errors
    /// Those of [`Host::may_grant`](crate::host::Host::may_grant).
    pub fn ask_to_grant(&mut self, grant: Grant<'_>) -> Result<(), CommandError> {
        self.host.may_grant(grant)?;
        let end = ClockMillis(self.now().0.saturating_add(grant.lifetime_ms));
        self.withhold(Withheld::Lock(self.date_of(end)));
        Ok(())
    }

    /// Hands what was told to replicas. The shards are still locked.
    #[inline]
    pub(crate) fn tell_replicas(&mut self) {
        if let Some(told) = self.told.take().filter(|told| !told.is_empty()) {
            match (self.log(), self.keyspace.replicas.get().map(Arc::clone)) {
                (Some(log), Some(replicas)) => {
                    log.at_commit(Box::new(move || replicas.append(&told)))
                }
                _ => self.keyspace.tell(&told),
            }
        }
    }

    /// The bytes of the calls so far, if they are kept for a journal, a log or replicas.
    #[must_use]
    pub fn recorded_len(&self) -> Option<usize> {
        // Where every member runs the calls, the replicas of one must not decide anything.
        let is_kept = self.hooks & (hooks::JOURNAL | hooks::TELL) != 0 && !self.host.is_replica();
        is_kept.then(|| {
            let told_len = self.told.as_ref().map_or(0, |told| told.len_bytes());
            self.changes.len_bytes().max(told_len)
                + self.pending.as_ref().map_or(0, |of| of.len_bytes)
        })
    }

    /// Writes the recorded calls to the journal or the log. The shards are still locked.
    pub(crate) fn journal_calls(&mut self) {
        self.settle_dropped_jobs();
        let changes = std::mem::take(&mut self.changes);
        if !changes.is_empty() {
            let (now, mut charge) = (self.context.now, Charge::default());
            charge.set_roughly(Buffer::RunningScripts, changes.memory_len());
            let write = &mut |out: &mut Vec<u8>| changes.write(now, out);
            let number = match self.log() {
                Some(log) => {
                    let _growing = Buffer::RaftInFlight.growing();
                    log.append(write)
                }
                None => self.host.journal(write),
            };
            self.note_record(number);
        } else if let Some(log) = self.host.log().filter(|_| !self.wants_everything) {
            log.note_unchanged();
        }
    }

    /// Writes the only command of this view to the journal if it changed anything.
    pub(crate) fn journal_command(&mut self, args: Args<'_>) {
        if self.wrote {
            let Context { db, now, touch, .. } = self.context;
            let seed = (self.random.get() != self.context.seed).then_some(self.context.seed);
            let token = Some(self.drawn.get()).filter(|token| *token != 0);
            let number = {
                let args = &self.recorded_args(args);
                let call = JournalCall { db, seed, token, touch, args };
                self.host.journal(&mut |out| write_single(now, &call, self.choice.as_deref(), out))
            };
            self.note_record(number);
        }
    }
}

#[inline]
fn with_replaced<'a>(
    args: Args<'a>,
    replaced: Option<&'a (usize, Vec<u8>)>,
) -> Cow<'a, [&'a [u8]]> {
    let mut args = Cow::from(args);
    if let Some((index, argument)) = replaced {
        args.to_mut()[*index] = argument;
    }
    args
}
