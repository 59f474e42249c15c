//! Turns the calls of a program into rounds of steps. It runs on the program's own thread, and blocks.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use holdfast_engine::across::{Expiry, Loan};
use holdfast_engine::command::{Args, Flags};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{LeaseUse, Spread};
use holdfast_engine::slots::SlotRange;
use holdfast_engine::transaction::Watch;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::types::GroupId;

use crate::entry::batch::Items;
use crate::entry::codec::Wire;
use crate::entry::multi::lease::LeaseStep;
use crate::entry::multi::program::{KEPT_LEN_MAX, Kept, Move, StepId, Work};
use crate::multi::leases::{self, Courier, Holders};
use crate::multi::merge::merge;
use crate::multi::plan::expiry_for;
use crate::request::job::{Call, Job};

/// All other programs wait for a program, so a script may take no more rounds than this.
const ROUNDS_MAX: u32 = 100_000;

const TOO_LONG: CommandError = CommandError::known(
    "ERR a script across Raft groups may make 100,000 calls, with 256 MiB of replies; its earlier calls have \
     taken effect. Give its keys one hash tag",
);

/// The groups and their slots, in the order of those. They cover all slots.
pub(super) type Owners = Vec<(GroupId, SlotRange)>;

/// Steps that run side by side, in different groups.
pub(super) struct Round {
    pub(super) steps: Vec<(GroupId, Items)>,
    pub(super) may_write: bool,
}

/// Why a round has no results.
#[derive(Debug)]
pub(super) enum Halt {
    /// A group was split. The call must begin again, with these owners.
    Moved(Owners),
    /// As `Moved`, for a group that was merged into another.
    Retired(Owners),
    /// The program is over, or this driver has given it up.
    Over,
    /// The call fails, for every driver alike.
    Failed(CommandError),
}

/// What one group does in a round.
pub(super) struct Task<'a> {
    place: usize,
    work: Work,
    calls: Vec<Call<'a>>,
    pub(super) watches: Vec<Watch>,
}

impl<'a> Task<'a> {
    pub(super) fn new(place: usize, work: Work, call: Option<Call<'a>>) -> Self {
        Self { place, work, calls: call.into_iter().collect(), watches: Vec::new() }
    }
}

/// What a program has done so far.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tally {
    pub(super) rounds: u32,
    pub(super) kept_len: usize,
    pub(super) has_written: bool,
    pub(super) hits: u32,
    pub(super) misses: u32,
}

/// The calls of one program.
pub(super) struct Calls<'a> {
    pub(super) job: &'a Job<'a>,
    number: u64,
    pub(super) engine: &'a Engine,
    pub(super) owners: Owners,
    send: &'a dyn Fn(Round) -> Result<Vec<Kept>, Halt>,
    pub(super) id: StepId,
    pub(super) tally: Tally,
    /// Whether its writes run although memory is full.
    pub(super) allows_oom: bool,
    pub(super) is_over: bool,
}

impl<'a> Calls<'a> {
    /// `engine` gives the commands, the number of databases and the order of SCAN.
    pub(super) fn new(
        (job, number): (&'a Job<'a>, u64),
        engine: &'a Engine,
        owners: Owners,
        send: &'a dyn Fn(Round) -> Result<Vec<Kept>, Halt>,
    ) -> Self {
        let (id, tally, allows_oom, is_over) = Default::default();
        Self { job, number, engine, owners, send, id, tally, allows_oom, is_over }
    }

    /// Makes the next call. A group with a step of the program cannot be split, so if `call` begins again
    /// after a split, it has the same steps there as before.
    pub(super) fn next(&mut self, call: impl Fn(&mut Self) -> Result<Kept, Halt>) -> Kept {
        let (nth, tally) = (self.id.0 + 1, self.tally);
        let mut failure = self.failure();
        while failure.is_none() {
            (self.id, self.tally) = ((nth, 0), tally);
            match call(self) {
                Ok(kept) => return kept,
                Err(Halt::Moved(owners) | Halt::Retired(owners)) => self.owners = owners,
                Err(Halt::Over) => (self.is_over, failure) = (true, Some(TOO_LONG)),
                Err(Halt::Failed(error)) => failure = Some(error),
            }
        }
        failure.map_or(Reply::Nil, Reply::error).into()
    }

    /// The error of all further calls, if none can run. No client sees that of a program that is over.
    pub(super) fn failure(&self) -> Option<CommandError> {
        let Tally { rounds, kept_len, .. } = self.tally;
        (self.is_over || rounds >= ROUNDS_MAX || kept_len > KEPT_LEN_MAX).then_some(TOO_LONG)
    }

    pub(super) fn place_of(&self, slot: u16) -> usize {
        self.owners.partition_point(|(_, slots)| slots.end <= slot)
    }

    /// Whether one group owns all that a command needs.
    pub(super) fn has_one_owner(&self, call: &Call<'_>) -> bool {
        let mut places = BTreeSet::new();
        call.row.each_named_key(&call.args, |key| {
            _ = places.insert(self.place_of(self.job.slot_of(key)))
        });
        places.len() <= 1 && !call.row.needs_all_slots(&call.args)
    }

    pub(super) fn round(&mut self, tasks: Vec<Task<'_>>) -> Result<Vec<Kept>, Halt> {
        self.id.1 += 1;
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let may_write = tasks.iter().any(|task| match task.work {
            Work::Run { .. } | Work::Lease { .. } => {
                task.calls.iter().any(|call| call.row.is_write())
            }
            Work::Replay {}
            | Work::Bury { .. }
            | Work::Return { .. }
            | Work::Place { .. }
            | Work::Once { reply: Some(_), .. } => true,
            Work::Pack { .. } | Work::Letters {} | Work::Takes {} => false,
            Work::Check { .. } | Work::Keep { .. } | Work::Once { .. } => false,
        });
        let step = |Task { place, work, calls, watches }| {
            let (group, slots) = self.owners[place];
            let step = Move::Step { number: self.number, id: self.id, slots, work };
            (group, self.job.items(&step.into(), &calls, &watches))
        };
        let all = (self.send)(Round { steps: tasks.into_iter().map(step).collect(), may_write })?;
        self.tally.rounds += 1;
        for kept in &all {
            self.tally.kept_len += kept.weight();
            self.tally.hits += kept.lookups.0;
            self.tally.misses += kept.lookups.1;
        }
        if let Some(Reply::Error(error)) =
            all.iter().map(|kept| &kept.reply).find(|of| of.is_error())
        {
            return Err(Halt::Failed((**error).clone()));
        }
        self.tally.has_written |= may_write;
        Ok(all)
    }

    pub(super) fn step(&mut self, task: Task<'_>) -> Result<Kept, Halt> {
        self.round(vec![task])?.pop().ok_or(Halt::Over)
    }

    /// Returns the reply that the first driver has had in the place of this one.
    pub(super) fn keep(&mut self, reply: &Reply) -> Result<Kept, Halt> {
        self.step(Task::new(0, Work::Keep { reply: reply.encoded() }, None))
    }

    /// Does the work of RAFT.ONCE in the group that would do it without a program, and locks a key there.
    pub(super) fn once(&mut self, work: Work) -> Result<Kept, Halt> {
        let mut keys = Vec::new();
        let call = &self.job.calls[0];
        call.row.each_named_key(&call.args, |key| keys.push(key));
        let last = keys.into_iter().max_by_key(|key| self.job.slot_of(key));
        let place = match self.job.needs.all {
            true => self.owners.len() - 1,
            false => self.place_of(last.map_or(0, |key| self.job.slot_of(key))),
        };
        let watches = last.map(|key| Watch { db: call.db, key: key.to_vec(), version: 0 });
        self.step(Task { watches: watches.into_iter().collect(), ..Task::new(place, work, None) })
    }

    /// Locks and checks the watches and conditions of a transaction. The reply is nil if one fails.
    pub(super) fn check(&mut self) -> Result<Kept, Halt> {
        let new = |place| Task::new(place, Work::Check { lends: Vec::new() }, None);
        let mut tasks: Vec<Task<'_>> = (0..self.owners.len()).map(new).collect();
        for watch in &self.job.watches {
            tasks[self.place_of(self.job.slot_of(&watch.key))].watches.push(watch.clone());
        }
        for call in self.job.calls.iter().filter(|call| call.row.flags.has(Flags::CONDITION)) {
            call.row.each_named_key(&call.args, |key| {
                tasks[self.place_of(self.job.slot_of(key))].calls.push(call.clone());
            });
        }
        tasks.retain(|task| task.watches.len() + task.calls.len() > 0);
        let failed = self.round(tasks)?.into_iter().find(|kept| kept.reply == Reply::Nil);
        Ok(failed.unwrap_or(Reply::Ok.into()))
    }

    /// Runs a command that also reads the keys `further`.
    pub(super) fn run(&mut self, call: &Call<'_>, further: Args<'_>) -> Result<Kept, Halt> {
        if call.row.lease == Some(LeaseUse::Revokes) {
            // It locks whole groups, so it must not begin while it would have to wait for one.
            at_once(leases::reach(self, call))?;
        }
        if leases::changes_lease(call) {
            return at_once(leases::change(self, call)).map(Kept::from);
        }
        if let Some(id) = call.row.tied_lease(&call.args) {
            let (_, slots) = self.owners[self.place_of(self.job.slot_of(call.args[1]))];
            at_once(leases::copy(self, id, slots))?;
        }
        if call.row.may_bury(&call.args) {
            return self.run_burying(call);
        }
        let mut pieces: BTreeMap<usize, (Call<'_>, Vec<usize>)> = BTreeMap::new();
        let (how, token) = match call.row.spread {
            Spread::Together | Spread::AnyKey => return self.run_together(call, further),
            Spread::EachKey(how) => {
                for (nth, key) in call.args[1..].iter().enumerate() {
                    let new = || (Call { args: vec![call.args[0]], ..*call }, Vec::new());
                    let piece =
                        pieces.entry(self.place_of(self.job.slot_of(key))).or_insert_with(new);
                    piece.0.args.push(key);
                    piece.1.push(nth);
                }
                (how, 0)
            }
            Spread::Everywhere(how) => {
                pieces.extend(
                    (0..self.owners.len()).map(|place| (place, (call.clone(), Vec::new()))),
                );
                // No group changes before all are locked.
                let lock = |place: &usize| {
                    Task::new(*place, Work::Check { lends: Vec::new() }, Some(call.clone()))
                };
                let locked =
                    self.round(pieces.keys().filter(|_| call.row.is_write()).map(lock).collect())?;
                (how, locked.iter().map(|kept| kept.token).max().unwrap_or(0))
            }
        };
        let work = Work::Run { loans: Vec::new(), token, is_first: false };
        let tasks =
            pieces.iter().map(|(place, of)| Task::new(*place, work.clone(), Some(of.0.clone())));
        let replies = self.round(tasks.collect())?.into_iter().map(|kept| kept.reply);
        let replies = replies.zip(pieces.values().map(|(_, positions)| &positions[..]));
        Ok(merge(how, replies.collect(), self.engine.keyspace()).into())
    }

    /// Runs commands that must not fail in one round. Each comes with its only slot.
    pub(super) fn replay(&mut self, calls: &[(u16, &Call<'_>)]) -> Result<Kept, Halt> {
        let mut tasks = BTreeMap::new();
        for (slot, call) in calls {
            let place = self.place_of(*slot);
            tasks
                .entry(place)
                .or_insert_with(|| Task::new(place, Work::Replay {}, None))
                .calls
                .push((*call).clone());
        }
        self.round(tasks.into_values().collect()).map(|_| Reply::Ok.into())
    }

    /// Runs a command in the group of its last slot, which borrows the keys of the others.
    pub(super) fn run_together(
        &mut self,
        call: &Call<'_>,
        further: Args<'_>,
    ) -> Result<Kept, Halt> {
        let mut keys = BTreeSet::new();
        call.row.each_named_key(&call.args, |key| _ = keys.insert(key));
        let host = self.place_of(keys.iter().map(|key| self.job.slot_of(key)).max().unwrap_or(0));
        keys.retain(|key| self.place_of(self.job.slot_of(key)) != host);
        // Those of the host are read too, which locks them.
        keys.extend(further);
        let dbs = call.row.databases_of(&call.args, call.db, self.engine.keyspace().databases());
        let dbs = BTreeSet::from_iter(dbs);
        // The keys of a source are lent and returned without a time.
        let expiry = if self.job.source.is_some() {
            Expiry::Exact
        } else {
            expiry_for(std::slice::from_ref(call))
        };
        let lends = keys.iter().flat_map(|key| dbs.iter().map(|db| Loan::of(*db, key, expiry)));
        let lent = self.round(self.by_owner(lends, |lends| Work::Check { lends }))?;
        if !lent.is_empty() && self.tally.kept_len > KEPT_LEN_MAX {
            return Err(Halt::Failed(TOO_LONG));
        }
        let loans = lent.into_iter().flat_map(|kept| kept.loans);
        let loans =
            loans.filter(|loan| self.place_of(self.job.slot_of(&loan.key)) != host).collect();
        let is_first = !self.tally.has_written && !self.allows_oom;
        let mut ran = self.step(Task::new(
            host,
            Work::Run { loans, token: 0, is_first },
            Some(call.clone()),
        ))?;
        self.round(self.by_owner(ran.loans.drain(..), |loans| Work::Return { loans }))?;
        Ok(ran)
    }

    fn by_owner(
        &self,
        loans: impl Iterator<Item = Loan>,
        work: fn(Vec<Loan>) -> Work,
    ) -> Vec<Task<'static>> {
        let mut by_place: BTreeMap<usize, Vec<Loan>> = BTreeMap::new();
        loans.for_each(|loan| {
            by_place.entry(self.place_of(self.job.slot_of(&loan.key))).or_default().push(loan)
        });
        by_place.into_iter().map(|(place, loans)| Task::new(place, work(loans), None)).collect()
    }
}

impl Kept {
    /// The value that its reply encodes.
    pub(super) fn decoded<T: Wire>(&self) -> Result<T, Halt> {
        let bytes = if let Reply::Bulk(bytes) = &self.reply { &bytes[..] } else { &[] };
        T::decoded(bytes).map_err(|error| Halt::Failed(CommandError::new(format!("ERR {error}"))))
    }
}

fn at_once<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("Invariant: the steps of a program block its thread")
}

impl Courier for Calls<'_> {
    type Error = Halt;

    async fn send(
        &mut self,
        to: Holders<'_>,
        step: LeaseStep,
        call: Option<&Call<'_>>,
    ) -> Result<Vec<Reply>, Halt> {
        let places = (0..self.owners.len()).filter(|place| to.include(self.owners[*place].1));
        let tasks =
            places.map(|place| Task::new(place, Work::Lease { step: step.clone() }, call.cloned()));
        Ok(self.round(tasks.collect())?.into_iter().map(|kept| kept.reply).collect())
    }
}
