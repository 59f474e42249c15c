//! What replicas of Redis are told.

use std::sync::Arc;

use super::dates::Replica;
use crate::testing::Bench;

/// Runs a line while there is a replica. Returns what that gets, with `;` between the commands.
fn told_by(bench: &mut Bench, line: &str) -> String {
    let replica = Arc::new(Replica::default());
    bench.engine.keyspace().tell_to(Arc::clone(&replica) as _);
    bench.engine.keyspace().tell_changes(true);
    bench.line(line);
    let readable = |command: &String| {
        let words: Vec<_> = command.split("\\r\\n").skip(2).step_by(2).collect();
        match &words[..] {
            ["EVAL", _script, "1", _key, _, _, attempt @ ..] => {
                format!("try {}", attempt.join(" "))
            }
            _ => words.join(" "),
        }
    };
    let commands = replica.0.lock().unwrap();
    commands.iter().map(readable).collect::<Vec<_>>().join("; ")
}

#[test]
fn a_change_of_a_hash_tells_its_expired_fields_and_then_its_own() {
    const LATE: &str = "try HPEXPIREAT 1700000060000 FIELDS 1 late";
    const SOON: &str = "try HPEXPIREAT 1700000001010 FIELDS 1 plain";
    for (line, expected) in [
        ("HSWEEP k", String::new()),
        ("HSET k late 5", "; hset k late 5".to_owned()),
        ("HDEL k plain", "; hdel k plain".to_owned()),
        ("HSETNX k due 5", "; HSET k due 5".to_owned()),
        ("HINCRBY k late 5", format!("; HSET k late 7; {LATE}")),
        ("HEXPIRE k 1 FIELDS 1 plain", format!("; HSET k plain 3; {SOON}")),
        ("HEXPIRE k 1 NX FIELDS 2 none plain", format!("; HSET k plain 3; HDEL k none; {SOON}")),
        ("HPEXPIREAT k 1 FIELDS 1 plain", "; HDEL k plain".to_owned()),
        ("HPERSIST k FIELDS 1 late", "; HSET k late 2".to_owned()),
        ("HGETEX k EX 1 FIELDS 1 plain", format!("; HSET k plain 3; {SOON}")),
        ("HGETDEL k FIELDS 1 late", "; HDEL k late".to_owned()),
        ("HGETDEL k FIELDS 2 late plain", "; UNLINK k".to_owned()),
        ("HSETEX k KEEPTTL FIELDS 1 late plain", format!("; HSET k late plain; {LATE}")),
    ] {
        let mut bench = Bench::new();
        bench.line("HSET k due 1 late 2 plain 3");
        bench.line("HPEXPIRE k 10 FIELDS 1 due");
        bench.line("HPEXPIRE k 60000 FIELDS 1 late");
        bench.pass_ms(10);
        assert_eq!(told_by(&mut bench, line), format!("HDEL k due{expected}"), "{line}");
    }
}

#[test]
fn a_sweep_names_exactly_the_members_that_it_has_removed() {
    // Integers, a listpack and a table.
    for (count, prefix) in [(9, ""), (9, "m"), (2_000, "m")] {
        let mut bench = Bench::new();
        let members: Vec<_> = (0..count).map(|nth| format!("{prefix}{nth}")).collect();
        bench.line(&format!("SADD k {}", members.join(" ")));
        bench.line(&format!("SPEXPIRE k 10 MEMBERS 2 {prefix}3 {prefix}5"));
        bench.line(&format!("SPEXPIRE k 20 MEMBERS 1 {prefix}7"));
        bench.pass_ms(10);
        let told = told_by(&mut bench, "HSWEEP k");
        let mut words: Vec<_> = told.split(' ').collect();
        words[2..].sort_unstable();
        assert_eq!(words.join(" "), format!("SREM k {prefix}3 {prefix}5"));
    }
}
