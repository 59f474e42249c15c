//! What changes nothing names every uncommitted record that its reply shows, and none of other keys.
//!
//! The leader runs ahead, and nothing is committed until a reply waits for it. The same command must then get the same
//! reply from the committed data. Changes and looks are drawn from the command table.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_engine::command::{Flags, Scope};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::host::{Alone, Log, SimpleHost};
use holdfast_engine::keyspace::{Among, Evictable, First, Lookups, Pool};
use holdfast_engine::transaction::Step;

use super::{EXAMPLES, FIXTURE, Members, Words};
use crate::table;
use crate::testing::show;

/// Each line changes something beyond the value of a key that it names, and then looks at that.
const RARE_PAIRS: &[(&str, &str)] = &[
    ("FLUSHDB", "GET string1"),
    ("FLUSHALL", "DEL string1"),
    ("SWAPDB 0 1", "LLEN list1"),
    ("MOVE list1 1", "LPOP list1"),
    ("COPY list1 list1 DB 1", "MOVE list1 1"),
    ("SET weight:a 1", "SORT set1 ALPHA GET weight:*"),
    ("LEASE.REVOKE 2", "LEASE.INFO 2"),
    ("LEASE.REVOKE 2", "SET absent 1 NX LEASE 2"),
    ("SET absent 1 NX LEASE 2", "LEASE.INFO 2"),
    ("XACK stream1 a 1", "XPENDING stream1 a"),
    ("FEED.DROP changes", "FEED.LIST"),
    ("SET watched:1 1", "XLEN changes"),
    ("FUNCTION FLUSH", "FCALL g 1 absent"),
    ("FUNCTION FLUSH", "FUNCTION LIST"),
    ("EVAL for\u{a0}n=1,5e3\u{a0}do\u{a0}redis.call('set',n,n)end 0", "GET 5000"),
];

/// Those pairs need these besides the fixture.
const EXTRAS: &[&str] = &[
    "FEED.CREATE changes PREFIX watched: MAXLEN 9",
    "FUNCTION LOAD #!lua\u{a0}name=b\nredis.register_function('g',function()return(1)end)",
];

/// How a command is sent.
#[derive(Debug, Clone, Copy)]
enum Way {
    Alone,
    InTransaction,
    /// The script declares no key.
    InScript,
}

const WAYS: [Way; 3] = [Way::Alone, Way::InTransaction, Way::InScript];

#[derive(Default)]
struct NumberedLog {
    records: Mutex<Vec<Vec<u8>>>,
    unmarked: AtomicU64,
}

impl NumberedLog {
    fn last(&self) -> u64 {
        self.records.lock().unwrap().len() as u64
    }
}

impl Log for NumberedLog {
    fn order(&self, _: &mut Context) {}

    fn append(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        let mut record = Vec::new();
        write(&mut record);
        self.records.lock().unwrap().push(record);
        self.last()
    }

    fn note_unmarked(&self, number: u64) {
        self.unmarked.store(number, Relaxed);
    }

    fn spoil(&self) {
        panic!("no script strays in one group");
    }

    fn at_commit(&self, _: Box<dyn FnOnce() + Send>) {}
}

impl SimpleHost for NumberedLog {
    fn log(&self) -> Option<&dyn Log> {
        Some(self)
    }
}

/// Returns `None` if the words are no command.
fn send(
    engine: &Engine,
    log: &NumberedLog,
    words: &Words,
    way: Way,
    context: Context,
) -> Option<(String, Lookups)> {
    let mut args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let row = table().row_of(&args).filter(|row| row.accepts(args.len()))?;
    let effects = &mut Effects::new(EventClass::NONE);
    let outcome = match way {
        Way::InTransaction => {
            let steps = [Step { row, args: &args, db: context.db }];
            let (outcomes, lookups) =
                engine.transaction_with_lookups(&steps, &[], context, log, effects);
            return Some((
                outcomes.unwrap().map_or_else(String::new, |all| show(&all[0].reply)),
                lookups,
            ));
        }
        Way::InScript if !row.flags.has(Flags::NOSCRIPT) => {
            args.splice(..0, ["EVAL", "return redis.pcall(unpack(ARGV))", "0"].map(str::as_bytes));
            engine.run(table().row_of(&args)?, &args, context, log, effects)
        }
        Way::Alone | Way::InScript => engine.run(row, &args, context, log, effects),
    };
    Some((show(&outcome.reply), outcome.lookups))
}

#[derive(Debug, PartialEq)]
enum Effect {
    Invalid,
    Changed,
    Waited,
    AnsweredAtOnce,
}

/// A leader, and a twin that has only the committed records.
struct Ahead {
    members: Members,
    log: NumberedLog,
    committed: u64,
}

impl Ahead {
    fn new(seed: u64) -> Self {
        let members = Members::new(seed);
        members.twin.engine.keyspace().use_log();
        let mut ahead = Self { members, log: NumberedLog::default(), committed: 0 };
        for line in FIXTURE.iter().chain(EXTRAS) {
            assert_eq!(ahead.line(line, Way::Alone), Effect::Changed, "{line}");
        }
        ahead.commit(ahead.log.last());
        ahead
    }

    fn commit(&mut self, until: u64) {
        let twin = &mut self.members.twin;
        while self.committed < until {
            let record = &self.log.records.lock().unwrap()[self.committed as usize];
            let context = twin.next_context();
            twin.engine.apply(record, context, &Alone, &mut twin.effects).unwrap();
            self.committed += 1;
        }
    }

    fn line(&mut self, line: &str, way: Way) -> Effect {
        // The fixture's lease has this id.
        let line = line.strip_suffix(" LEASE").map_or(line.to_owned(), |head| format!("{head} 2"));
        let words = self.members.words_of(&line);
        self.run(&words, way)
    }

    /// Runs a command at the leader. If it changes nothing, commits what it waits for, and checks its reply.
    fn run(&mut self, words: &Words, way: Way) -> Effect {
        let context = self.members.leader.next_context();
        let last = self.log.last();
        let Some((reply, lookups)) =
            send(&self.members.leader.engine, &self.log, words, way, context)
        else {
            return Effect::Invalid;
        };
        if self.log.last() > last {
            return Effect::Changed;
        }
        let awaited = lookups.last_record.max(self.log.unmarked.load(Relaxed)).min(last);
        let effect = if awaited > self.committed { Effect::Waited } else { Effect::AnsweredAtOnce };
        self.commit(awaited);

        let changes = NumberedLog::default();
        let (expected, _) = send(&self.members.twin.engine, &changes, words, way, context).unwrap();
        assert!(
            reply == expected && changes.last() == 0,
            "{} ({way:?}) shows an uncommitted change: {reply} instead of {expected}",
            words.join(&b' ').escape_ascii()
        );
        effect
    }

    fn expire(&mut self) {
        let leader = &mut self.members.leader;
        for place in leader.engine.keyspace().due_shards(leader.now) {
            leader.engine.expire_shard(place, leader.now, &self.log, &mut leader.effects);
        }
    }
}

fn rows_on_data() -> Vec<&'static Command> {
    let rows = table().rows().iter().flat_map(|row| match row.subcommands {
        [] => std::slice::from_ref(*row),
        subcommands => subcommands,
    });
    rows.filter(|row| !matches!(row.handler, Handler::Script(_)) && !row.flags.has(Flags::NO_DATA))
        .collect()
}

#[test]
fn no_command_shows_a_change_that_it_does_not_wait_for() {
    let rows = rows_on_data();
    let mut waited = 0;
    for (seed, look) in (0..).zip(&rows) {
        println!("seed {seed}: {}", look.full_name());
        let is_related = |row: &&Command| row.group == look.group && row.is_write();
        let related: Vec<_> = rows.iter().copied().filter(is_related).chain([*look]).collect();
        let mut ahead = Ahead::new(seed);
        for step in 0..60 {
            match ahead.members.below(8) {
                0 => {
                    let example = EXAMPLES[ahead.members.below(EXAMPLES.len())];
                    ahead.line(example, Way::Alone);
                }
                1 if step > 40 => ahead.members.leader.pass_ms(1),
                2 if step > 40 => ahead.expire(),
                kind => {
                    let change =
                        ahead.members.draw_command(if kind == 3 { &rows } else { &related });
                    ahead.run(&change, WAYS[kind % 3]);
                }
            }
            let words = ahead.members.draw_command(&[look]);
            waited += usize::from(ahead.run(&words, WAYS[step % 3]) == Effect::Waited);
        }
    }
    assert!(waited > 4 * rows.len(), "only {waited} looks have met an uncommitted change");
}

#[test]
fn changes_beyond_the_named_keys_are_waited_for() {
    for way in WAYS {
        for (change, look) in RARE_PAIRS {
            let mut ahead = Ahead::new(0);
            assert_eq!(ahead.line(change, way), Effect::Changed, "{change}");
            assert_eq!(ahead.line(look, way), Effect::Waited, "{change}, {look}");
        }
    }
}

#[test]
fn a_change_is_waited_for_behind_any_number_of_others() {
    let mut ahead = Ahead::new(0);
    ahead.line("DEL string1", Way::Alone);
    for round in 0..20 {
        let others: String = (0..1000).map(|nth| format!(" other:{round}:{nth} 1")).collect();
        ahead.line(&format!("MSET{others}"), Way::Alone);
    }
    assert_eq!(ahead.line("GET string1", Way::Alone), Effect::Waited);
}

#[test]
fn an_expiry_and_an_eviction_are_waited_for() {
    for way in WAYS {
        let mut ahead = Ahead::new(0);
        ahead.members.leader.pass_ms(2);
        ahead.expire();
        assert_eq!(ahead.line("GET string2", way), Effect::Waited);

        let leader = &mut ahead.members.leader;
        let context = leader.next_context();
        let mut pool = Pool::default();
        let order = (Among::All, First::Any);
        leader.engine.keyspace().draw_candidates(
            order,
            &Evictable::default(),
            5,
            leader.now,
            1,
            &mut pool,
        );
        let candidate = pool.pop().unwrap();
        assert!(leader.engine.evict(&candidate, context, &ahead.log, &mut leader.effects));
        assert_eq!(ahead.run(&vec![b"DEL".to_vec(), candidate.key], way), Effect::Waited);
    }
}

#[test]
fn no_command_on_keys_waits_for_other_keys() {
    let mut rows = rows_on_data();
    rows.retain(|row| !row.keys.is_empty() && row.scope != Scope::All);
    let others: String = (0..300).map(|nth| format!(" other:{nth} 1")).collect();
    let mut ahead = Ahead::new(0);
    let mut answered = BTreeSet::new();
    for (row, way) in rows.iter().flat_map(|row| WAYS.map(|way| (row, way))) {
        ahead.commit(ahead.log.last());
        ahead.line(&format!("MSET{others}"), Way::Alone);
        let words = ahead.members.draw_command(&[row]);
        let names_lease = words.iter().any(|word| word == b"LEASE");
        match ahead.run(&words, way) {
            Effect::Waited => {
                assert!(names_lease, "{} ({way:?})", words.join(&b' ').escape_ascii())
            }
            Effect::AnsweredAtOnce => _ = answered.insert(row.full_name()),
            Effect::Changed | Effect::Invalid => {}
        }
    }
    assert!(answered.len() > rows.len() / 2, "only these have changed nothing: {answered:?}");
}
