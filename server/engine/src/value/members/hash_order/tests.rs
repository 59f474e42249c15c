use std::hash::BuildHasher;

use super::*;

/// The members of a large collection.
const LEN: u32 = 50_000;
/// The slots that a change may read or move on average. A pile of scanned members has thousands.
const STEPS_MAX: usize = 256;

fn random(number: u32) -> u32 {
    foldhash::quality::FixedState::with_seed(0).hash_one(number) as u32
}

fn random_slots(numbers: std::ops::RangeInclusive<u32>) -> Vec<Slot> {
    numbers.map(|number| Slot::new(random(number), Handle(number))).collect()
}

/// The orders in which clients pass on what they have scanned.
fn scan_orders() -> [(&'static str, Vec<Slot>); 4] {
    let mut scanned = random_slots(1..=LEN);
    scanned.sort_by_key(|slot| slot.hash());
    let reversed = scanned.iter().rev().copied().collect();
    let mut shuffled = scanned.clone();
    shuffled.chunks_mut(5000).for_each(|page| page.sort_by_key(|slot| slot.handle()));
    let mut parallel = scanned.clone();
    parallel.sort_by_key(|slot| slot.hash() << 2);
    [
        ("as scanned", scanned),
        ("reversed", reversed),
        ("each page shuffled", shuffled),
        ("four ranges at once", parallel),
    ]
}

/// Makes a change with each slot. Returns the average length of the run or chunk that it may move.
fn steps_of(
    order: &mut HashOrder,
    slots: &[Slot],
    change: fn(&mut HashOrder, u32, Handle),
) -> usize {
    let mut steps = 0;
    for slot in slots {
        steps += order.candidates(slot.hash()).iter().take_while(|slot| !slot.is_free()).count();
        change(order, slot.hash(), slot.handle());
    }
    steps / slots.len()
}

fn filled(slots: &[Slot]) -> HashOrder {
    let mut order = HashOrder::default();
    slots.iter().for_each(|slot| order.insert(slot.hash(), slot.handle()));
    order
}

fn is_probed(order: &HashOrder) -> bool {
    matches!(order.layout, Layout::Probed(_))
}

#[test]
fn a_copy_in_scan_order_takes_few_steps_and_ends_in_the_usual_table() {
    let usual = filled(&random_slots(1..=LEN));
    for (name, slots) in scan_orders() {
        let mut copy = HashOrder::default();
        let steps = steps_of(&mut copy, &slots, HashOrder::insert);
        assert!(steps < STEPS_MAX, "{name}: {steps}");
        assert!(is_probed(&copy), "{name}");
        assert_eq!(copy.memory_len(), usual.memory_len(), "{name}");
    }
}

#[test]
fn removal_in_scan_order_takes_few_steps() {
    for (name, slots) in scan_orders() {
        let mut order = filled(&random_slots(1..=LEN));
        let (most, rest) = slots.split_at(slots.len() * 9 / 10);
        for part in [most, rest] {
            let steps = steps_of(&mut order, part, HashOrder::remove);
            assert!(steps < STEPS_MAX, "{name}: {steps}");
        }
        assert_eq!(order.memory_len(), SLOTS_MIN * size_of::<Slot>(), "{name}");
    }
}

#[test]
fn a_part_of_a_scan_is_loaded_in_few_steps_and_needs_no_more_memory() {
    for (name, slots) in scan_orders() {
        let part = &slots[..slots.len() / 4];
        let mut loaded = HashOrder::with_capacity(part.len());
        let usual_len = loaded.memory_len();
        let steps = steps_of(&mut loaded, part, HashOrder::insert);
        assert!(steps < STEPS_MAX, "{name}: {steps}");
        assert!(loaded.memory_len() <= usual_len, "{name}");
    }
}

#[test]
fn random_hashes_never_leave_the_probed_table() {
    let slots = random_slots(1..=4 * LEN);
    let mut order = HashOrder::default();
    for change in [HashOrder::insert, HashOrder::remove] {
        for slot in &slots {
            change(&mut order, slot.hash(), slot.handle());
            assert!(is_probed(&order));
        }
    }
}

#[test]
fn a_collection_whose_members_are_replaced_returns_to_the_probed_table() {
    let mut slots: Vec<_> = (1..=1000).map(|number| Slot::new(number, Handle(number))).collect();
    let mut order = filled(&slots);
    assert!(!is_probed(&order));
    slots.extend(random_slots(1001..=5000));
    for (old, new) in slots.iter().zip(&slots[1000..]) {
        order.remove(old.hash(), old.handle());
        order.insert(new.hash(), new.handle());
    }
    assert!(is_probed(&order));
}

/// Checks one page against the rule that every release follows.
fn check_page(order: &HashOrder, sorted: &[Slot], cursor: u32, count: usize) {
    let rest = &sorted[sorted.partition_point(|slot| slot.hash() < cursor)..];
    let last = rest.get(count - 1).map_or(u32::MAX, |slot| slot.hash());
    let (page, after) = rest.split_at(rest.partition_point(|slot| slot.hash() <= last));
    let mut found = Vec::new();
    let next = order.scan(cursor.into(), count, |handle| found.push(handle));
    assert!(found.into_iter().eq(page.iter().map(|slot| slot.handle())));
    assert_eq!(next, after.first().map_or(0, |slot| slot.hash().into()));
}

#[test]
fn pages_and_cursors_are_the_same_in_both_layouts() {
    // Narrow ranges have many equal hashes.
    let ranges = [(0, 0), (0, 22), (0, 0), (u32::MAX - 3, 30), (1 << 31, 4), (0, 31), (0, 0)];
    let mut order = HashOrder::default();
    let mut sorted: Vec<Slot> = Vec::new();
    let mut numbers = 1..;
    for (lowest, shift) in ranges {
        for number in numbers.by_ref().take(3000) {
            let slot = Slot::new(lowest + (random(number) >> shift), Handle(random(!number) | 1));
            order.insert(slot.hash(), slot.handle());
            sorted.insert(sorted.partition_point(|other| other.hash() <= slot.hash()), slot);
            check_page(&order, &sorted, slot.hash().saturating_sub(1), 10);
        }
        assert_eq!(is_probed(&order), shift == 0);
        check_page(&order, &sorted, 0, usize::MAX);
        for number in numbers.by_ref().take(2995) {
            let slot = sorted.remove(random(number) as usize % sorted.len().min(500));
            let find = |order: &HashOrder| order.find(slot.hash(), |other| other == slot.handle());
            assert_eq!(find(&order), Some(slot.handle()));
            order.remove(slot.hash(), slot.handle());
            assert_eq!(find(&order), None);
            check_page(&order, &sorted, 0, 10);
        }
        assert_eq!(order.len(), sorted.len());
    }
}

#[test]
fn collisions_in_the_last_home_do_not_double_the_table() {
    let mut order = HashOrder::default();
    for (number, slots) in (1..).zip([16, 16, 17, 18]) {
        order.insert(u32::MAX - number, Handle(number));
        assert_eq!(order.memory_len(), slots * size_of::<Slot>());
    }
    order.rebuild(100);
    assert_eq!(order.memory_len(), 102 * size_of::<Slot>());
    assert!((1..=4).all(|number| order.find(u32::MAX - number, |_| true) == Some(Handle(number))));
}
