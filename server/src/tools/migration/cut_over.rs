//! Pauses the writes of the source, waits for the last one to arrive, and promotes the target.
//!
//! Invariant: the target is promoted only if it has every write that the source has acknowledged. After a failure the
//! pause ends, unless the target may have been promoted: the two must never both take writes.

use std::time::{Duration, Instant};

use holdfast_config::migration::PAUSE_MIN;
use tokio::signal::unix::SignalKind;

use super::checks::require_master;
use super::memory::MemoryCheck;
use super::signals::Signals;
use crate::tools::remote::error::RemoteError::{self, Refused, Stopped, Unanswered};
use crate::tools::remote::{Remote, report};

/// This leaves half of the first pause as a margin.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(PAUSE_MIN.as_secs() / 2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns what the operator must do next. The error is `Unanswered` only if the target may have been promoted.
pub(super) fn run(
    source: &Remote,
    target: &mut Remote,
    pause: Duration,
    memory: &mut MemoryCheck,
    signals: &mut Signals,
) -> Result<String, RemoteError> {
    let mut nodes = SourceNodes::open(source)?;
    signals.catch(SignalKind::hangup())?;
    let names = nodes.names();
    report(&format!("Pausing writes at {names}"));
    let began = Instant::now();
    let ready = drain(&mut nodes, target, signals, pause).and_then(|()| memory.run(target));
    if let Err(error) = ready {
        return Err(nodes.abort(&error));
    }
    let seconds = pause.as_secs();
    match target.order(&["REPLICAOF", "NO", "ONE"]) {
        Ok(()) => {
            let waited_ms = began.elapsed().as_millis();
            let quarantine = quarantine_notice(target);
            Ok(format!(
                "{target} accepts writes; they waited {waited_ms} ms\n{quarantine}\
                 Move your clients now, and stop {names}. The pause there ends in {seconds} s, or at a restart, and \
                 later writes would be lost"
            ))
        }
        Err(error @ Refused(_)) if target.info().is_ok_and(|info| info.master().is_some()) => {
            Err(nodes.abort(&error))
        }
        Err(error) => Err(Unanswered(format!(
            "{error}. It is UNKNOWN whether {target} was promoted, so writes stay paused at {names} for {seconds} s. \
             If ROLE at {target} still names {source}, run the command again. Otherwise check that it has the data, \
             and move your clients"
        ))),
    }
}

/// Returns once the target has all writes, and the source takes none for `pause`.
fn drain(
    nodes: &mut SourceNodes,
    target: &mut Remote,
    signals: &mut Signals,
    pause: Duration,
) -> Result<(), RemoteError> {
    let began = Instant::now();
    // The first pause is short, so that the source recovers even if this process is killed.
    nodes.pause(PAUSE_MIN)?;
    let mut catch_up = |nodes: &mut SourceNodes| loop {
        let is_complete = nodes.have_sent_all_to(target)?;
        signals.sleep(POLL_INTERVAL)?;
        if began.elapsed() > CATCH_UP_TIMEOUT {
            let seconds = CATCH_UP_TIMEOUT.as_secs();
            return Err(Stopped(match nodes.unconfirmed_jobs {
                0 => format!("{target} has not caught up within {seconds} s: see its log"),
                count => format!(
                    "{count} popped jobs are still unconfirmed after {seconds} s: see the log of the source's leader, and stop workers that do not read"
                ),
            }));
        }
        if is_complete {
            return Ok(());
        }
    };
    catch_up(nodes)?;
    nodes.pause(pause)?;
    // Somebody else may have ended the first pause.
    catch_up(nodes)
}

/// Every server that could acknowledge a write for the source. The last one feeds the target.
struct SourceNodes {
    nodes: Vec<Remote>,
    /// How many of them, from the first on, may have been paused.
    paused: usize,
    /// The popped jobs that the source may yet put back, which the target would miss.
    unconfirmed_jobs: u64,
}

impl SourceNodes {
    fn open(source: &Remote) -> Result<Self, RemoteError> {
        let mut feeding =
            source.reopen().map_err(|error| Stopped(format!("{error}. Nothing was promoted")))?;
        let mut nodes = feeding.open_other_members().map_err(|error| {
            Stopped(format!(
                "{error}. Nothing was promoted, because every member must be paused. Remove a lost one with RAFT.NODE REMOVE"
            ))
        })?;
        nodes.push(feeding);
        Ok(Self { nodes, paused: 0, unconfirmed_jobs: 0 })
    }

    fn names(&self) -> String {
        self.nodes.iter().map(Remote::to_string).collect::<Vec<_>>().join(", ")
    }

    fn pause(&mut self, duration: Duration) -> Result<(), RemoteError> {
        for (nth, node) in self.nodes.iter_mut().enumerate() {
            let outcome =
                node.order(&["CLIENT", "PAUSE", &duration.as_millis().to_string(), "WRITE"]);
            if !matches!(outcome, Err(Refused(_))) {
                self.paused = self.paused.max(nth + 1);
            }
            outcome?;
        }
        Ok(())
    }

    fn have_sent_all_to(&mut self, target: &mut Remote) -> Result<bool, RemoteError> {
        // The source is asked last, so that equal offsets also show that it has stood still.
        let replica = target.info()?;
        let (feeding, others) =
            self.nodes.split_last_mut().expect("Invariant: the source is a node");
        let mut info = feeding.info()?;
        if info.is_holdfast() {
            // A read waits for the writes that were in flight when the pause began.
            for node in others.iter_mut().chain([&mut *feeding]) {
                node.query(&["DBSIZE"])?;
            }
            self.unconfirmed_jobs = feeding.info()?.number("unconfirmed_jobs").unwrap_or(0);
            // Likewise for the jobs that have just gone back.
            feeding.query(&["DBSIZE"])?;
            info = feeding.info()?;
        }
        require_master(feeding, &info)?;
        Ok(replica.lag_behind(&info) == Some(0) && self.unconfirmed_jobs == 0)
    }

    /// Ends the pause, and adds the state of both sides to `cause`.
    fn abort(self, cause: &RemoteError) -> RemoteError {
        // The old connections may be broken, or still owe a reply.
        let unpause = |node: &Remote| node.reopen()?.order(&["CLIENT", "UNPAUSE"]);
        let failures = self.nodes[..self.paused].iter().filter_map(|node| unpause(node).err());
        let failures: Vec<_> = failures.map(|error| error.to_string()).collect();
        let state = match failures.is_empty() {
            true => "and the source is not paused".to_owned(),
            false => format!(
                "but the source may still be paused. Send it CLIENT UNPAUSE: {}",
                failures.join("; ")
            ),
        };
        Stopped(format!("{cause}. Nothing was promoted, {state}"))
    }
}

/// A line about the locks that a promoted target waits for, or nothing.
fn quarantine_notice(target: &mut Remote) -> String {
    match target.info().ok().and_then(|info| info.number("locks_quarantine_left_ms")) {
        None | Some(0) => String::new(),
        Some(left_ms) => format!(
            "It refuses native locks for {} s, because those of the source may still be held. If all holders \
             have stopped, end that with CONFIG SET lock-quarantine no, and then auto\n",
            left_ms.div_ceil(1000)
        ),
    }
}
