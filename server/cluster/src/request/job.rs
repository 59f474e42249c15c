//! A client's proposal or read, decoded so that it can be routed.

use holdfast_engine::CommandError;
use holdfast_engine::context::{Context, Touch};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, CommandTable, Handler, ScriptName};
use holdfast_engine::host::Host;
use holdfast_engine::script::Sha;
use holdfast_engine::slots::Colocation;
use holdfast_engine::source_time::SourceTime;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::Watch;
use holdfast_raft::runtime::threads::run_copy;
use holdfast_raft::wire::Malformed;

use crate::entry::action::Action;
use crate::entry::batch::{Decoder, Items, Proposal, Seen, Sender, Tag};
use crate::entry::codec::Wire;
use crate::entry::multi::layout::Goal;
use crate::entry::multi::program::Kept;
use crate::state::multi::ledger::Needs;

/// One command.
#[derive(Debug, Clone)]
pub(crate) struct Call<'a> {
    pub(crate) db: DbIndex,
    pub(crate) row: &'static Command,
    pub(crate) args: Vec<&'a [u8]>,
}

impl<'a> Call<'a> {
    /// A part of another command.
    pub(crate) fn of(engine: &Engine, db: DbIndex, args: Vec<&'a [u8]>) -> Self {
        let row =
            engine.table().row_of(&args).expect("Invariant: a command is made of known commands");
        Self { db, row, args }
    }

    /// The keys that it names, in each database that it reaches.
    pub(crate) fn keys(&self, databases: u16) -> Vec<(DbIndex, &[u8])> {
        let mut keys = Vec::new();
        for db in self.row.databases_of(&self.args, self.db, databases) {
            self.row.each_named_key(&self.args, |key| keys.push((db, key)));
        }
        keys
    }
}

/// The kind of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form<'a> {
    Command,
    Once(Tag<'a>),
    Transaction,
    /// An encoded [`Action`] that only reads, or that a program carries out.
    Question(&'a [u8]),
    /// Something of group 0, such as SCRIPT LOAD.
    Other,
}

/// A proposal or a read.
#[derive(Debug)]
pub(crate) struct Job<'a> {
    /// As it was encoded.
    pub(crate) bytes: &'a [u8],
    pub(crate) form: Form<'a>,
    pub(crate) calls: Vec<Call<'a>>,
    pub(crate) watches: Vec<Watch>,
    pub(crate) needs: Needs,
    /// The rules by which it was given those slots.
    pub(crate) colocation: Colocation,
    pub(crate) touch: Touch,
    pub(crate) seen: Seen,
    pub(crate) rules: Option<&'a [u8]>,
    sender: Option<Sender>,
    /// Set if it comes from the server that the cluster replicates.
    pub(crate) source: Option<SourceTime>,
}

impl<'a> Job<'a> {
    /// Decodes all jobs.
    pub(crate) fn all(bytes: &'a [u8], engine: &Engine) -> Result<Vec<Self>, Malformed> {
        let (table, colocation) = (engine.table(), engine.keyspace().colocation());
        let mut decoder = Decoder::over(bytes);
        let jobs = std::iter::from_fn(|| Self::next(&mut decoder, table, &colocation).transpose());
        run_copy(bytes.len(), || jobs.collect())
    }

    /// Decodes the next job; `None` after the last.
    pub(crate) fn next(
        decoder: &mut Decoder<'a>,
        table: &CommandTable,
        colocation: &Colocation,
    ) -> Result<Option<Self>, Malformed> {
        let rest = decoder.rest();
        let Some(proposal) = decoder.next()? else { return Ok(None) };
        let call = |(db, args): (DbIndex, Vec<&'a [u8]>)| {
            let row = table.row_of(&args).filter(|row| row.accepts(args.len()));
            Ok(Call { db, row: row.ok_or(Malformed("command"))?, args })
        };
        let one = || call((decoder.db, decoder.args.to_vec())).map(|call| vec![call]);
        let many = |steps: Vec<_>| steps.into_iter().map(call).collect::<Result<_, Malformed>>();
        let (form, calls, watches) = match proposal {
            Proposal::Command => (Form::Command, one()?, Vec::new()),
            Proposal::Once(tag) => (Form::Once(tag), one()?, Vec::new()),
            Proposal::Transaction { steps, watches } => (Form::Transaction, many(steps)?, watches),
            Proposal::Across { action, steps, watches } => {
                (Form::Question(action), many(steps)?, watches)
            }
            _ => (Form::Other, Vec::new(), Vec::new()),
        };
        let mut needs = Needs::default();
        calls.iter().for_each(|call| needs.add_command(call.row, &call.args, colocation));
        watches.iter().for_each(|watch| needs.add_key(&watch.key, colocation));
        let bytes = &rest[..rest.len() - decoder.rest().len()];
        let Decoder { touch, seen, rules, sender, source, .. } = *decoder;
        Ok(Some(Self {
            bytes,
            form,
            calls,
            watches,
            needs,
            colocation: colocation.clone(),
            touch,
            seen,
            rules,
            sender,
            source,
        }))
    }

    pub(crate) fn slot_of(&self, key: &[u8]) -> u16 {
        self.colocation.slot_of(key)
    }

    /// Its goal, if it moves keys between groups.
    pub(crate) fn goal(&self) -> Option<Goal> {
        let Form::Question(action) = self.form else { return None };
        if let Ok(Action::Relocate { goal }) = Action::decoded(action) { Some(goal) } else { None }
    }

    /// Whether it can run without the log.
    pub(crate) fn is_read(&self) -> bool {
        match self.form {
            Form::Command => runs_without_log(self.calls[0].row, self.sender),
            Form::Question(_) => true,
            Form::Once(_) | Form::Transaction | Form::Other => false,
        }
    }

    /// Whether it is one script or function.
    pub(crate) fn is_script(&self) -> bool {
        self.form == Form::Command && matches!(self.calls[0].row.handler, Handler::Script(_))
    }

    /// The job for a leader that may not know its script, which is taken from `engine`.
    pub(crate) fn with_script_text(&self, engine: &Engine) -> Result<Items, CommandError> {
        let named = self.calls.first().map(|call| (call, call.row.script));
        let (Form::Command, Some((call, ScriptName::Sha { with_text }))) = (self.form, named)
        else {
            return Ok(Items::from_parts(self.bytes.to_vec(), 1));
        };
        let script = Sha::parse(call.args[1]).and_then(|sha| engine.scripts().find(&sha));
        let script = script.ok_or(CommandError::NO_SCRIPT)?;
        let args = [&[with_text.as_bytes(), &script.body[..]], &call.args[2..]].concat();
        Ok(self.encode(|items| items.command(call.db, self.touch, &args)))
    }

    /// The proposal of an action for a part of this job.
    pub(crate) fn items(&self, action: &Action, calls: &[Call<'_>], watches: &[Watch]) -> Items {
        let steps: Vec<_> = calls.iter().map(|call| (call.db, &call.args[..])).collect();
        self.encode(|items| items.across(self.touch, &action.encoded(), &steps, watches))
    }

    /// The proposal that `add` appends, on behalf of this job's client.
    pub(crate) fn encode(&self, add: impl FnOnce(&mut Items)) -> Items {
        let mut items = self.source.map_or_else(Items::default, Items::of_source);
        items.bind(self.rules.map(<[u8]>::to_vec));
        items.sent_by(self.sender);
        add(&mut items);
        items.note(self.seen);
        items
    }
}

/// Runs a command as if no key existed.
pub(crate) fn run_on_nothing(
    engine: &Engine,
    call: &Call<'_>,
    now: ClockMillis,
    host: &dyn Host,
) -> Kept {
    let effects = &mut Effects::new(EventClass::NONE);
    let ran = engine.stage().run(call.row, &call.args, Context::in_db(call.db, now), host, effects);
    Kept { wait: effects.wait, ..ran.reply.into() }
}

/// Whether a command only reads, and needs no entry. The keys of a sender are tracked when its entry is applied. Those of a
/// script are tracked while it runs on the sender's node, and any other node declines to run it.
pub(super) fn runs_without_log(row: &Command, sender: Option<Sender>) -> bool {
    (sender.is_none() || matches!(row.handler, Handler::Script(_))) && !row.is_write()
}
