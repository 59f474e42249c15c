//! Chooses how to wait for a lock. No I/O, no clock.

/// What a task knows about the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Finding {
    /// It has not asked, because the lock is known or expected to be taken.
    NotAsked,
    /// Another owner has it.
    Taken,
    /// Another owner has it, and the caller's patience is at an end.
    TakenTooLong,
    /// The nodes have failed, or cannot give such a lock.
    Failed,
}

/// Whether the client may use queues, and a majority of the nodes has them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Queues {
    Usable,
    Missing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Way {
    /// Ask again after a delay, or give up.
    Retry,
    /// Wait for a turn in the nodes' queues.
    Queue,
    /// Collect the resources in the nodes' queues, one after the other.
    Gather,
}

pub(crate) fn choose(finding: Finding, queues: Queues, resources: usize) -> Way {
    match (finding, queues, resources) {
        (Finding::TakenTooLong | Finding::Failed, ..) | (_, Queues::Missing, _) => Way::Retry,
        (.., 1) => Way::Queue,
        _ => Way::Gather,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_only_for_a_lock_that_is_taken() {
        for (finding, queues, resources, way) in [
            (Finding::NotAsked, Queues::Usable, 1, Way::Queue),
            (Finding::NotAsked, Queues::Missing, 1, Way::Retry),
            (Finding::Taken, Queues::Usable, 1, Way::Queue),
            (Finding::Taken, Queues::Usable, 2, Way::Gather),
            (Finding::Taken, Queues::Missing, 1, Way::Retry),
            (Finding::Taken, Queues::Missing, 2, Way::Retry),
            (Finding::TakenTooLong, Queues::Usable, 1, Way::Retry),
            (Finding::TakenTooLong, Queues::Usable, 2, Way::Retry),
            (Finding::Failed, Queues::Usable, 1, Way::Retry),
            (Finding::Failed, Queues::Usable, 2, Way::Retry),
        ] {
            assert_eq!(choose(finding, queues, resources), way, "{finding:?} {queues:?}");
        }
    }
}
