//! Scripts that run for long: their worker thread, BUSY, SCRIPT KILL and FUNCTION KILL.
//!
//! A script locks its shards. Commands that need them wait; all others go on. Once a script has run
//! for `busy-reply-threshold`, the commands that wait for it get the error `BUSY`. Under
//! `busy-reply-scope all` every command gets it, because some clients detect slow scripts by it.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use holdfast_config::Settings;
use holdfast_config::settings::BusyScope;
use holdfast_engine::CommandError;
use holdfast_engine::command::Args;
use holdfast_engine::host::{RunningFunction, ScriptKind, ScriptProgress};
use holdfast_raft::runtime::threads::LongWork;
use parking_lot::{Mutex, MutexGuard};

/// A younger script is not listed as running. FCALL reports the work of its library at once, and listing
/// each call would take a lock that all threads share.
const JUST_BEGUN: Duration = Duration::from_micros(50);

/// A script that has been running for some time.
#[derive(Debug)]
struct Running {
    kind: ScriptKind,
    since: Instant,
    /// The command that started it, shortened as in SLOWLOG.
    command: Vec<Vec<u8>>,
    busy: AtomicBool,
    state: Mutex<State>,
}

/// Invariant: a script reports a write before it makes it, so one that is `Killed` has written nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Killable,
    Writing,
    Killed,
}

impl Running {
    fn new(kind: ScriptKind, since: Instant, args: Args<'_>) -> Self {
        const ARGS_MAX: usize = 32;
        const ARG_LEN_MAX: usize = 128;
        let cut = |arg: &&[u8]| arg[..arg.len().min(ARG_LEN_MAX)].to_vec();
        let command = args.iter().take(ARGS_MAX).map(cut).collect();
        // It cannot be killed until its first report has been noted.
        let state = Mutex::new(State::Writing);
        Self { kind, since, command, busy: AtomicBool::new(false), state }
    }

    /// Enters a new state, unless the script was killed.
    fn enter(&self, next: State) -> Result<(), CommandError> {
        let mut state = self.state.lock();
        if *state == State::Killed {
            return Err(CommandError::known(match self.kind {
                ScriptKind::Script => "ERR Script killed by user with SCRIPT KILL...",
                ScriptKind::Function => "ERR Script killed by user with FUNCTION KILL...",
            }));
        }
        *state = next;
        Ok(())
    }

    /// Returns whether the script will end without a write.
    fn kill(&self) -> bool {
        let mut state = self.state.lock();
        if *state == State::Killable {
            *state = State::Killed;
        }
        *state == State::Killed
    }
}

/// The scripts that have been running for some time.
#[derive(Debug)]
pub struct Scripts {
    settings: Arc<Settings>,
    running: Mutex<Vec<Arc<Running>>>,
    busy: AtomicUsize,
    /// Whether a busy script makes the server refuse all commands (`busy-reply-scope all`).
    refuses_all: AtomicBool,
}

/// The script that a command runs.
#[derive(Debug)]
pub(crate) struct Current {
    kind: ScriptKind,
    since: Instant,
    running: Option<Arc<Running>>,
    /// Its clock counts from `since`.
    work: LongWork,
}

impl Scripts {
    /// Creates the state of a server without running scripts.
    #[must_use]
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            running: Mutex::default(),
            busy: AtomicUsize::new(0),
            refuses_all: AtomicBool::new(false),
        }
    }

    fn running(&self) -> MutexGuard<'_, Vec<Arc<Running>>> {
        self.running.lock()
    }

    /// Whether a script has run for longer than `busy-reply-threshold`.
    #[must_use]
    pub fn any_busy(&self) -> bool {
        self.busy.load(Acquire) > 0
    }

    /// Checks that no busy script makes the server refuse all commands.
    ///
    /// # Errors
    /// `BUSY …` under `busy-reply-scope all`, while a script has run for too long.
    #[inline]
    pub fn admit(&self) -> Result<(), CommandError> {
        if self.refuses_all.load(Acquire) { Err(self.busy_error()) } else { Ok(()) }
    }

    /// The error `BUSY`. It names the command that kills the script which has run for longest.
    #[cold]
    fn busy_error(&self) -> CommandError {
        let running = self.running();
        let busy = running.iter().filter(|script| script.busy.load(Acquire));
        match busy.min_by_key(|script| script.since).map(|script| script.kind) {
            Some(ScriptKind::Function) => CommandError::BUSY_FUNCTION,
            _ => CommandError::BUSY_SCRIPT,
        }
    }

    /// Records the progress of a command's script. Returns an error if the script must end.
    pub(crate) fn progress(
        &self,
        place: &mut Option<Current>,
        progress: ScriptProgress<'_>,
    ) -> Result<(), CommandError> {
        match progress {
            ScriptProgress::Begin(kind) => {
                *place = Some(Current {
                    kind,
                    since: Instant::now(),
                    running: None,
                    work: LongWork::new(0),
                });
                Ok(())
            }
            ScriptProgress::Running { instructions, wrote, args } => match place {
                Some(current) => self.go_on(current, args, instructions, wrote),
                None => Ok(()),
            },
            ScriptProgress::End => {
                let Some(running) = place.take().and_then(|current| current.running) else {
                    return Ok(());
                };
                let mut list = self.running();
                list.retain(|other| !Arc::ptr_eq(other, &running));
                self.count_busy(&list);
                // A killed script must fail even now, or it might start again and write.
                running.enter(State::Writing)
            }
        }
    }

    /// Updates the flags that other commands check.
    fn count_busy(&self, running: &[Arc<Running>]) {
        let busy = running.iter().filter(|script| script.busy.load(Acquire)).count();
        let all = self.settings.busy_reply_scope() == BusyScope::All;
        self.busy.store(busy, Release);
        self.refuses_all.store(all && busy > 0, Release);
    }

    fn go_on(
        &self,
        current: &mut Current,
        args: Args<'_>,
        instructions: u64,
        wrote: bool,
    ) -> Result<(), CommandError> {
        let elapsed = current.since.elapsed();
        if elapsed < JUST_BEGUN {
            return self.check_limit(instructions);
        }
        current.work.go_on(elapsed.as_micros() as u64);
        let (kind, since) = (current.kind, current.since);
        let running = current.running.get_or_insert_with(|| {
            let running = Arc::new(Running::new(kind, since, args));
            self.running().push(Arc::clone(&running));
            running
        });
        running.enter(if wrote { State::Writing } else { State::Killable })?;
        let threshold_ms = self.settings.busy_reply_threshold_ms();
        if threshold_ms > 0
            && elapsed.as_millis() >= u128::from(threshold_ms)
            && !running.busy.swap(true, Release)
        {
            self.count_busy(&self.running());
            tracing::warn!(
                "Slow script detected: still in execution after {} milliseconds. \
                 You can try killing the script using the SCRIPT KILL command.",
                elapsed.as_millis()
            );
        }
        // This comes last, because a script that has written may run on despite the error.
        self.check_limit(instructions)
    }

    fn check_limit(&self, instructions: u64) -> Result<(), CommandError> {
        let limit = self.settings.lua_instruction_limit();
        if limit > 0 && instructions > limit {
            return Err(CommandError::new(format!(
                "ERR script exceeded lua-instruction-limit ({limit} instructions)"
            )));
        }
        Ok(())
    }

    /// Called while a command waits for a shard.
    pub(crate) fn waiting_for_lock(&self) -> Result<(), CommandError> {
        if self.any_busy() {
            return Err(self.busy_error());
        }
        Ok(())
    }

    /// SCRIPT KILL or FUNCTION KILL: stops the scripts of this kind that run for long, unless
    /// they have written.
    ///
    /// # Errors
    /// `NOTBUSY …` when none runs, `UNKILLABLE …` when all that run have written, `BUSY …` when
    /// only the other kind runs.
    pub fn kill(&self, kind: ScriptKind) -> Result<(), CommandError> {
        let running = self.running();
        if running.is_empty() {
            return Err(CommandError::NOT_BUSY);
        }
        if running.iter().all(|script| script.kind != kind) {
            return Err(match kind {
                ScriptKind::Script => CommandError::BUSY_FUNCTION,
                ScriptKind::Function => CommandError::BUSY_SCRIPT,
            });
        }
        let killed = running.iter().filter(|script| script.kind == kind && script.kill()).count();
        if killed > 0 {
            return Ok(());
        }
        Err(CommandError::known(
            "UNKILLABLE Sorry the script already executed write commands against the dataset. \
             You can either wait the script termination or kill the server in a hard way using \
             the SHUTDOWN NOSAVE command.",
        ))
    }
}

impl Scripts {
    /// The function that has run for longest.
    #[must_use]
    pub fn running_function(&self) -> Option<RunningFunction> {
        let running = self.running();
        let functions = running.iter().filter(|script| script.kind == ScriptKind::Function);
        functions.min_by_key(|function| function.since).map(|function| RunningFunction {
            command: function.command.clone(),
            duration_ms: function.since.elapsed().as_millis() as u64,
        })
    }
}
