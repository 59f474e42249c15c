//! What replicas of Redis are told.

use std::sync::Arc;

use super::dates::Replica;
use crate::testing::Bench;

#[test]
fn a_sweep_names_exactly_the_members_that_it_has_removed() {
    // Integers, a listpack and a table.
    for (count, prefix) in [(9, ""), (9, "m"), (2_000, "m")] {
        let mut bench = Bench::new();
        let members: Vec<_> = (0..count).map(|nth| format!("{prefix}{nth}")).collect();
        bench.line(&format!("SADD k {}", members.join(" ")));
        bench.line(&format!("SPEXPIRE k 10 MEMBERS 2 {prefix}3 {prefix}5"));
        bench.line(&format!("SPEXPIRE k 20 MEMBERS 1 {prefix}7"));
        let replica = Arc::new(Replica::default());
        bench.engine.keyspace().tell_to(Arc::clone(&replica) as _);
        bench.engine.keyspace().tell_changes(true);
        bench.pass_ms(10);
        bench.check(&[("HSWEEP k", "2")]);

        let told = replica.0.lock().unwrap().concat();
        let mut words: Vec<_> = told.split("\\r\\n").skip(2).step_by(2).collect();
        words[2..].sort_unstable();
        assert_eq!(words.join(" "), format!("SREM k {prefix}3 {prefix}5"));
    }
}
