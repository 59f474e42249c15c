//! `holdfast-lock`: runs a command under a lock, as `flock` does on one machine.
//!
//! Start here. `options` holds the command line, `child` the command that runs, `watcher` what
//! stops the command if this program is killed.

mod child;
mod options;
mod watcher;

use std::convert::Infallible;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser as _;
use redlock_client::{Election, Error, Guarantee, Kept, RedLock, Retry};
use tokio::signal::unix::{Signal, SignalKind, signal};

use child::{Child, Ended};
use options::Options;

/// Another owner holds the lock: EX_TEMPFAIL.
const CONTENDED: u8 = 75;
/// Too few servers answer, or they are in quarantine: EX_UNAVAILABLE.
const UNREACHABLE: u8 = 69;
/// The lock was lost while the command ran, and the command was stopped: EX_IOERR.
const LOST: u8 = 74;
/// The nodes or the TTL are invalid: EX_USAGE.
const USAGE: u8 = 64;
/// The command cannot be started. Shells use the same two codes.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;
/// Added to the number of the signal that ended the command or this program.
const SIGNALLED: u8 = 128;

/// Mean delay between two attempts where no server has a queue.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often a program that waits for the lock checks that the servers answer.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
const NODES_VARIABLE: &str = "HOLDFAST_NODES";

fn main() -> ExitCode {
    let options = match Options::try_parse() {
        Ok(options) => options,
        // The message would repeat the argument, which can have a password.
        Err(error) if error.use_stderr() && names_a_url(&error) => {
            let text = "a URL is out of place: give all of them to --nodes, as one quoted argument";
            return ExitCode::from(complain(text, USAGE));
        }
        Err(error) => {
            // `--help` and `--version` come this way too, and are not errors.
            let code = if error.use_stderr() { USAGE } else { 0 };
            // Ignore the error: there is nobody to report it to.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return ExitCode::from(complain(&error.to_string(), UNREACHABLE)),
    };
    let code = runtime.block_on(run(&options));
    ExitCode::from(code.unwrap_or_else(|(text, code)| complain(&text, code)))
}

fn names_a_url(error: &clap::Error) -> bool {
    error.context().any(|(_, value)| value.to_string().contains("://"))
}

/// A message and the exit code.
type Failure = (String, u8);

fn complain(text: &str, code: u8) -> u8 {
    eprintln!("holdfast-lock: {text}");
    code
}

/// Reports something that does not end this program.
fn warn(text: &str) {
    eprintln!("holdfast-lock: warning: {text}");
}

fn failed(name: &str, error: &Error) -> Failure {
    let code = match error {
        Error::Contended { .. } => CONTENDED,
        Error::Lost => LOST,
        Error::InvalidTtl { .. } | Error::Config(_) => USAGE,
        _ => UNREACHABLE,
    };
    let text = match error {
        Error::Contended { .. } => format!("{name:?} is held by somebody else ({error})"),
        _ => format!("{name:?}: {error}"),
    };
    (text, code)
}

async fn run(options: &Options) -> Result<u8, Failure> {
    let name = &options.name;
    let mut builder =
        RedLock::builder().nodes(options.node_urls()).retry(Retry::forever(RETRY_DELAY));
    if options.cluster {
        builder = builder.cluster();
    }
    if let Some(timeout) = options.node_timeout {
        builder = builder.node_timeout(timeout);
    }
    let redlock = builder.build().map_err(|error| failed(name, &error))?;
    let mut lock = redlock.lock(name.as_str(), options.ttl).describe(options.description());
    if options.shared {
        lock = lock.shared();
    }
    if let Some(limit) = options.permits {
        lock = lock.permits(1, limit);
    }
    if options.require_token {
        lock = lock.require(Guarantee::FencedQuorum);
    }
    // Catch signals before the lock is acquired, so that none is missed and no lock stays behind.
    let mut signals = Signals::new().map_err(|error| (error.to_string(), UNREACHABLE))?;
    // An election is a lock too, so this finds the lock's holder.
    let holder = redlock.election(name.as_str(), options.ttl);
    let acquiring = async {
        match options.wait {
            Some(Duration::ZERO) => {
                // Connects first, so that this does not use up the time of the only attempt. If it
                // fails, the attempt reports that too.
                let _ = holder.leader().await;
                lock.clone().retry(Retry::none()).hold().await
            }
            Some(wait) => lock.hold_before(tokio::time::Instant::now() + wait).await,
            None => lock.hold().await,
        }
    };
    let kept = tokio::select! {
        kept = acquiring => kept.map_err(|error| failed(name, &error))?,
        never = report_outages(name, &holder) => match never {},
        number = signals.next() => {
            // Leave the tasks of this runtime time to release the cancelled attempt.
            tokio::time::sleep(RETRY_DELAY).await;
            return Err((format!("stopped while waiting for {name:?}"), SIGNALLED + number));
        }
    };
    if options.verbose {
        let token = kept.token().map_or("none".to_owned(), |token| token.to_string());
        eprintln!("holdfast-lock: {name:?} held, token {token}, {:?}", kept.guarantee());
    }
    under_lock(options, &holder, kept, signals).await
}

/// Reports when too few servers answer to have the lock, once per outage. Without this, a program
/// that waits without a limit would not show that a URL is wrong.
async fn report_outages(name: &str, holder: &Election) -> Infallible {
    let mut reported = false;
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        match holder.leader().await {
            Ok(_) => reported = false,
            Err(error) if !reported => {
                warn(&format!("still waiting for {name:?}: {error}"));
                reported = true;
            }
            Err(_) => {}
        }
    }
}

/// Asks the servers why the lock was lost.
async fn reason_of_loss(options: &Options, holder: &Election, lost: &Kept) -> String {
    match holder.leader().await {
        Err(error) => format!("it could not be renewed: {error}"),
        Ok(Some(other)) if options.is_exclusive() && other.owner != lost.owner().as_str() => {
            // Redis and Valkey store no description.
            let description = String::from_utf8_lossy(&other.value);
            let who: &str = if description.is_empty() { &other.owner } else { &description };
            format!("{who} has it now")
        }
        Ok(_) => "it was deleted on the servers, or not renewed in time".to_owned(),
    }
}

/// Runs the command for as long as the lock is held.
async fn under_lock(
    options: &Options,
    holder: &Election,
    kept: Kept,
    mut signals: Signals,
) -> Result<u8, Failure> {
    let mut child = match Child::start(options, &kept) {
        Ok(child) => child,
        Err(error) => {
            // Report the failure to start, whether or not the release succeeds.
            let _ = kept.release().await;
            let not_found = error.kind() == std::io::ErrorKind::NotFound;
            let text = format!("cannot run {:?}: {error}", options.command[0]);
            return Err((text, if not_found { NOT_FOUND } else { NOT_EXECUTABLE }));
        }
    };
    let ended = loop {
        tokio::select! {
            biased;
            () = kept.lost() => {
                let report = async {
                    let reason = reason_of_loss(options, holder, &kept).await;
                    warn(&format!("{:?} was lost, so the command is stopped: {reason}", options.name));
                };
                // Stop the command at once, whatever the servers answer.
                tokio::join!(child.stop(options.grace), report);
                return Ok(LOST);
            }
            number = signals.next() => child.signal(number),
            ended = child.ended() => break ended,
        }
    };
    let ended = ended.map_err(|error| (format!("cannot wait for the command: {error}"), LOST))?;
    let in_time = kept.is_held();
    let released = kept.release().await;
    if !in_time || matches!(released, Err(Error::Lost)) {
        let text = format!("the command ended, but {:?} had been lost by then", options.name);
        return Err((text, LOST));
    }
    if let Err(error) = released {
        // The work is done. Others must wait until the TTL is over.
        warn(&format!("{:?} was not released everywhere: {error}", options.name));
    }
    Ok(match ended {
        Ended::Exited(code) => code,
        Ended::Signalled(number) => SIGNALLED.saturating_add(number),
    })
}

/// The signals that are passed on to the command, with their numbers.
struct Signals([(u8, Signal); 3]);

impl Signals {
    fn new() -> std::io::Result<Self> {
        let of = |kind: SignalKind| {
            // The numbers are 1, 2 and 15.
            signal(kind).map(|stream| (kind.as_raw_value() as u8, stream))
        };
        Ok(Self([
            of(SignalKind::hangup())?,
            of(SignalKind::interrupt())?,
            of(SignalKind::terminate())?,
        ]))
    }

    /// Waits for the next signal and returns its number.
    async fn next(&mut self) -> u8 {
        let [(hangup, first), (interrupt, second), (terminate, third)] = &mut self.0;
        tokio::select! {
            _ = first.recv() => *hangup,
            _ = second.recv() => *interrupt,
            _ = third.recv() => *terminate,
        }
    }
}
