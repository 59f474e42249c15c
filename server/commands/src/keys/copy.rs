//! COPY and MOVE.

use holdfast_engine::command::{Access, Args, Flags, Group, KeySpec, Scope};
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::options::{Options, database, is};
use holdfast_engine::handler::{Command, NamedDatabases, Retold};
use holdfast_engine::keyspace::{Told, View};
use holdfast_engine::record::{Record, Value};
use holdfast_engine::reply::{CommandResult, Reply};
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::{Object, integer_text};

use crate::lock::spare_lock;
use crate::overwrite::OldType;

/// Runs `work` with another database selected.
fn in_db<T>(view: &mut View<'_>, db: DbIndex, work: impl FnOnce(&mut View<'_>) -> T) -> T {
    let selected = view.db();
    view.select(db);
    let result = work(view);
    view.select(selected);
    result
}

/// `COPY source destination [DB destination-db] [REPLACE]`: 1; 0 if the source does not exist, or
/// if the destination exists and REPLACE is not given. The expiry is copied too. O(N).
fn copy(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let (key, new_key) = (args[1], args[2]);
    let (mut db, mut replace) = (view.db(), false);
    let mut options = Options::after(args, 3);
    while let Some(option) = options.next() {
        if is(option, "REPLACE") {
            replace = true;
        } else if is(option, "DB") {
            db = database(options.value()?, view.databases())?;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if db == view.db() && key == new_key {
        return Err(CommandError::SAME_OBJECT);
    }
    let Some(record) = view.get(key) else {
        effects.event(EventClass::KEY_MISS, "keymiss", view.db(), key);
        return Ok(Reply::Integer(0));
    };
    view.expects(record.free_effort())?;
    let mut copied = record.copy_under(new_key);
    if let Some(Object::Stream(stream)) = copied.object_mut() {
        // The copy of a change feed is an ordinary stream.
        stream.feed = None;
    }
    spare_lock(view, key)?;
    if replace {
        in_db(view, db, |view| spare_lock(view, new_key))?;
    }
    let done = in_db(view, db, |view| {
        let old = OldType::of(view, new_key, effects);
        if view.peek(new_key).is_some() {
            if !replace {
                return false;
            }
            view.remove(new_key, effects);
        }
        view.put(copied, effects);
        effects.event(EventClass::GENERIC, "copy_to", db, new_key);
        old.report(view, new_key, effects);
        true
    });
    effects.changed(u64::from(done));
    Ok(Reply::flag(done))
}

/// `MOVE key db [REPLACE]`: 1; 0 if the key does not exist here, or if it exists in the other database
/// and REPLACE is not given. O(1).
fn move_(view: &mut View<'_>, args: Args<'_>, effects: &mut Effects) -> CommandResult {
    let key = args[1];
    let replace = match args[3..] {
        [] => false,
        [word] if is(word, "REPLACE") && view.context().rules().has_options_of_valkey_9_2 => true,
        _ => return Err(CommandError::wrong_arity("move")),
    };
    let (from, to) = (view.db(), database(args[2], view.databases())?);
    if from == to {
        return Err(CommandError::SAME_OBJECT);
    }
    spare_lock(view, key)?;
    let taken = in_db(view, to, |view| view.peek(key).is_some());
    if view.uncounted(|view| view.get(key)).is_none() || taken && !replace {
        return Ok(Reply::Integer(0));
    }
    if taken {
        in_db(view, to, |view| spare_lock(view, key).and_then(|()| spare_feed(view, key)))?;
    }
    let Some(record) = view.take(key, effects) else {
        return Ok(Reply::Integer(0));
    };
    in_db(view, to, |view| {
        let old = OldType::of(view, key, effects);
        view.put(record, effects);
        old.report(view, key, effects);
        // A new key wakes blocked clients by itself. They may also wait for a key of another type.
        if taken && view.host().has_blocked_clients() {
            effects.ready(to, key);
        }
    });
    effects.changed(1);
    effects.event(EventClass::GENERIC, "move_from", from, key);
    effects.event(EventClass::GENERIC, "move_to", to, key);
    Ok(Reply::Integer(1))
}

/// Fails for a change feed. The engine protects only those in the database that MOVE takes from.
fn spare_feed(view: &View<'_>, key: &[u8]) -> Result<(), CommandError> {
    match view.peek(key).map(Record::value) {
        Some(Value::Object(Object::Stream(stream))) if stream.feed.is_some() => {
            Err(CommandError::is_feed(key))
        }
        _ => Ok(()),
    }
}

/// Only Valkey 9.2 has REPLACE, so replicas remove the other key first.
fn tell_move(view: &View<'_>, args: Args<'_>, reply: &Reply, told: &mut Told) {
    if args.len() > 3
        && *reply == Reply::Integer(1)
        && let Ok(to) = database(args[2], view.databases())
    {
        told.removal(to, args[1]);
    }
    told.push(view.db(), &[b"MOVE", args[1], args[2]]);
}

/// The database after the last option DB.
fn named_by_copy(args: Args<'_>) -> NamedDatabases {
    let options = args.get(3..).unwrap_or_default();
    let db = options.iter().rposition(|option| is(option, "DB")).and_then(|at| options.get(at + 1));
    NamedDatabases::These([db.and_then(|db| integer_text(db)), None])
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("copy", -3, Group::Generic, copy).retold(Retold::Same)
        .keys(&[
            KeySpec::one(1, Access::Read),
            KeySpec::one(2, Access::Overwrite),
        ])
        .scope(Scope::KeysInTwoDbs)
        .databases(named_by_copy)
        .flags(Flags::DENYOOM)
        .doc(
            "6.2.0",
            "O(N) worst case for collections, where N is the number of nested items. O(1) for string values.",
            "source destination [DB destination-db] [REPLACE]",
            "Copies the value of a key to a new key.",
        ),
    Command::write("move", -3, Group::Generic, move_).retold(Retold::With(tell_move))
        .keys(&[KeySpec::one(1, Access::Update)])
        .scope(Scope::KeysInTwoDbs)
        .databases(|args| NamedDatabases::These([integer_text(args[2]), None]))
        .flags(Flags::FAST)
        .doc(
            "1.0.0",
            "O(1)",
            "key db [REPLACE]",
            "Moves a key to another database.",
        )
        .differs("Has REPLACE, as Valkey 9.2."),
];

#[cfg(test)]
mod tests {
    use holdfast_engine::time::DbIndex;

    use crate::testing::Bench;

    #[test]
    fn the_last_of_several_databases_gets_the_copy() {
        let mut bench = Bench::new();
        bench.check(&[("SET a 1", "OK"), ("COPY a b DB 1 DB 2", "1")]);
        bench.db = DbIndex(2);
        bench.check(&[("GET b", "\"1\"")]);
    }

    #[test]
    fn copies_are_deep_and_keep_expiry_and_encoding() {
        let mut bench = Bench::new();
        let long = "x".repeat(50_000);
        bench.run(&["SET", "long", &long]);
        bench.check(&[
            ("SET a 12 EX 100", "OK"),
            ("COPY a b", "1"),
            ("TTL b", "100"),
            ("OBJECT ENCODING b", "\"int\""),
            ("APPEND a 3", "3"),
            ("GET b", "\"12\""),
            ("COPY a b", "0"),
            ("COPY a b REPLACE", "1"),
            ("GET b", "\"123\""),
            ("OBJECT ENCODING b", "\"raw\""),
            ("COPY none b", "0"),
            ("COPY long other", "1"),
            ("SETRANGE long 0 changed", "50000"),
            ("GETRANGE other 0 6", "\"xxxxxxx\""),
        ]);
    }

    #[test]
    fn databases_are_reached() {
        let mut bench = Bench::new();
        bench.check(&[
            ("SET a 1 EX 100", "OK"),
            ("COPY a a DB 1", "1"),
            ("COPY a b db 3 replace", "1"),
            ("MOVE a 1", "0"),
            ("MOVE a 2", "1"),
            ("EXISTS a", "0"),
            ("MOVE a 2", "0"),
        ]);
        for (db, key) in [(1, "a"), (3, "b"), (2, "a")] {
            bench.db = DbIndex(db);
            assert_eq!(bench.show(&format!("GET {key}")), "\"1\"", "{db}");
            assert_eq!(bench.show(&format!("TTL {key}")), "100", "{db}");
            assert_eq!(bench.show("DBSIZE"), "1", "{db}");
        }
    }

    #[test]
    fn a_move_replaces_neither_a_lock_nor_a_feed() {
        let mut bench = Bench::new();
        bench.line("LOCK.ACQUIRE lock owner 1000");
        bench.line("FEED.CREATE feed PREFIX p MAXLEN 9");
        bench.db = DbIndex(1);
        for key in ["lock", "feed"] {
            bench.line(&format!("SET {key} v"));
            assert!(bench.line(&format!("MOVE {key} 0 REPLACE")).is_error(), "{key}");
            assert_eq!(bench.show(&format!("EXISTS {key}")), "1");
        }
    }

    #[test]
    fn errors() {
        let same = "-ERR source and destination objects are the same";
        let range = "-ERR DB index is out of range";
        let wide = "-ERR value is out of range, value must between -2147483648 and 2147483647";
        Bench::new().check(&[
            ("COPY a a", same),
            ("COPY a a DB 0", same),
            ("COPY a b FOO", "-ERR syntax error"),
            ("COPY a b DB", "-ERR syntax error"),
            ("COPY a b DB 16", range),
            ("COPY a b DB -1", range),
            ("COPY a b DB x", "-ERR value is not an integer or out of range"),
            ("MOVE a 0", same),
            ("MOVE a 16", range),
            ("MOVE a x", "-ERR value is not an integer or out of range"),
            ("MOVE a 99999999999", wide),
        ]);
    }

    #[test]
    fn events_are_redis_events() {
        Bench::new().check_events(&[
            ("SET g 1", "0:new g, 0:set g", 1),
            ("COPY g h", "0:new h, 0:copy_to h", 1),
            ("COPY g h", "", 0),
            ("COPY g h REPLACE", "0:new h, 0:copy_to h", 1),
            ("COPY g h DB 1", "1:new h, 1:copy_to h", 1),
            ("MOVE g 2", "2:new g, 0:move_from g, 2:move_to g", 1),
            ("COPY g x", "0:keymiss g", 0),
            ("MOVE g 2", "", 0),
        ]);
    }
}
