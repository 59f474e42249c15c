//! Runs the job for as long as the lock is held, and holds the lock for as long as the job runs.
//!
//! Invariant: no signal waits for the servers or for standard error, either of which may hang.

use std::convert::Infallible;
use std::io;
use std::process::Command;
use std::time::Duration;

use redlock_client::{Election, Error, Kept, Owner};
use rustix::process::{Signal, WaitStatus};
use tokio::time::{sleep, timeout};

use crate::grace::Grace;
use crate::job::Job;
use crate::options::Options;
use crate::report::{
    Failure, LOST, NOT_EXECUTABLE, NOT_FOUND, failed, signalled, warn, warn_in_background,
};
use crate::signals::{SUSPENDING, Signals, suspend_self};

/// Processes that outlive the command by this long are reported, because they may never end.
const LINGER_UNREPORTED: Duration = Duration::from_secs(5);
/// How long the program stays to repeat a release. That outlasts a failover or a quick restart.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the command, releases the lock, and returns the exit code.
pub(crate) async fn run(
    options: &Options,
    holder: &Election,
    kept: Kept,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let grace = Grace::new(options.grace, options.ttl);
    let deadlines = grace.deadlines(&kept).ok_or_else(|| failed(&options.name, &Error::Lost))?;
    let start = |()| Job::start(command(options, &kept), deadlines);
    let job = match signals.catch_suspending().and_then(start) {
        Ok(job) => job,
        Err(error) => {
            // Report the failure to start, whether or not the release succeeds.
            let _ = kept.release().await;
            let not_found = error.kind() == io::ErrorKind::NotFound;
            let text = format!("cannot run {:?}: {error}", options.command[0]);
            return Err((text, if not_found { NOT_FOUND } else { NOT_EXECUTABLE }));
        }
    };
    let status = tokio::select! {
        biased;
        status = finish_or_stop(options, grace, holder, &kept, &job) => status,
        never = forward_signals(signals, &kept, &job) => match never {},
        never = report_deadlines(grace, &kept, &job) => match never {},
    };
    drop(job);
    let Some(status) = status else {
        // The servers may be out of reach, and then the lock expires by itself.
        let _ = timeout(kept.remaining(), kept.release()).await;
        return Ok(LOST);
    };
    let in_time = kept.is_held();
    // A lock with a shortest hold keeps its owner after the release.
    let owner = (!options.has_shortest_hold()).then(|| kept.owner().clone());
    let repeat_for = kept.remaining().min(RELEASE_TIMEOUT);
    let released = kept.release().await;
    if !in_time || matches!(released, Err(Error::Lost)) {
        let text = format!("the command ended, but {:?} had been lost by then", options.name);
        return Err((text, LOST));
    }
    if let Err(error) = released
        && !(error.is_transient()
            && await_release(holder, owner.as_ref(), repeat_for, signals).await)
    {
        // The work is done. Others must wait until the TTL is over.
        warn(&format!("{:?} was not released everywhere: {error}", options.name));
    }
    // Exit codes fit into a byte.
    Ok(status.terminating_signal().map_or(status.exit_status().unwrap_or(0) as u8, signalled))
}

/// Keeps the process alive while the client repeats a release. Returns whether that has succeeded:
/// the servers answer, and the lock is not `owner`'s any more.
async fn await_release(
    holder: &Election,
    owner: Option<&Owner>,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    // On each connection the question follows the release.
    let released = async {
        while !holder.leader().await.is_ok_and(|now| {
            now.is_none_or(|now| Some(now.owner.as_str()) != owner.map(Owner::as_str))
        }) {
            sleep(RELEASE_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        released = timeout(limit, released) => released.is_ok(),
        _ = signals.next() => false,
    }
}

fn command(options: &Options, kept: &Kept) -> Command {
    let mut command = Command::new(&options.command[0]);
    command.args(&options.command[1..]).env("HOLDFAST_LOCK", &options.name);
    match kept.token() {
        Some(token) => command.env("HOLDFAST_TOKEN", token.to_string()),
        // An inherited token would belong to another lock.
        None => command.env_remove("HOLDFAST_TOKEN"),
    };
    command
}

/// Returns the command's status, or `None` if the job had to be stopped.
async fn finish_or_stop(
    options: &Options,
    grace: Grace,
    holder: &Election,
    kept: &Kept,
    job: &Job,
) -> Option<WaitStatus> {
    let left = tokio::select! {
        biased;
        left = grace.begins(kept) => left,
        status = finish(options, job) => return Some(status),
    };
    job.include_daemons();
    let stop = async {
        if !left.is_zero() {
            job.send(Signal::TERM);
            tokio::select! {
                () = job.ended() => return,
                () = grace.ends(kept, left) => {}
            }
        }
        job.kill().await;
    };
    tokio::join!(stop, report_loss(options, holder, kept));
    None
}

async fn finish(options: &Options, job: &Job) -> WaitStatus {
    let status = job.command_ended().await;
    if !options.no_wait_for_children && timeout(LINGER_UNREPORTED, job.ended()).await.is_err() {
        let ids: Vec<_> = job.processes().iter().map(|one| one.pid.as_raw_nonzero()).collect();
        warn_in_background(format!(
            "the command has ended, but {:?} is held until its processes {ids:?} have too: start \
             daemons with setsid, or use --no-wait-for-children",
            options.name
        ))
        .await;
        job.ended().await;
    }
    status
}

async fn report_deadlines(grace: Grace, kept: &Kept, job: &Job) -> Infallible {
    loop {
        sleep(grace.report_interval()).await;
        // After the lock was deleted, the job has until the last deadline that is known.
        if let Some(deadlines) = grace.deadlines(kept) {
            job.set_deadlines(deadlines);
        }
    }
}

async fn forward_signals(signals: &mut Signals, kept: &Kept, job: &Job) -> Infallible {
    loop {
        let received = signals.next().await;
        job.forward(received);
        // Nothing renews the lock while this program is suspended, so the job must not run then.
        if SUSPENDING.contains(&received.signal) && job.complete_suspension().await {
            suspend_self();
            job.send(if kept.is_held() { Signal::CONT } else { Signal::KILL });
        }
    }
}

/// Asks the servers why the lock was not renewed, and says so.
async fn report_loss(options: &Options, holder: &Election, kept: &Kept) {
    let state = if kept.is_held() { "is about to be lost" } else { "was lost" };
    let reason = match holder.leader().await {
        Err(error) => format!("it could not be renewed: {error}"),
        Ok(Some(own)) if own.owner == kept.owner().as_str() => {
            "it was not renewed in time; a longer --ttl outlasts longer outages".to_owned()
        }
        Ok(Some(other)) if options.is_exclusive() => {
            // Redis and Valkey store no description.
            let description = String::from_utf8_lossy(&other.value);
            let who: &str = if description.is_empty() { &other.owner } else { &description };
            format!("{who} has it now")
        }
        Ok(_) => "it was deleted on the servers, or not renewed in time".to_owned(),
    };
    warn_in_background(format!("{:?} {state}, so the command is stopped: {reason}", options.name))
        .await;
}
