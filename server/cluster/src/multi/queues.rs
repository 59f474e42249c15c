//! Where a blocking command on keys of several groups waits.

use holdfast_engine::command::Args;
use holdfast_engine::handler::{Command, Spread};

use crate::groups::local::Group;
use crate::groups::table::Groups;

/// Where a blocking command on keys of several groups waits: each group that may serve it, with the command
/// for that group's keys. `None` if an owner is not known.
#[must_use]
pub(crate) fn queues_of(groups: &Groups, row: &Command, args: Args<'_>) -> Option<Vec<Queue>> {
    let (map, mut keys) = (groups.map(), Vec::new());
    row.each_named_key(args, |key| keys.push(key));
    if row.spread != Spread::AnyKey {
        // A move waits only for its source.
        let (source, mut alone) =
            (keys.first()?, args.iter().map(|arg| arg.to_vec()).collect::<Vec<_>>());
        let _ = row.each_key(args, |index, _| alone[index] = source.to_vec());
        return Some(vec![(map.owner(groups.slot_of(source))?.group.clone(), alone)]);
    }
    let queues = map.routes().iter().filter_map(|route| {
        let owns = |key: &[u8]| route.view.slots.contains(groups.slot_of(key));
        let queue = || (route.group.clone(), row.narrowed(args, |_, key| owns(key)));
        keys.iter().any(|key| owns(key)).then(queue)
    });
    (map.is_complete() && !keys.is_empty()).then(|| queues.collect())
}

/// A group, and the command that waits at its leader.
pub(crate) type Queue = (Group, Vec<Vec<u8>>);
