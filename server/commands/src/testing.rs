//! An engine with an adjustable clock, for the tests of the command families.

use holdfast_engine::context::{Context, PROTOCOL};
use holdfast_engine::effects::{Effects, EventClass, Notice};
use holdfast_engine::engine::Engine;
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::host::{Alone, Host};
use holdfast_engine::keyspace::{LockMode, Plan, View};
use holdfast_engine::reply::Reply;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::transaction::{Step, Watch};
use holdfast_engine::value::Object;

use crate::table;

/// The time at which a bench starts, ms.
pub(crate) const START: i64 = 1_700_000_000_000;

/// Every class of keyspace events.
const EVERYTHING: EventClass =
    EventClass(!(EventClass::OVERWRITTEN.0 | EventClass::TYPE_CHANGED.0));

/// An engine, the context of its next proposal, and the effects of the last one.
pub(crate) struct Bench {
    pub(crate) engine: std::sync::Arc<Engine>,
    pub(crate) now: ClockMillis,
    pub(crate) db: DbIndex,
    pub(crate) effects: Effects,
    /// The version of the protocol between members by which commands run.
    pub(crate) protocol: u8,
    sequence: u64,
}

impl Bench {
    /// An empty engine of 16 databases.
    pub(crate) fn new() -> Self {
        Self {
            engine: std::sync::Arc::new(Engine::new(table(), 16, 7)),
            now: ClockMillis(START),
            db: DbIndex(0),
            effects: Effects::new(EVERYTHING),
            protocol: PROTOCOL,
            sequence: 0,
        }
    }

    /// Moves the clock forward.
    pub(crate) fn pass_ms(&mut self, ms: i64) {
        self.now = ClockMillis(self.now.0 + ms);
    }

    /// Continues with another sequence number, like a proposal of another thread.
    pub(crate) fn go_on_at(&mut self, sequence: u64) {
        self.sequence = sequence;
    }

    /// The context of the next proposal.
    pub(crate) fn next_context(&mut self) -> Context {
        self.sequence += 1;
        Context { db: self.db, protocol: self.protocol, ..Context::at(self.now, self.sequence) }
    }

    /// Runs a command as the server does. The arguments are bytes or text. Afterwards `effects` has
    /// the effects of this command only.
    pub(crate) fn run<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.run_with(&Alone, args)
    }

    /// [`Bench::run`] with another host.
    pub(crate) fn run_with<A: AsRef<[u8]>>(&mut self, host: &dyn Host, args: &[A]) -> Reply {
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        self.effects = Effects::new(EVERYTHING);
        let row = match find(&args) {
            Ok(row) => row,
            Err(error) => return Reply::error(error),
        };
        let context = self.next_context();
        self.engine.run(row, &args, context, host, &mut self.effects).reply
    }

    /// Runs a command from a line of arguments, none of which contains spaces.
    pub(crate) fn line(&mut self, line: &str) -> Reply {
        self.run(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs a line and returns its reply as one line of text.
    pub(crate) fn show(&mut self, line: &str) -> String {
        show(&self.line(line))
    }

    /// Runs lines as one transaction; `None` if a watched key changed.
    pub(crate) fn transaction(&mut self, lines: &[&str], watches: &[Watch]) -> Option<Vec<Reply>> {
        let split: Vec<Vec<&[u8]>> =
            lines.iter().map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
        let steps: Vec<Step<'_>> = split
            .iter()
            .map(|args| Step { row: find(args).expect("a known command"), args, db: self.db })
            .collect();
        let context = self.next_context();
        let outcomes = self
            .engine
            .transaction(&steps, watches, context, &Alone, &mut self.effects)
            .expect("nobody else locks");
        outcomes.map(|all| all.into_iter().map(|outcome| outcome.reply).collect())
    }

    /// Stores a value at `key` that is not a string.
    pub(crate) fn put_a_set(&mut self, key: &str) {
        let context = self.next_context();
        let engine = &self.engine;
        let mut view =
            View::lock(engine.keyspace(), &Plan::Db(context.db), LockMode::Write, context, &Alone)
                .expect("nobody else locks");
        let object = Object::Set(Default::default());
        view.set_object(key.as_bytes(), object, None, &mut self.effects);
    }

    /// The state of a key as WATCH records it.
    pub(crate) fn watch(&mut self, key: &str) -> Watch {
        let context = self.next_context();
        self.engine.watch(&[key.as_bytes()], context, &Alone).expect("nobody else locks").remove(0)
    }

    /// The keyspace events of the last command as `db:name key`, in order.
    pub(crate) fn events(&self) -> Vec<String> {
        self.effects
            .notices
            .iter()
            .filter_map(|notice| match notice {
                Notice::Event(event) => {
                    Some(format!("{}:{} {}", event.db.0, event.name, event.key.escape_ascii()))
                }
                _ => None,
            })
            .collect()
    }

    /// Runs lines in order and checks their replies.
    #[track_caller]
    pub(crate) fn check(&mut self, lines: &[(&str, &str)]) {
        for (line, reply) in lines {
            assert_eq!(self.show(line), *reply, "{line}");
        }
    }

    /// Runs lines in order and checks their events and numbers of changes.
    #[track_caller]
    pub(crate) fn check_events(&mut self, lines: &[(&str, &str, u64)]) {
        for (line, events, changes) in lines {
            self.line(line);
            assert_eq!(self.events().join(", "), *events, "{line}");
            assert_eq!(self.effects.changes, *changes, "{line}");
        }
    }
}

/// The row of a command, if the number of arguments is valid.
fn find(args: &[&[u8]]) -> Result<&'static Command, CommandError> {
    let name = String::from_utf8_lossy(args[0]);
    let mut row = table()
        .find(args[0])
        .ok_or_else(|| CommandError::new(format!("ERR unknown command '{name}'")))?;
    if let (false, Some(sub)) = (row.subcommands.is_empty(), args.get(1)) {
        row = table()
            .find_sub(row, sub)
            .ok_or_else(|| CommandError::unknown_subcommand(row.name, sub))?;
    }
    if row.accepts(args.len()) { Ok(row) } else { Err(CommandError::wrong_arity(&row.full_name())) }
}

/// A reply as text: `OK`, `nil`, `1`, `"bulk"`, `[a b]`, `{k: v}`, `-ERR …`.
pub(crate) fn show(reply: &Reply) -> String {
    let list = |items: &[Reply]| items.iter().map(show).collect::<Vec<_>>().join(" ");
    let bulks = |items: &holdfast_engine::BulkList| {
        let items = items.iter().map(|item| match item {
            Some(bytes) => format!("\"{}\"", bytes.escape_ascii()),
            None => "nil".to_owned(),
        });
        items.collect::<Vec<_>>().join(" ")
    };
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Simple(text) => text.to_string(),
        Reply::Nil | Reply::NilArray => "nil".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => format!("{number:?}"),
        Reply::Bool(yes) => yes.to_string(),
        Reply::Bulk(bytes)
        | Reply::Verbatim(bytes)
        | Reply::BigNumber(bytes)
        | Reply::Decimal(bytes) => {
            format!("\"{}\"", bytes.escape_ascii())
        }
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            format!("[{}]", list(items))
        }
        Reply::Bulks(items) | Reply::BulkMap(items) | Reply::BulkSet(items) => {
            format!("[{}]", bulks(items))
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::PairMap(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| format!("{}: {}", show(key), show(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        Reply::Record(fields) => {
            let values = fields.iter().map(|(_, value)| show(value)).collect::<Vec<_>>();
            format!("[{}]", values.join(" "))
        }
        Reply::Error(error) => format!("-{error}"),
        Reply::Constant(constant) => show(constant.reply()),
    }
}
