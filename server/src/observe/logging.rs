//! The log, in Redis's format: `pid:role day month year time level message`.
//!
//! Levels map to Redis's marks: warn and error `#`, info `*` (notice), debug `-` (verbose), trace
//! `.` (debug). Times are UTC.

use std::fmt::{self, Write as _};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use chrono::{DateTime, Utc};
use holdfast_cluster::REQUEST_TARGET;
use holdfast_config::Config;
use holdfast_config::settings::{LogFormat, LogLevel, Settings, path};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Registry, reload};

use super::foreground;
use super::log_file::LogFile;
pub use super::log_file::flush;
use super::syslog::Syslog;

/// `21 Nov 2026 01:01:54.476`
const REDIS_TIME: &str = "%d %b %Y %T%.3f";
/// `2026-11-21T01:01:54.476Z`
const ISO_TIME: &str = "%FT%T%.3fZ";

/// The letter after the process id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// The server is starting.
    Starting = b'C',
    /// It accepts writes: a standalone server, or a leader.
    Master = b'M',
    /// It follows a leader.
    Follower = b'S',
}

static ROLE: AtomicU8 = AtomicU8::new(Role::Starting as u8);

/// Changes the letter for all further lines.
pub fn set_role(role: Role) {
    ROLE.store(role as u8, Relaxed);
}

/// Starts the log as configured, keeps its level up to date with CONFIG SET loglevel, and logs the
/// version, the configuration file and warnings. `main` calls it once.
///
/// # Errors
/// If `logfile` cannot be opened, or a log was already started.
pub fn start(config: &Config) -> io::Result<()> {
    let settings = config.settings();
    let file = settings.logfile();
    let file = match file.is_empty() {
        true => None,
        // Absolute, because the working directory may change.
        false => Some(LogFile::open(std::path::absolute(path(&file))?)?),
    };
    let (filter, handle) = reload::Layer::new(filter_of(settings));
    let syslog = Syslog::new(settings)?;
    let layer = Lines { file, syslog, settings: Arc::clone(settings) };
    let subscriber = Registry::default().with(filter).with(layer);
    tracing::subscriber::set_global_default(subscriber).map_err(io::Error::other)?;
    config.on_change(&["loglevel"], move |settings| {
        handle.reload(filter_of(settings)).map_err(|error| error.to_string())
    });
    super::panics::watch();
    announce(config);
    Ok(())
}

fn announce(config: &Config) {
    tracing::info!(
        "Holdfast {} is starting: pid {}, {} worker threads; to clients it is Redis {}; commit {}",
        env!("CARGO_PKG_VERSION"),
        std::process::id(),
        config.settings().worker_threads(),
        holdfast_config::redis_version(config.settings().compat_version()),
        env!("HOLDFAST_BUILT_FROM"),
    );
    match config.path() {
        Some(path) => tracing::info!("Configuration loaded from {}", path.display()),
        None => tracing::info!(
            "No config file: defaults and command line are used. To use one: \
             holdfast-server /path/to/holdfast.conf"
        ),
    }
    for warning in config.warnings() {
        tracing::warn!("WARNING {warning}");
    }
    let maxmemory = config.settings().maxmemory();
    if maxmemory > 0 && maxmemory < 1 << 20 {
        tracing::warn!("WARNING maxmemory is only {maxmemory} bytes: is a unit missing?");
    }
}

fn filter_of(settings: &Settings) -> Targets {
    // The Raft library logs every retry. We log ourselves what an operator must know.
    // The steps of each request are only for `debug`, too.
    let (level, library) = match settings.loglevel() {
        LogLevel::Debug => (LevelFilter::TRACE, LevelFilter::DEBUG),
        LogLevel::Verbose => (LevelFilter::DEBUG, LevelFilter::WARN),
        LogLevel::Notice => (LevelFilter::INFO, LevelFilter::ERROR),
        LogLevel::Warning => (LevelFilter::WARN, LevelFilter::ERROR),
        LogLevel::Nothing => (LevelFilter::OFF, LevelFilter::OFF),
    };
    Targets::new()
        .with_default(level)
        .with_targets([("openraft", library), (REQUEST_TARGET, library)])
}

/// Writes each event as a line.
struct Lines {
    /// `None` for standard output.
    file: Option<LogFile>,
    syslog: Option<Syslog>,
    settings: Arc<Settings>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Lines {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        // Those of the Raft library have whole messages as their fields.
        if let Some(span) =
            context.span(id).filter(|span| span.metadata().target() == REQUEST_TARGET)
        {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            span.extensions_mut().insert(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        // The innermost span tells which request the line is about.
        if let Some(span) = context.event_span(event)
            && let Some(of_span) = span.extensions().get::<Fields>()
        {
            fields.rest.push(("span", span.name().to_owned()));
            fields.rest.extend_from_slice(&of_span.rest);
        }
        let time = SystemTime::now().into();
        let role = char::from(ROLE.load(Relaxed));
        let (pid, level) = (std::process::id(), *event.metadata().level());
        if let Some(syslog) = &self.syslog {
            syslog.send(level, &fields.text());
        }
        if level == Level::ERROR {
            foreground::tell_error(&fields.text());
        }
        let line = match self.settings.log_format() {
            LogFormat::Text => line(pid, role, time, level, &fields),
            LogFormat::Json => json(pid, role, time, level, &fields),
            LogFormat::Logfmt => logfmt(pid, role, time, level, &fields),
        };
        match &self.file {
            Some(file) => file.write(line),
            // A log that cannot be written must not stop the server, and there is nowhere to report it.
            None => drop(io::stdout().lock().write_all(line.as_bytes())),
        }
        // An error may be the last line of the process. Those of the Raft library are only retries.
        if level == Level::ERROR && !event.metadata().target().starts_with("openraft") {
            flush();
        }
    }
}

/// An event's message, and its other fields.
#[derive(Default)]
struct Fields {
    message: String,
    rest: Vec<(&'static str, String)>,
}

impl Fields {
    /// The message, followed by ` name=value` for each other field, in one line. A message may quote
    /// client data, which must not be able to forge a line.
    fn text(&self) -> String {
        let mut text = self.message.clone();
        for (name, value) in &self.rest {
            let _ = write!(text, " {name}={value}");
        }
        text.replace(['\n', '\r'], " ")
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            name => self.rest.push((name, value.to_owned())),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => _ = write!(self.message, "{value:?}"),
            name => self.rest.push((name, format!("{value:?}"))),
        }
    }
}

fn line(pid: u32, role: char, time: DateTime<Utc>, level: Level, fields: &Fields) -> String {
    let mark = match level {
        Level::ERROR | Level::WARN => '#',
        Level::INFO => '*',
        Level::DEBUG => '-',
        Level::TRACE => '.',
    };
    format!("{pid}:{role} {} {mark} {}\n", time.format(REDIS_TIME), fields.text())
}

/// Redis's name of a level.
fn level_name(level: Level) -> &'static str {
    match level {
        Level::ERROR | Level::WARN => "warning",
        Level::INFO => "notice",
        Level::DEBUG => "verbose",
        Level::TRACE => "debug",
    }
}

fn role_name(role: char) -> &'static str {
    match role {
        'M' => "primary",
        'S' => "replica",
        _ => "starting",
    }
}

/// `log-format json`: one object per line, with each further field of the event as a member.
fn json(pid: u32, role: char, time: DateTime<Utc>, level: Level, fields: &Fields) -> String {
    let (time, level, role) = (time.format(ISO_TIME), level_name(level), role_name(role));
    let mut line = format!(
        "{{\"time\":\"{time}\",\"level\":\"{level}\",\"pid\":{pid},\"role\":\"{role}\",\"message\":{}",
        quoted(&fields.message)
    );
    for (name, value) in &fields.rest {
        let _ = write!(line, ",{}:{}", quoted(name), quoted(value));
    }
    line + "}\n"
}

/// `log-format logfmt`: `name=value` pairs.
fn logfmt(pid: u32, role: char, time: DateTime<Utc>, level: Level, fields: &Fields) -> String {
    let (time, level, role) = (time.format(ISO_TIME), level_name(level), role_name(role));
    let message = quoted(&fields.message);
    let mut line = format!("time={time} level={level} pid={pid} role={role} message={message}");
    for (name, value) in &fields.rest {
        let _ = write!(line, " {name}={}", quoted(value));
    }
    line + "\n"
}

/// A JSON string.
fn quoted(text: &str) -> serde_json::Value {
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_the_form_of_redis_and_stay_one() {
        let fields = Fields { message: "a\r\nb".into(), rest: vec![("port", "1".into())] };
        let time = DateTime::from_timestamp_nanos(476_999_999);
        let line = line(7, 'M', time, Level::INFO, &fields);
        assert_eq!(line, "7:M 01 Jan 1970 00:00:00.476 * a  b port=1\n");
        let line = super::json(7, 'M', time, Level::INFO, &fields);
        assert_eq!(
            line,
            "{\"time\":\"1970-01-01T00:00:00.476Z\",\"level\":\"notice\",\"pid\":7,\
             \"role\":\"primary\",\"message\":\"a\\r\\nb\",\"port\":\"1\"}\n"
        );
        let line = logfmt(7, 'C', DateTime::UNIX_EPOCH, Level::WARN, &fields);
        assert_eq!(
            line,
            "time=1970-01-01T00:00:00.000Z level=warning pid=7 role=starting \
             message=\"a\\r\\nb\" port=\"1\"\n"
        );
    }

    #[test]
    fn events_reach_the_file_by_level() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let (filter, handle) = reload::Layer::new(LevelFilter::INFO);
        let settings = Arc::clone(Config::default().settings());
        let file = Some(LogFile::open(path.clone()).expect("a file"));
        let layer = Lines { file, syslog: None, settings };
        let subscriber = Registry::default().with(filter).with(layer);
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(port = 6379, "listening on {}", "all");
            tracing::debug!("not yet");
            handle.modify(|filter| *filter = LevelFilter::WARN).expect("there");
            tracing::info!("no longer");
            tracing::warn!("careful");
        });
        flush();
        let text = std::fs::read_to_string(&path).expect("written");
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert!(lines[0].ends_with(" * listening on all port=6379"), "{text}");
        assert!(lines[1].ends_with(" # careful"), "{text}");
        assert!(lines[0].starts_with(&format!("{}:C ", std::process::id())), "{text}");
    }
}
