//! The documented limit of merges: the slots of a step may stay locked while the upper group, the
//! lower group or group 0 has no majority. All other slots must serve.

use std::ops::Range;

use holdfast_tests::groups::Group;

/// The slots that need not serve, by what one node knows of the groups.
pub(super) fn stalled_slots(
    groups: &[Group],
    has_majority: impl Fn(&Group) -> bool,
) -> Vec<Range<i64>> {
    let is_stalled = |upper: &&Group| {
        let takes_part =
            |group: &&Group| [0, upper.id].contains(&group.id) || group.owns(upper.slots.0 - 1);
        upper.leaving_slots > 0 && !groups.iter().filter(takes_part).all(&has_majority)
    };
    let stalled = groups.iter().filter(is_stalled);
    stalled.map(|upper| upper.slots.0..upper.slots.0 + upper.leaving_slots).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_slots_of_a_step_that_lacks_a_majority_are_excused() {
        let groups = [0, 1, 2, 3, 4].map(|id| Group {
            id,
            slots: (id * 100, id * 100 + 99),
            leaving_slots: if id == 3 { 7 } else { 0 },
            ..Group::default()
        });
        for (down, is_excused) in [(0, true), (1, false), (2, true), (3, true), (4, false)] {
            let stalled = stalled_slots(&groups, |group| group.id != down);
            assert_eq!(stalled, Vec::from_iter(is_excused.then_some(300..307)), "group {down}");
        }
    }
}
