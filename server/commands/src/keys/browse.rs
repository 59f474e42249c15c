//! Finding keys: KEYS, SCAN, RANDOMKEY, DBSIZE.

use holdfast_engine::command::{Args, Flags, Group, Scope};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::handler::{Command, Merge, Spread};
use holdfast_engine::keyspace::{ScanCursor, View};
use holdfast_engine::reply::{BulkList, CommandResult, Reply};
use holdfast_engine::value::glob::Glob;

use super::basic::type_name;

/// Number of keys that SCAN visits if COUNT is not given.
const SCAN_COUNT: usize = 10;

/// Whether a pattern of KEYS or SCAN matches. Here `*` also matches the empty key, which
/// `Glob::matches` rejects.
pub(crate) fn matches(pattern: &Glob, key: &[u8]) -> bool {
    pattern.is_any() || pattern.matches(key)
}

/// `KEYS pattern`: the keys of the database that match, in arbitrary order. O(N).
///
/// The reply shows one moment, although other clients can write while it is built.
fn keys(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let pattern = Glob::new(args[1]);
    // A pattern without metacharacters names one key.
    if let Some(key) = pattern.exact() {
        let mut found = BulkList::default();
        view.visit_key(key, |_| found.push(key))?;
        return Ok(Reply::Bulks(found));
    }
    let found = view.list_keys(|found: &mut BulkList, key| {
        if matches(&pattern, key) {
            found.push(key);
        }
    })?;
    Ok(Reply::Bulks(found))
}

/// Parses a cursor as C's `strtoul` does: the sign is optional, and an empty text is 0.
///
/// # Errors
/// `ERR invalid cursor`
pub(crate) fn parse_cursor(text: &[u8]) -> Result<ScanCursor, CommandError> {
    let invalid = CommandError::known("ERR invalid cursor");
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return if text.is_empty() { Ok(ScanCursor(0)) } else { Err(invalid) };
    }
    let mut value = 0u64;
    for digit in digits {
        value = digit
            .is_ascii_digit()
            .then(|| value.checked_mul(10)?.checked_add(u64::from(digit - b'0')))
            .flatten()
            .ok_or(CommandError::known("ERR invalid cursor"))?;
    }
    Ok(ScanCursor(if negative { value.wrapping_neg() } else { value }))
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`: the next cursor, 0 at the end, and some
/// keys. O(1) per call, O(N) for a whole iteration.
///
/// An iteration returns every key that exists from its first call to its last exactly once, even if
/// the database grows or shrinks meanwhile, because cursors follow the order of hashes.
fn scan(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let cursor = parse_cursor(args[1])?;
    let (mut pattern, mut count, mut wanted_type) = (None, SCAN_COUNT, None);
    let mut options = Options::after(args, 2);
    while let Some(option) = options.next() {
        let value = options.value()?;
        if is(option, "COUNT") {
            count = usize::try_from(integer(value)?)
                .ok()
                .filter(|count| *count > 0)
                .ok_or(CommandError::SYNTAX)?;
        } else if is(option, "MATCH") {
            pattern = Some(Glob::new(value));
        } else if is(option, "TYPE") {
            wanted_type = Some(value);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let mut found = BulkList::default();
    let next = view.scan(cursor, count, |record| {
        let key = record.key();
        if pattern.as_ref().is_none_or(|pattern| matches(pattern, key))
            && wanted_type.is_none_or(|wanted| is(wanted, type_name(record)))
        {
            found.push(key);
        }
    })?;
    let next = Reply::bulk(itoa::Buffer::new().format(next.0).as_bytes());
    Ok(Reply::Array(vec![next, Reply::Bulks(found)]))
}

/// `RANDOMKEY`: a random key of the database, or nil if it is empty. O(1), or O(shards) in a script or
/// transaction.
fn randomkey(view: &View<'_>, _args: Args<'_>) -> CommandResult {
    Ok(Reply::bulk_or_nil(view.random_key().map(|record| record.key())))
}

/// `DBSIZE`: the number of keys in the database. O(1), or O(shards) in a script or transaction.
///
/// Expired keys do not count, even while they are still in memory, so every replica replies the
/// same.
fn dbsize(view: &View<'_>, _args: Args<'_>) -> CommandResult {
    Ok(Reply::count(view.live_count()))
}

/// SCAN. The server also uses it to find the keys of a hash slot.
pub const SCAN: Command = Command::read("scan", -2, Group::Generic, scan)
        .spread(Spread::Everywhere(Merge::Cursor))
        .scope(Scope::Free)
        .flags(Flags::KEYSPACE.with(Flags::UNORDERED))
        .doc(
            "2.8.0",
            "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
            "cursor [MATCH pattern] [COUNT count] [TYPE type]",
            "Iterates over the key names in the database.",
        );

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("keys", 2, Group::Generic, keys)
        .spread(Spread::Everywhere(Merge::Join))
        .scope(Scope::Free)
        .flags(Flags::KEYSPACE.with(Flags::DANGEROUS).with(Flags::UNORDERED))
        .doc(
            "1.0.0",
            "O(N) with N being the number of keys in the database, under the assumption that the key names in the database and the given pattern have limited length.",
            "pattern",
            "Returns all key names that match a pattern.",
        ),
    SCAN,
    Command::read("randomkey", 1, Group::Generic, randomkey)
        .spread(Spread::Everywhere(Merge::Any))
        .scope(Scope::Db)
        .unlocked(|view| view.random_key_unlocked(|record| Reply::bulk_or_nil(record.map(|record| record.key()))))
        .flags(Flags::KEYSPACE.with(Flags::UNORDERED))
        .doc(
            "1.0.0",
            "O(1)",
            "",
            "Returns a random key name from the database.",
        ),
    Command::read("dbsize", 1, Group::Server, dbsize)
        .spread(Spread::Everywhere(Merge::Sum))
        .scope(Scope::Db)
        .unlocked(|view| view.live_count_unlocked().map(Reply::count))
        .flags(Flags::KEYSPACE.with(Flags::FAST))
        .doc(
            "1.0.0",
            "O(1)",
            "",
            "Returns the number of keys in the database.",
        )
        .differs("Keys that have expired never count."),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use holdfast_engine::host::Alone;
    use holdfast_engine::keyspace::{LockMode, Plan, View};
    use holdfast_engine::record::Record;
    use holdfast_engine::reply::Reply;

    use crate::testing::Bench;

    /// One call of SCAN: the next cursor and the keys.
    fn step(bench: &mut Bench, line: &str) -> (String, Vec<String>) {
        let Reply::Array(parts) = bench.line(line) else { panic!("{line}") };
        let [Reply::Bulk(cursor), Reply::Bulks(keys)] = parts.as_slice() else {
            panic!("{parts:?}")
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (text(cursor), keys.iter().flatten().map(text).collect())
    }

    #[test]
    fn a_scan_tells_every_key_once_while_the_database_grows_and_shrinks() {
        let mut bench = Bench::new();
        for n in 0..3_000 {
            bench.run(&["SET".to_owned(), format!("stay:{n}"), "v".to_owned()]);
        }
        let mut seen: BTreeMap<String, usize> = BTreeMap::new();
        let (mut cursor, mut round) = ("0".to_owned(), 0);
        loop {
            let (next, keys) = step(&mut bench, &format!("SCAN {cursor} COUNT 17"));
            for key in keys {
                *seen.entry(key).or_default() += 1;
            }
            // Grows tenfold, then shrinks again, then its tables are rebuilt.
            for n in 0..200 {
                let key = format!("go:{}", round * 200 + n);
                match round {
                    0..100 => bench.run(&["SET", &key, "v"]),
                    _ => bench.run(&["DEL", &format!("go:{}", (round - 100) * 200 + n)]),
                };
            }
            if round % 50 == 0 {
                bench.engine.keyspace().shrink();
            }
            round += 1;
            cursor = next;
            if cursor == "0" {
                break;
            }
        }
        assert!(round > 150, "{round}");
        let stay = seen.iter().filter(|(key, _)| key.starts_with("stay:"));
        assert!(stay.clone().all(|(_, times)| *times == 1));
        assert_eq!(stay.count(), 3_000);
    }

    #[test]
    fn options_narrow_a_scan() {
        let mut bench = Bench::new();
        for n in 0..50 {
            bench.run(&["SET".to_owned(), format!("k:{n}"), n.to_string()]);
        }
        let (cursor, keys) = step(&mut bench, "SCAN 0 MATCH k:1? COUNT 1000");
        assert_eq!((cursor.as_str(), keys.len()), ("0", 10));
        let (_, keys) = step(&mut bench, "SCAN 0 COUNT 1000 TYPE STRING");
        assert_eq!(keys.len(), 50);
        let (_, keys) = step(&mut bench, "SCAN 0 COUNT 1000 TYPE zset");
        assert!(keys.is_empty());
        let (cursor, keys) = step(&mut bench, "SCAN 0");
        assert!(cursor != "0" && keys.len() >= 10 && keys.len() < 20);
        assert!(cursor.parse::<u64>().is_ok_and(|cursor| cursor < 1 << 53));
    }

    #[test]
    fn cursors_and_options_are_checked() {
        let invalid = "-ERR invalid cursor";
        let syntax = "-ERR syntax error";
        Bench::new().check(&[
            ("SCAN x", invalid),
            ("SCAN 1x", invalid),
            ("SCAN -", invalid),
            ("SCAN 99999999999999999999", invalid),
            ("SCAN ", "[\"0\" []]"),
            ("SCAN -1", "[\"0\" []]"),
            ("SCAN +0", "[\"0\" []]"),
            ("SCAN 18446744073709551615", "[\"0\" []]"),
            ("SCAN 0 COUNT 0", syntax),
            ("SCAN 0 COUNT -1", syntax),
            ("SCAN 0 COUNT x", "-ERR value is not an integer or out of range"),
            ("SCAN 0 TYPE foo", "[\"0\" []]"),
            ("SCAN 0 MATCH", syntax),
            ("SCAN 0 FOO 1", syntax),
        ]);
    }

    #[test]
    fn keys_by_pattern_and_by_chance() {
        let mut bench = Bench::new();
        bench.check(&[
            ("RANDOMKEY", "nil"),
            ("DBSIZE", "0"),
            ("MSET one 1 two 2 three 3", "OK"),
            ("KEYS one", "[\"one\"]"),
            ("KEYS none", "[]"),
            ("KEYS t[^h]*", "[\"two\"]"),
            ("DBSIZE", "3"),
        ]);
        bench.run(&["SET", "", "empty"]);
        for (pattern, count) in [("*", 4), ("t*", 2), ("?*", 3)] {
            let Reply::Bulks(found) = bench.run(&["KEYS", pattern]) else { panic!() };
            assert_eq!(found.len(), count, "{pattern}");
        }
        let mut drawn: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..200 {
            *drawn.entry(bench.show("RANDOMKEY")).or_default() += 1;
        }
        assert_eq!(drawn.len(), 4);
        assert!(drawn.values().all(|times| *times > 20), "{drawn:?}");
    }

    /// Compares what needs no lock with a look at every key.
    fn check_census(bench: &mut Bench, after: &str) {
        let (context, now) = (bench.next_context(), bench.now);
        let keyspace = bench.engine.keyspace();
        let lock = |plan| View::lock(keyspace, &plan, LockMode::Read, context, &Alone).unwrap();
        let all = lock(Plan::Db(context.db));
        let expiring = all.records().filter(|record| record.expires_at().is_some()).count();
        let (live, stored) = (all.records().count(), all.key_count());
        let size = keyspace
            .sizes(now)
            .into_iter()
            .find(|(db, _)| *db == context.db)
            .map(|(_, size)| size)
            .unwrap_or_default();
        let expired = stored - live;
        assert_eq!(
            (size.keys, size.expired, size.expires),
            (stored, expired, expiring + expired),
            "after {after}"
        );
        let none = lock(Plan::Nothing);
        assert_eq!(none.live_count_unlocked(), Some(live), "after {after}");
        let is_right = |record: Option<&Record>| {
            record.map_or(live == 0, |record| all.peek(record.key()).is_some())
        };
        assert!(none.random_key_unlocked(is_right).unwrap_or(expired > 0), "after {after}");
    }

    #[test]
    fn counts_without_locks_follow_every_kind_of_change() {
        const LINES: &[&str] = &[
            "SET # v",
            "SET # v PX 20",
            "MSET # v #a v #b v",
            "DEL # #a",
            "PEXPIRE # 7",
            "PERSIST #",
            "RENAME # #b",
            "MOVE # 1",
            "COPY # #a DB 1",
            "RPUSH #l a",
            "LPOP #l",
            "LOCK.ACQUIRE #k owner 15",
            "EVAL return(redis.call('getdel','#b')) 0",
        ];
        const RARE: [&str; 3] = ["SWAPDB 0 1", "FLUSHDB", "FLUSHALL"];
        let mut bench = Bench::new();
        for step in 0..3000_usize {
            let draw = bench.engine.keyspace().hash(&step.to_le_bytes()) as usize;
            let line =
                if step % 100 == 99 { RARE[draw % RARE.len()] } else { LINES[draw % LINES.len()] };
            let line = line.replace('#', &(draw / 1000 % 12).to_string());
            bench.line(&line);
            check_census(&mut bench, &line);
            bench.pass_ms(1);
            if step % 40 == 0 {
                bench.engine.keyspace().expire_due(bench.now, 1000, &mut bench.effects);
            }
            check_census(&mut bench, "a millisecond");
        }
    }

    #[test]
    fn a_command_that_is_half_done_is_not_counted() {
        let mut bench = Bench::new();
        bench.check(&[("SET a 1", "OK"), ("DBSIZE", "1")]);
        let context = bench.next_context();
        let lock = |plan| {
            View::lock(bench.engine.keyspace(), &plan, LockMode::Write, context, &Alone).unwrap()
        };
        let (mut writer, reader) = (lock(Plan::Db(context.db)), lock(Plan::Nothing));
        assert_eq!(reader.live_count_unlocked(), Some(1));
        assert!(writer.remove(b"a", &mut bench.effects));
        assert_eq!(reader.live_count_unlocked(), None);
        drop(writer);
        assert_eq!(reader.live_count_unlocked(), Some(0));
    }
}
