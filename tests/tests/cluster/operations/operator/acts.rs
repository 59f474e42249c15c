//! What an operator does. An act names all that it needs, so any part of a list can be played again.

use holdfast_tests::random::Random;

pub(super) const DEFAULT: &str = "default";
/// The files begin with all but the last.
pub(super) const NAMES: [&str; 4] = [DEFAULT, "ann", "bob", "shop"];

/// A change of a user. No number comes twice in a run, so no change can pass for an earlier one.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    /// Its only password is this one. A command creates the user if it is missing.
    Password(usize),
    /// The first step of a rotation.
    FurtherPassword(usize),
    /// It may use other keys.
    Keys(usize),
    Remove,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Act {
    Command {
        node: usize,
        user: &'static str,
        change: Change,
    },
    /// Somebody edits the files of a node, and restarts it.
    Edit {
        node: usize,
        user: &'static str,
        change: Change,
    },
    /// Somebody copies into all files what commands have made of a user. Of two passwords, they take the newer.
    Follow {
        user: &'static str,
    },
    /// A tool writes the files anew, from the text that the operator keeps.
    Regenerate {
        node: usize,
    },
    /// CONFIG SET maxmemory, and CONFIG REWRITE.
    Limit {
        node: usize,
        megabytes: usize,
    },
    Rewrite {
        node: usize,
    },
    AclSave {
        node: usize,
    },
    Save {
        node: usize,
    },
    /// The node stays down until another act needs it.
    Stop {
        node: usize,
    },
    Restart {
        node: usize,
    },
    /// Of all machines.
    PowerCut,
    /// Copies all files of all machines, while they are off.
    Copy,
    /// Starts all machines from that copy.
    Restore,
}

pub(super) fn generate(seed: u64, nodes: usize, count: usize) -> Vec<Act> {
    let mut random = Random::new(seed);
    let act = |number| {
        let node = random.index(nodes);
        // Most acts concern one user, so that they meet.
        let user = NAMES[if random.below(2) == 0 { seed as usize } else { random.index(4) } % 4];
        let change = match random.below(8) {
            0..3 => Change::Password(number),
            3..5 => Change::FurtherPassword(number),
            _ if user == DEFAULT => Change::Password(number),
            5..7 => Change::Keys(number),
            _ => Change::Remove,
        };
        match random.below(32) {
            0..9 => Act::Command { node, user, change },
            9..13 => Act::Edit { node, user, change },
            13..16 => Act::Follow { user },
            16..18 => Act::Regenerate { node },
            18 => Act::Limit { node, megabytes: 500 + number },
            19..21 => Act::Rewrite { node },
            21..23 => Act::AclSave { node },
            23 => Act::Save { node },
            24..26 => Act::Stop { node },
            26..29 => Act::Restart { node },
            29 => Act::PowerCut,
            30 => Act::Copy,
            _ => Act::Restore,
        }
    };
    (1..=count).map(act).collect()
}
