//! `holdfast-lock`: runs a command under a lock, as `flock` does on one machine.
//!
//! Start here. This file acquires the lock, and `supervise` runs the `job` under it.

#[cfg(not(unix))]
compile_error!("holdfast-lock needs a Unix system: build the library without the feature `cli`");

mod deadline;
mod grace;
mod job;
mod options;
mod processes;
mod report;
mod secrets;
mod signals;
mod signature;
mod supervise;
mod tls;
mod watcher;

use std::process::ExitCode;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Parser as _;
use redlock_client::{Error, Guarantee, RedLock, Retry};
use rustix::process::Signal;

use grace::Grace;
use options::Options;
use processes::Target;
use report::{Failure, UNREACHABLE, USAGE, failed, say, signalled, warn};
use signals::Signals;
use signature::Signature;

/// Mean delay between two attempts where no server has a queue.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time for the tasks of the runtime to send the release of an unanswered attempt.
const CLEAN_UP_TIME: Duration = Duration::from_millis(100);
const STRAY_URL: &str =
    "a URL is out of place: give all of them to --nodes, as one quoted argument";

fn main() -> ExitCode {
    LazyLock::force(&processes::OWN_PATH);
    if watch_if_asked() {
        return ExitCode::SUCCESS;
    }
    let options = match Options::try_parse() {
        Ok(options) if options.has_url_for_name() => {
            return ExitCode::from(complain(STRAY_URL, USAGE));
        }
        Ok(options) => options,
        // The message would repeat the argument, which can have a password.
        Err(error) if error.use_stderr() && names_a_url(&error) => {
            return ExitCode::from(complain(STRAY_URL, USAGE));
        }
        Err(error) => {
            // `--help` and `--version` come this way too, and are not errors.
            let code = if error.use_stderr() { USAGE } else { 0 };
            // Ignore the error: there is nobody to report it to.
            let _ = error.print();
            return ExitCode::from(code);
        }
    };
    if secrets::has_password(&options.nodes)
        && let Err(error) = secrets::hide(&options.nodes)
    {
        warn(&format!("the process list shows the password, so use HOLDFAST_NODES: {error}"));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    // Catch signals before the lock is acquired, so that none is missed and no lock stays behind.
    let (runtime, mut signals) = match (runtime, Signals::new()) {
        (Ok(runtime), Ok(signals)) => (runtime, signals),
        (Err(error), _) | (_, Err(error)) => {
            return ExitCode::from(complain(&error.to_string(), UNREACHABLE));
        }
    };
    let code = runtime.block_on(run(&options, &mut signals));
    let code = code.unwrap_or_else(|(text, code)| complain(&text, code));
    drop(runtime);
    if code == signalled(Signal::INT.as_raw()) {
        signals.die_of_ctrl_c();
    }
    ExitCode::from(code)
}

/// If this process was started for one of the watchers, does its work and returns true.
fn watch_if_asked() -> bool {
    let args: Vec<_> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let [_, option, variable, group, rest @ ..] = &args[..] else { return false };
    let signature = Signature::from_args(variable, group);
    match (option.as_str(), rest) {
        (watcher::OPTION, [target]) => watcher::kill_orphans(&signature, Target::parse(target)),
        (deadline::OPTION, []) => deadline::enforce(&signature),
        _ => return false,
    }
    true
}

fn names_a_url(error: &clap::Error) -> bool {
    error.context().any(|(_, value)| value.to_string().contains("://"))
}

fn complain(text: &str, code: u8) -> u8 {
    say(text);
    code
}

async fn run(options: &Options, signals: &mut Signals) -> Result<u8, Failure> {
    let name = &options.name;
    let mut builder = RedLock::builder().nodes(options.node_urls());
    // A shortest hold brings its own short wait.
    if options.wait.is_some() || !options.has_shortest_hold() {
        builder = builder.retry(Retry::forever(RETRY_DELAY));
    }
    if options.cluster {
        builder = builder.cluster();
    }
    if options.classic {
        builder = builder.classic();
    }
    if options.best_effort {
        builder = builder.best_effort();
    }
    if let Some(timeout) = options.node_timeout {
        builder = builder.node_timeout(timeout);
    }
    if let Some(tls) = options.tls.load().map_err(|error| failed(name, &error))? {
        builder = builder.tls(tls);
    }
    let redlock = builder.build().map_err(|error| failed(name, &error))?;
    let mut lock = redlock.lock(name.as_str(), options.ttl).describe(options.description());
    // Otherwise a program that waits without a limit would not show that a URL is wrong.
    // A long hold is not reported: cron would mail that, and a full pipe would block the renewals.
    static IS_WAITING: AtomicBool = AtomicBool::new(true);
    lock = lock.on_warning(|text| {
        if IS_WAITING.load(Ordering::SeqCst) {
            warn(&text);
        }
    });
    if options.shared {
        lock = lock.shared();
    }
    if let Some(limit) = options.permits {
        lock = lock.permits(1, limit);
    }
    if let Some(time) = options.at_least {
        lock = lock.at_least(time);
    }
    if options.require_token {
        lock = lock.require(Guarantee::FencedQuorum);
    }
    let grace = Grace::new(options.grace, options.ttl).length;
    if let Some(wanted) = options.grace.filter(|wanted| *wanted > grace) {
        warn(&format!(
            "--grace {wanted:?} does not fit --ttl {:?}, and is shortened to {}ms: use a TTL of \
             at least {:?}",
            options.ttl,
            grace.as_millis(),
            wanted.saturating_mul(3).saturating_add(Duration::from_secs(1))
        ));
    }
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
    let acquired = tokio::select! {
        acquired = acquiring => acquired,
        received = signals.next() => {
            tokio::time::sleep(CLEAN_UP_TIME).await;
            return Err((format!("stopped while waiting for {name:?}"), signalled(received.signal.as_raw())));
        }
    };
    IS_WAITING.store(false, Ordering::SeqCst);
    let has_queued = acquired.is_err() && options.wait != Some(Duration::ZERO);
    if has_queued || matches!(acquired, Err(Error::Unreachable { .. })) {
        tokio::time::sleep(CLEAN_UP_TIME).await;
    }
    let kept = acquired.map_err(|error| failed(name, &error))?;
    if options.verbose {
        let token = kept.token().map_or("none".to_owned(), |token| token.to_string());
        say(&format!("{name:?} held, token {token}, {:?}", kept.guarantee()));
    }
    supervise::run(options, &holder, kept, signals).await
}
