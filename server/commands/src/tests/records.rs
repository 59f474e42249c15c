//! The records of every command that writes give equal data on a copy with other settings and seeds, and
//! a copy that lags never answers by its own reading of the time.
//!
//! Commands are drawn from the syntax lines of the table, so a new row is covered without a change here.

mod uncommitted;

use std::collections::BTreeSet;
use std::sync::Mutex;

use holdfast_engine::Reply;
use holdfast_engine::command::{Argument, ArgumentKind, Flags, Group, parse_syntax};
use holdfast_engine::context::Context;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, Handler};
use holdfast_engine::host::{Alone, Log, SimpleHost};
use holdfast_engine::time::{ClockMillis, DbIndex};

use super::feeds::entries;
use crate::table;
use crate::testing::{Bench, show};

type Words = Vec<Vec<u8>>;

/// Gives each type a value, and whatever else commands need in order to do something.
const FIXTURE: &[&str] = &[
    "MSET string1 1 string2 2",
    "PFADD hyperloglog1 a b",
    "HSET hash1 a 1 b 2 1 3",
    "HPEXPIRE hash1 2 FIELDS 1 b",
    "RPUSH list1 a b 1 2 a",
    "SADD set1 a b 1 2 c d e f g h i j k l m n",
    "SADD set2 1 2 3 4 5 6 7",
    "SPEXPIRE set2 2 MEMBERS 1 2",
    "ZADD sortedset1 1 a 2 b 3 1 4 2",
    "ZPEXPIRE sortedset1 2 MEMBERS 1 b",
    "GEOADD geo1 1 1 a 2 2 b",
    "XADD stream1 1 a b",
    "XADD stream1 2 a b",
    "XADD stream1 3 a b",
    "XADD stream1 * a b",
    "XADD stream1 * a b",
    "XGROUP CREATE stream1 a 0",
    "XREADGROUP GROUP a a COUNT 3 STREAMS stream1 >",
    "XACK stream1 a 2",
    "LOCK.ACQUIRE lock1 a 3",
    "LEASE.GRANT 3",
    "PEXPIRE string2 2",
    "LOCK.ACQUIRE lock2 a 2 SHARED DELAY 2",
    "LOCK.ACQUIRE lock2 b 9 SHARED",
    "XADD stream2 DELAY 2 * a b",
];

/// What chance would hardly ever put together. `PAYLOAD` is a DUMP, `LEASE` the id of a lease.
const EXAMPLES: &[&str] = &[
    "RESTORE string1 0 PAYLOAD REPLACE",
    "RESTORE-ASKING string1 2 PAYLOAD REPLACE",
    "HSETEX missing EXAT 1 FIELDS 1 a b",
    "ZRANGESTORE sortedset2 sortedset1 0 1",
    "ZREMRANGEBYLEX sortedset1 - +",
    "ZMOVE sortedset1 sortedset2 BYSCORE -inf +inf COUNT 2",
    "BZMOVE sortedset2 sortedset1 MAX 0",
    "ZMOVEMEMBER sortedset1 missing NX MEMBERS 2 a b",
    "SADDEX set1 PX 2 MEMBERS 2 a b",
    "SPOP set1 14",
    "SPOP set1 3",
    "XTRIM stream1 MAXLEN ~ 2",
    "XTRIM stream1 MAXLEN ~ 0 LIMIT 2 ACKED",
    "XADD stream1 MAXLEN ~ 1 DELREF * a b",
    "XADD stream1 DELAY 2 * a b",
    "XADD stream1 IDMP a 1 * a b",
    "XREADGROUP GROUP a b STREAMS stream1 >",
    "XIDMPRECORD stream1 a b 1",
    "XNACK stream1 a FAIL IDS 1 1",
    "LEASE.RENEW LEASE",
    "LEASE.REVOKE LEASE",
    "LOCK.ACQUIRE lock3 b LEASE LEASE",
    "SET string1 a NX LEASE LEASE",
    "XREADGROUP GROUP a a STREAMS stream1 >",
    "HSWEEP lock2",
    "HSWEEP stream2",
    "FEED.CREATE feed PREFIX s MAXLEN 3 VALUES 1",
    "FEED.DROP feed",
    "EVAL redis.call('sadd',KEYS[1],math.random(99));return(redis.call('spop',KEYS[1])) 1 set1",
    "EVAL return(redis.call('del',unpack(redis.call('keys','s*1')))) 0",
    "GEORADIUS geo1 1 1 500 km STORE geo2",
    "GEORADIUSBYMEMBER geo1 a 500 km STORE geo2",
    "GEOSEARCHSTORE geo2 geo1 FROMMEMBER a BYRADIUS 500 km",
    "SORT set1 BY nosort STORE list2",
    "PFDEBUG TODENSE hyperloglog1",
    "FUNCTION LOAD REPLACE #!lua\u{a0}name=a\nredis.register_function('f',function()end)",
    "FUNCTION DELETE a",
    "FUNCTION RESTORE FUNCTIONS REPLACE",
];

#[derive(Default)]
struct Records(Mutex<Vec<Vec<u8>>>);

impl Log for Records {
    fn order(&self, _: &mut Context) {}

    fn append(&self, write: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
        let mut record = Vec::new();
        write(&mut record);
        self.0.lock().unwrap().push(record);
        1
    }

    fn note_unmarked(&self, _: u64) {}

    fn spoil(&self) {
        panic!("no script strays in one group");
    }

    fn at_commit(&self, _: Box<dyn FnOnce() + Send>) {}
}

impl SimpleHost for Records {
    fn log(&self) -> Option<&dyn Log> {
        Some(self)
    }
}

/// A leader, a follower with its settings, and one with others.
struct Members {
    leader: Bench,
    twin: Bench,
    other: Bench,
    random: u64,
    recorded: BTreeSet<String>,
}

impl Members {
    fn new(seed: u64) -> Self {
        let (leader, twin, mut other) = (Bench::new(), Bench::new(), Bench::new());
        other.engine = Engine::new(table(), 16, seed).into();
        leader.engine.keyspace().use_log();
        for alike in [&leader, &twin] {
            assert!(alike.engine.keyspace().limits().set("stream-node-max-entries", 2));
        }
        for (name, value) in [
            ("hash-max-listpack-entries", 1),
            ("list-max-listpack-size", 1),
            ("set-max-intset-entries", 1),
            ("set-max-listpack-entries", 1),
            ("zset-max-listpack-entries", 1),
            ("stream-node-max-entries", 3),
            ("use-recorded", holdfast_engine::access::FREQUENCY),
        ] {
            assert!(other.engine.keyspace().limits().set(name, value));
        }
        Self { leader, twin, other, random: seed, recorded: BTreeSet::new() }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    fn one_of(&mut self, words: &[&str]) -> Vec<u8> {
        words[self.below(words.len())].into()
    }

    fn draw(&mut self, row: &Command, argument: &Argument, words: &mut Words) {
        if argument.optional && self.below(3) > 0 {
            return;
        }
        words.extend(argument.token.clone().map(String::into_bytes));
        let name = argument.name.as_str();
        let word = match argument.kind {
            ArgumentKind::PureToken => return,
            ArgumentKind::OneOf => {
                let nth = self.below(argument.children.len());
                return self.draw(row, &argument.children[nth], words);
            }
            ArgumentKind::Block => {
                return argument.children.iter().for_each(|child| self.draw(row, child, words));
            }
            ArgumentKind::Value(kind) if kind == "key" || name.ends_with("key") => {
                let group = match row.group {
                    Group::Generic => {
                        [Group::String, Group::Hash, Group::Set, Group::List][self.below(4)]
                    }
                    Group::Bitmap => Group::String,
                    group => group,
                };
                format!("{group:?}{}", 1 + self.below(3) / 2).to_lowercase().into_bytes()
            }
            _ if name.starts_with("num") => b"1".to_vec(),
            _ if name == "encoding" => b"u8".to_vec(),
            _ if ["group", "consumer", "owner"].contains(&name) => self.one_of(&["a", "a", "b"]),
            ArgumentKind::Value("unix-time") if self.below(4) > 0 => {
                let at = self.leader.now.0 + self.below(4) as i64;
                (if name.ends_with("-seconds") { at / 1000 + 1 } else { at })
                    .to_string()
                    .into_bytes()
            }
            ArgumentKind::Value("string") => {
                self.one_of(&["a", "b", "0", "1", "1", "2", "2", "3", "-1", "*"])
            }
            ArgumentKind::Value(_) => self.one_of(&["0", "1", "1", "2", "3", "-1"]),
        };
        words.push(word);
    }

    fn words_of(&mut self, line: &str) -> Words {
        let word = |word: &str| match word {
            "PAYLOAD" | "FUNCTIONS" => match self.leader.line(if word == "PAYLOAD" {
                "DUMP hash1"
            } else {
                "FUNCTION DUMP"
            }) {
                Reply::Bulk(payload) => payload.to_vec(),
                _ => Vec::new(),
            },
            _ => word.replace('\u{a0}', " ").into_bytes(),
        };
        let mut words: Words = line.split(' ').map(word).collect();
        if line.ends_with(" LEASE") {
            let granted = self.run(&[b"LEASE.GRANT".to_vec(), b"3".to_vec()]);
            *words.last_mut().unwrap() = show(&granted).into_bytes();
        }
        words
    }

    fn run(&mut self, words: &[Vec<u8>]) -> Reply {
        let (records, line) = (Records::default(), words.join(&b' ').escape_ascii().to_string());
        let before = stored(&self.leader);
        let reply = self.leader.run_with(&records, words);
        let records = records.0.into_inner().unwrap();
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        self.recorded.extend(records.first().and(table().row_of(&args)).map(Command::full_name));
        assert!(
            !records.is_empty() || self.leader.events().is_empty(),
            "{line} has events and no record"
        );
        assert!(
            !records.is_empty() || stored(&self.leader) == before,
            "{line} changes data without a record"
        );
        self.replicate(&records, &line);
        reply
    }

    /// Lets the leader remove expired keys.
    fn expire(&mut self) {
        let (records, Bench { engine, now, effects, .. }) = (Records::default(), &mut self.leader);
        for place in engine.keyspace().due_shards(*now) {
            engine.expire_shard(place, *now, &records, effects);
        }
        assert!(!engine.keyspace().has_due(*now));
        self.replicate(&records.0.into_inner().unwrap(), "expiry");
    }

    /// Checks a read of a follower that lacks the records of the last `lag_ms`. Those may have renewed anything,
    /// so it must answer what the leader did before them, or ask the leader. Returns whether it asks.
    fn read_lagging(&self, words: &[Vec<u8>], lag_ms: i64) -> bool {
        /// These tell durations, of which only the sign is compared.
        const DURATIONS: &[&str] = &[
            "ttl",
            "pttl",
            "httl",
            "hpttl",
            "sttl",
            "spttl",
            "zttl",
            "zpttl",
            "xpending",
            "lease.info",
        ];
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let Some(row) = table().row_of(&args).filter(|row| row.accepts(args.len())) else {
            return false;
        };
        let read = |member: &Bench, later_ms: i64| {
            let context = Context::at(ClockMillis(self.leader.now.0 + later_ms), 1);
            let outcome =
                member.engine.run(row, &args, context, &Alone, &mut Effects::new(EventClass::NONE));
            let mut reply = show(&outcome.reply);
            if lag_ms > 0 && DURATIONS.contains(&row.name) {
                reply.retain(|letter| !letter.is_ascii_digit());
            }
            // While fields are due, a cursor does not skip the empty shards. It leads to the same keys.
            if lag_ms > 0 && row.name == "scan" {
                reply.drain(..reply.find(' ').unwrap_or(0));
            }
            (reply, outcome.lookups)
        };
        let ((expected, _), (reply, lookups)) = (read(&self.leader, 0), read(&self.twin, lag_ms));
        let asks = lookups.overdue || lookups.unreplicated;
        let line = words.join(&b' ').escape_ascii().to_string();
        // This option selects by a duration, which grows without a record.
        let selects_by_time = lag_ms > 0 && row.name == "xpending" && line.contains(" IDLE ");
        assert!(
            asks || selects_by_time || reply == expected,
            "{line}, {lag_ms} ms behind: {reply} instead of {expected}"
        );
        asks
    }

    fn draw_command(&mut self, rows: &[&Command]) -> Words {
        let row = rows[self.below(rows.len())];
        let mut words: Words = row.full_name().split('|').map(|name| name.into()).collect();
        parse_syntax(row.syntax).iter().for_each(|argument| self.draw(row, argument, &mut words));
        words
    }

    fn replicate(&mut self, records: &[Vec<u8>], line: &str) {
        let now = self.leader.now;
        for follower in [&mut self.twin, &mut self.other] {
            follower.now = now;
            for record in records {
                let context = Context { seed: !self.random, ..follower.next_context() };
                let mut effects = Effects::new(EventClass::NONE);
                follower.engine.apply(record, context, &Alone, &mut effects).unwrap();
            }
        }
        assert_eq!(stored(&self.leader), stored(&self.twin), "after {line}");
        if !records.is_empty() {
            assert_eq!(contents(&mut self.leader), contents(&mut self.other), "after {line}");
        }
    }
}

/// A digest of all data, including what has expired.
fn stored(bench: &Bench) -> u64 {
    bench.engine.keyspace().content_digest(ClockMillis(0))
}

/// What clients can read, in an order that no setting decides.
fn contents(bench: &mut Bench) -> Vec<String> {
    let sorted = |reply: Reply| {
        let mut words: Vec<String> =
            show(&reply).split(['[', ' ', ']', '"']).map(str::to_owned).collect();
        words.retain(|word| !word.is_empty());
        words.sort();
        words
    };
    let mut all = Vec::new();
    for db in (0..4).rev() {
        bench.db = DbIndex(db);
        for key in sorted(bench.line("KEYS *")) {
            let value = match bench.show(&format!("TYPE {key}")).as_str() {
                "set" => sorted(bench.line(&format!("SMEMBERS {key}"))).join(" "),
                "hash" => sorted(bench.line(&format!("HGETALL {key}"))).join(" "),
                "list" => bench.show(&format!("LRANGE {key} 0 -1")),
                // As in Redis, only the large encoding keeps the sign of a zero.
                "zset" => {
                    bench.show(&format!("ZRANGE {key} 0 -1 WITHSCORES")).replace("-0.0", "0.0")
                }
                "stream" => ["XRANGE {} - +", "XINFO GROUPS {}", "XPENDING {} a - + 99"]
                    .map(|line| bench.show(&line.replace("{}", &key)))
                    .concat(),
                "lock" => bench.show(&format!("LOCK.INFO {key}")),
                _ => bench.show(&format!("GET {key}")),
            };
            all.push(format!("{db} {key} {} {value}", bench.show(&format!("PEXPIRETIME {key}"))));
        }
    }
    all
}

#[test]
fn records_give_equal_data_whatever_the_settings_and_the_seed() {
    let rows = table().rows().iter().flat_map(|row| match row.subcommands {
        [] => std::slice::from_ref(*row),
        subcommands => subcommands,
    });
    let reads_data = |row: &&Command| {
        matches!(row.handler, Handler::Read(_) | Handler::Wait(_)) && !row.flags.has(Flags::NO_DATA)
    };
    let (reads, mut asked): (Vec<_>, _) = (rows.clone().filter(reads_data).collect(), 0);
    let rows: Vec<_> = rows.filter(|row| matches!(row.handler, Handler::Write(_))).collect();
    let (mut members, mut recorded) = (Members::new(0), BTreeSet::new());
    // A field of the fixture has a deadline so briefly that the draws may miss it.
    for line in ["HSET h a 1", "HPEXPIRE h 9000 FIELDS 1 a", "HPERSIST h FIELDS 1 a"] {
        let words = members.words_of(line);
        assert!(!members.run(&words).is_error(), "{line}");
    }
    assert!(members.recorded.contains("hpersist"));
    for round in 1..=400 {
        recorded.append(&mut members.recorded);
        members = Members::new(round);
        println!("seed {round}");
        for line in FIXTURE {
            let words = members.words_of(line);
            assert!(!members.run(&words).is_error(), "{line}");
        }
        for step in 0..40 {
            let line = EXAMPLES[members.below(EXAMPLES.len())];
            let words =
                if step % 8 == 0 { members.words_of(line) } else { members.draw_command(&rows) };
            members.run(&words);
            for lag_ms in 0..4 {
                let words = members.draw_command(&reads);
                asked += usize::from(members.read_lagging(&words, lag_ms));
            }
            if members.below(20) == 0 {
                members.expire();
            }
            let passes = members.below(12) == 0;
            members.leader.pass_ms(passes.into());
        }
    }
    assert!((4_000..32_000).contains(&asked), "{asked} of 64,000 reads have asked the leader");
    let names = rows.iter().map(|row| row.full_name());
    let untried: Vec<_> = names.filter(|name| !recorded.contains(name)).collect();
    assert!(untried.is_empty(), "these never changed anything, so they need EXAMPLES: {untried:?}");
}

#[test]
fn a_feed_has_an_entry_for_every_key_that_changes_and_is_equal_on_all_members() {
    let rows = table().rows().iter().flat_map(|row| match row.subcommands {
        [] => std::slice::from_ref(*row),
        subcommands => subcommands,
    });
    // Another feed would be a key that changes and that no feed watches.
    let rows: Vec<_> = rows
        .filter(|row| matches!(row.handler, Handler::Write(_)) && row.name != "feed.create")
        .collect();
    // Renewals, deliveries to consumers and the cache of a HyperLogLog have no events.
    let is_silent = |line: &String| {
        ["0 lock", "0 stream", "0 feed", "0 hyperloglog"].iter().any(|of| line.starts_with(of))
    };
    let values = |bench: &mut Bench| -> BTreeSet<String> {
        contents(bench)
            .into_iter()
            .filter(|line| line.starts_with("0 ") && !is_silent(line))
            .collect()
    };
    let mut explained = 0;
    for round in 1..=40 {
        let mut members = Members::new(round);
        for line in FIXTURE.iter().chain(&["FEED.CREATE feeds PREFIX  MAXLEN 20 VALUES 2"]) {
            let words = members.words_of(line);
            assert!(!members.run(&words).is_error(), "{line}");
        }
        for _ in 0..40 {
            let words = members.draw_command(&rows);
            let (before, known) =
                (values(&mut members.leader), entries(&mut members.leader, "feeds"));
            members.run(&words);
            let mut new = entries(&mut members.leader, "feeds");
            new.retain(|entry| !known.contains(entry));
            for changed in before.symmetric_difference(&values(&mut members.leader)) {
                let key = format!(" key {} ", changed.split(' ').nth(1).unwrap());
                let has_entry =
                    new.iter().any(|entry| entry.contains(&key) || entry.contains("event reset"));
                assert!(
                    has_entry,
                    "{} has changed {changed}, with {new:?}",
                    words.join(&b' ').escape_ascii()
                );
                explained += 1;
            }
            if members.below(10) == 0 {
                members.leader.pass_ms(1);
                members.expire();
            }
        }
    }
    assert!(explained > 200, "only {explained} changes");
}

#[test]
fn a_log_learns_of_a_read_before_a_write_can_follow_it() {
    struct Observer(std::sync::Arc<Engine>, Mutex<Vec<bool>>);
    impl Log for Observer {
        fn order(&self, _: &mut Context) {}
        fn append(&self, _: &mut dyn FnMut(&mut Vec<u8>)) -> u64 {
            panic!("nothing has changed")
        }
        fn note_unchanged(&self) {
            let (args, db) = ([&b"del"[..], b"k"], DbIndex(0));
            self.1.lock().unwrap().push(self.0.would_wait(
                table().row_of(&args).unwrap(),
                &args,
                db,
            ));
        }
        fn note_unmarked(&self, _: u64) {}
        fn spoil(&self) {}
        fn at_commit(&self, _: Box<dyn FnOnce() + Send>) {}
    }
    impl SimpleHost for Observer {
        fn log(&self) -> Option<&dyn Log> {
            Some(self)
        }
    }
    for name in ["EVAL", "EVAL_RO"] {
        let mut bench = Bench::new();
        bench.engine.keyspace().use_log();
        let observer = Observer(bench.engine.clone(), Mutex::default());
        bench.run_with(&observer, &[name, "return redis.call('get', 'k')", "0"]);
        assert_eq!(observer.1.into_inner().unwrap(), [true], "{name}");
    }
}
