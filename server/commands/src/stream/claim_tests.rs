//! The order and the cost of XREADGROUP CLAIM.

use holdfast_engine::keyspace::LONG_STEPS;
use holdfast_engine::reply::Reply;
use holdfast_engine::time::ClockMillis;
use holdfast_engine::value::stream::{BlockLimits, Entries, Group, StreamId};
use proptest::prelude::*;

use super::claim::idle_steps;
use crate::testing::{Bench, show};

/// The entries `1-0` to `len-0`, all delivered at the time 1000.
fn all_pending(len: u64) -> (Entries, Group) {
    let limits = BlockLimits::from(&holdfast_engine::limits::Limits::default());
    let mut entries = Entries::default();
    let mut group = Group::default();
    group.create_consumer(b"c", ClockMillis(1000));
    for id in (1..=len).map(|ms| StreamId::new(ms, 0)) {
        entries.add(id, &[b"f", b"v"], limits);
        group.assign(id, b"c", ClockMillis(1000), 1);
    }
    (entries, group)
}

#[test]
fn the_steps_of_a_claim_do_not_grow_with_the_pending_list() {
    for len in [2_000, 20_000] {
        let (mut entries, group) = all_pending(len);
        let now = ClockMillis(1100);
        assert_eq!(idle_steps(&entries, &group, 1, 101, now), 0);
        assert_eq!(group.indexed_len(), len as usize, "the next claim sorts nothing");
        assert_eq!(idle_steps(&entries, &group, usize::MAX, 101, now), 0);
        assert_eq!(idle_steps(&entries, &group, 3, 100, now), 3);
        let all = LONG_STEPS.min(len as usize);
        assert_eq!(idle_steps(&entries, &group, usize::MAX, 100, now), all);
        entries.delete(&[StreamId::new(1, 0), StreamId::new(3, 0)]);
        assert_eq!(idle_steps(&entries, &group, 3, 100, now), 5);
    }
}

fn elements(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(elements) => elements,
        Reply::PairMap(streams) => elements(&streams[0].1),
        _ => &[],
    }
}

/// The ids that a claim should take, found by sorting the whole pending list.
fn longest_idle(bench: &mut Bench, min_idle_ms: i64, count: usize) -> Vec<String> {
    let existing = bench.show("xrange s - +");
    let pending = bench.line(&format!("xpending s g idle {min_idle_ms} - + 100"));
    let mut pending: Vec<_> = elements(&pending).iter().map(elements).collect();
    pending.sort_by_key(|entry| match entry[2] {
        Reply::Integer(idle_ms @ 0..) => -idle_ms,
        // The entry was given back.
        _ => i64::MIN,
    });
    let ids = pending.iter().map(|entry| show(&entry[0]));
    ids.filter(|id| existing.contains(id)).take(count).collect()
}

proptest! {
    #[test]
    fn claims_take_the_longest_idle_entries_once_after_any_change(
        steps in prop::collection::vec((0..11, 1..13usize, 0..3i64, 0..3), 1..60)
    ) {
        let mut bench = Bench::new();
        for id in 1..13 {
            bench.line(&format!("xadd s {id} f v"));
        }
        bench.line("xgroup create s g 0");
        bench.line("xreadgroup group g 0 streams s >");
        for (kind, number, ms, consumer) in steps {
            let read = format!("xreadgroup group g {consumer} count {number}");
            let change = match kind {
                0 => format!("xack s g {number}"),
                1 => format!("xdel s {number}"),
                2 => format!("xclaim s g {consumer} 0 {number} idle {ms} force"),
                3 => format!("xautoclaim s g {consumer} {ms} {number} count 2"),
                4 => format!("xnack s g fail ids 1 {number} force"),
                5 => format!("xgroup delconsumer s g {number}"),
                6 => format!("{read} streams s 0"),
                7 => {
                    bench.pass_ms(ms);
                    continue;
                }
                _ => {
                    let expected = longest_idle(&mut bench, ms, number);
                    let reply = bench.line(&format!("{read} claim {ms} streams s >"));
                    let ids = elements(&reply).iter().map(|entry| show(&elements(entry)[0]));
                    prop_assert_eq!(ids.collect::<Vec<_>>(), expected);
                    continue;
                }
            };
            prop_assert!(!bench.show(&change).starts_with('-'), "{}", change);
        }
    }
}
