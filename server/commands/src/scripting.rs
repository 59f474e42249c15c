//! EVAL, EVALSHA and their read-only forms. FCALL uses the same code to run functions.
//!
//! A script starts with the shards of its declared keys locked. If it accesses another key, that
//! shard is locked too if it is free. If it is busy, the script starts again with every shard locked,
//! and so do all later runs of it. One script at a time has the [`Priority`](holdfast_engine::keyspace::Priority) to wait instead. It is taken
//! at the first write, so only a script that writes beside another one keeps copies to be undone by.
//!
//! In one of several Raft groups a script has only the slots of its declared keys. If it needs another one,
//! it is undone, and the cluster runs it across groups.

mod caller;
mod request;

use std::sync::Arc;

use holdfast_engine::command::{Access, Args, Begin, Find, Flags, KeySpec, Scope, ScriptFlags};
use holdfast_engine::effects::{Effects, Straying};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::{Command, Runner, ScriptError, ScriptName};
use holdfast_engine::host::{ScriptKind, ScriptProgress};
use holdfast_engine::keyspace::{Copies, View};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::script::{Caller, Sha, Shebang, Vm, compile, with_vm_for};
use holdfast_engine::scripts::Script;

use self::caller::ScriptCaller;
use self::request::OTHER_SLOT;
pub(super) use self::request::{Mode, Run, split};

/// `EVAL script numkeys [key [key ...]] [arg [arg ...]]`: the script's result. O(script).
fn eval(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<Reply, ScriptError> {
    eval_body(engine, view, args, effects, Mode::Any)
}

fn eval_ro(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<Reply, ScriptError> {
    eval_body(engine, view, args, effects, Mode::ReadOnly)
}

/// `EVALSHA sha1 numkeys [key [key ...]] [arg [arg ...]]`: as EVAL, for a cached script. O(script).
fn evalsha(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<Reply, ScriptError> {
    eval_named(engine, view, args, effects, Mode::Any)
}

fn evalsha_ro(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<Reply, ScriptError> {
    eval_named(engine, view, args, effects, Mode::ReadOnly)
}

fn eval_body(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    mode: Mode,
) -> Result<Reply, ScriptError> {
    let (keys, argv) = split(args, CommandError::NOT_AN_INTEGER)?;
    let sha = Sha::of(args[1]);
    let script = match engine.scripts().find_for_use(&sha) {
        Some(script) => script,
        None => {
            let flags = Shebang::parse(args[1])?.flags;
            compile(view.limits(), &sha, args[1])?;
            engine.scripts().remember(sha, args[1], flags)
        }
    };
    run_script(engine, view, args, (&sha, &script), (keys, argv), effects, mode)
}

fn eval_named(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    effects: &mut Effects,
    mode: Mode,
) -> Result<Reply, ScriptError> {
    let (keys, argv) = split(args, CommandError::NOT_AN_INTEGER)?;
    let Some(sha) = Sha::parse(args[1]) else { return Err(CommandError::NO_SCRIPT.into()) };
    let Some(script) = engine.scripts().find_for_use(&sha) else {
        return Err(CommandError::NO_SCRIPT.into());
    };
    run_script(engine, view, args, (&sha, &script), (keys, argv), effects, mode)
}

fn run_script(
    engine: &dyn Runner,
    view: &mut View<'_>,
    args: Args<'_>,
    (sha, script): (&Sha, &Arc<Script>),
    (keys, argv): (Args<'_>, Args<'_>),
    effects: &mut Effects,
    mode: Mode,
) -> Result<Reply, ScriptError> {
    view.note_seen(script.record.load(std::sync::atomic::Ordering::Relaxed));
    let run = Run { args, flags: script.flags, reach: &script.reach, kind: ScriptKind::Script };
    run.run(engine, view, effects, mode, |vm, caller| vm.run(sha, &script.body, keys, argv, caller))
}

impl Run<'_> {
    /// Checks whether the script may run now, then runs it with `start`.
    pub(super) fn run(
        &self,
        engine: &dyn Runner,
        view: &mut View<'_>,
        effects: &mut Effects,
        mode: Mode,
        start: impl FnOnce(&Vm, &mut dyn Caller) -> CommandResult,
    ) -> Result<Reply, ScriptError> {
        let (host, limits, flags) = (view.host(), view.limits(), self.flags);
        if flags.is_some_and(|flags| !flags.no_writes && mode == Mode::ReadOnly) {
            return Err(CommandError::known(
                "ERR Can not execute a script with write flag using *_ro command.",
            )
            .into());
        }
        // A transaction that has begun to write runs to its end. What every member runs must replay
        // as it first ran.
        let must_finish = view.wrote() && host.is_origin();
        if flags.is_some_and(ScriptFlags::needs_memory) && !must_finish && host.is_out_of_memory() {
            return Err(CommandError::known(
                "OOM allow-oom flag is not set on the script, can not run it when used memory > \
                 'maxmemory'",
            )
            .into());
        }
        if flags.is_some_and(|flags| !flags.no_writes)
            && let Some(error) = view.refusal()
        {
            return Err(error.into());
        }
        let selected = view.db();
        host.script_progress(ScriptProgress::Begin(self.kind))?;
        if effects.straying == Straying::Allowed {
            view.begin_undo(
                if self.reach.is_trusted() { Copies::Small } else { Copies::All },
                effects,
            );
        }
        let protocol = view.context().protocol;
        let mut caller = ScriptCaller::new(self, engine, view, effects, mode);
        let mut result = with_vm_for(limits, (host, protocol), |vm| start(vm, &mut caller));
        if caller.must_be_taken_back {
            result = Err(caller.take_back());
        }
        let (starts_again, has_strayed) = (caller.starts_again, caller.has_strayed);
        drop(caller);
        if starts_again {
            view.undo(effects);
        }
        // The host must learn that the script has ended, even if it failed.
        let ended = host.script_progress(ScriptProgress::End);
        view.select(selected);
        effects.wait = None;
        // The script's own error also says where it has stopped.
        if result.is_ok() || starts_again {
            ended?;
        }
        if has_strayed {
            effects.straying = Straying::Happened;
            return Err(OTHER_SLOT.into());
        }
        if effects.straying == Straying::Allowed && view.wrote() {
            self.reach.note_confined_write();
        }
        if starts_again {
            return Err(ScriptError::NeedsEverything);
        }
        Ok(result?)
    }
}

/// The keys of a script call: a count at argument 2, then the keys.
pub(super) const KEYS: &[KeySpec] = &[KeySpec {
    begin: Begin::Index(2),
    find: Find::Count { at: 0, first: 1, step: 1 },
    access: Access::Update,
}];

pub(super) const READ_KEYS: &[KeySpec] = &[KeySpec {
    begin: Begin::Index(2),
    find: Find::Count { at: 0, first: 1, step: 1 },
    access: Access::Read,
}];

pub(super) const FLAGS: Flags = Flags::NOSCRIPT
    .with(Flags::STALE)
    .with(Flags::SKIP_MONITOR)
    .with(Flags::NO_ASYNC_LOADING)
    .with(Flags::MAY_REPLICATE)
    .with(Flags::MOVABLE_KEYS);

pub(super) const RO_FLAGS: Flags = Flags::NOSCRIPT
    .with(Flags::STALE)
    .with(Flags::SKIP_MONITOR)
    .with(Flags::NO_ASYNC_LOADING)
    .with(Flags::READONLY)
    .with(Flags::MOVABLE_KEYS);

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::script("eval", -3, eval).keys(KEYS).flags(FLAGS).scope(Scope::Keys).doc(
        "2.6.0",
        "Depends on the script that is executed.",
        "script numkeys [key [key ...]] [arg [arg ...]]",
        "Executes a server-side Lua script.",
    ),
    Command::script("eval_ro", -3, eval_ro).keys(READ_KEYS).flags(RO_FLAGS).doc(
        "7.0.0",
        "Depends on the script that is executed.",
        "script numkeys [key [key ...]] [arg [arg ...]]",
        "Executes a read-only server-side Lua script.",
    ),
    Command::script("evalsha", -3, evalsha)
        .script_named(ScriptName::Sha { with_text: "eval" })
        .keys(KEYS)
        .flags(FLAGS)
        .doc(
            "2.6.0",
            "Depends on the script that is executed.",
            "sha1 numkeys [key [key ...]] [arg [arg ...]]",
            "Executes a server-side Lua script by SHA1 digest.",
        ),
    Command::script("evalsha_ro", -3, evalsha_ro)
        .script_named(ScriptName::Sha { with_text: "eval_ro" })
        .keys(READ_KEYS)
        .flags(RO_FLAGS)
        .doc(
            "7.0.0",
            "Depends on the script that is executed.",
            "sha1 numkeys [key [key ...]] [arg [arg ...]]",
            "Executes a read-only server-side Lua script by SHA1 digest.",
        ),
];
