//! A model of three nodes that found a cluster, and replace one another.
//!
//! A node asks its peers one by one, so it never sees them at one moment. Any node may take itself for the founder,
//! since names may resolve differently. Nodes crash at any step, and lose their disks. Raft is taken for granted,
//! as long as its voters forget nothing.

use stateright::{Model, Property};

use crate::search::{assert_holds, assert_refuted};

const NODES: usize = 3;
const ONE: &str = "there is at most one cluster";
const KEPT: &str = "a cluster with a majority has the acknowledged write";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Omission {
    /// A majority of empty nodes is enough.
    Everybody,
    /// A founder does not say that it is one before it asks.
    Announcement,
    /// A founder takes writes while it is alone.
    SecondCopy,
    /// An empty node takes the place of a voter without getting the data first.
    NewId,
}

struct Founding(Option<Omission>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Node {
    #[default]
    Empty,
    /// It has found these peers empty.
    Asking([bool; NODES]),
    Member {
        cluster: u8,
        has_write: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct State {
    nodes: [Node; NODES],
    /// The addresses of the voters. The node there may have lost its disk.
    voters: [bool; NODES],
    clusters: u8,
    is_acknowledged: bool,
    losses: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Begin,
    Ask(usize),
    Found,
    Join,
    /// This node and that one store the write.
    Write(usize),
    Crash,
    LoseDisk,
}

fn count(flags: [bool; NODES]) -> usize {
    flags.into_iter().filter(|flag| *flag).count()
}

impl State {
    /// The cluster of each member, and whether it has the write.
    fn members(&self) -> impl Iterator<Item = (u8, bool)> + Clone {
        self.nodes.into_iter().filter_map(|node| {
            if let Node::Member { cluster, has_write } = node {
                Some((cluster, has_write))
            } else {
                None
            }
        })
    }

    fn is_majority(&self, members: usize) -> bool {
        members > count(self.voters) / 2
    }
}

impl Model for Founding {
    type State = State;
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Self::Action>) {
        let pairs = (0..NODES).flat_map(|other| [Step::Ask(other), Step::Write(other)]);
        for step in pairs.chain([Step::Begin, Step::Found, Step::Join, Step::Crash, Step::LoseDisk])
        {
            actions.extend((0..NODES).map(|at| (at, step)));
        }
    }

    fn next_state(&self, last: &State, (at, step): Self::Action) -> Option<State> {
        let (mut state, lacks) = (*last, |part| self.0 == Some(part));
        state.nodes[at] = match (last.nodes[at], step) {
            (Node::Empty, Step::Begin) => Node::Asking([false; NODES]),
            (Node::Asking(mut seen), Step::Ask(other)) if other != at => {
                seen[other] = last.nodes[other] == Node::Empty
                    || matches!(last.nodes[other], Node::Asking(_))
                        && lacks(Omission::Announcement);
                if seen[other] { Node::Asking(seen) } else { Node::Empty }
            }
            (Node::Asking(seen), Step::Found)
                if count(seen) + 1 + usize::from(lacks(Omission::Everybody)) >= NODES =>
            {
                (state.clusters, state.voters) =
                    (last.clusters + 1, std::array::from_fn(|other| other == at));
                Node::Member { cluster: state.clusters, has_write: false }
            }
            (Node::Empty, Step::Join) if last.is_majority(last.members().count()) => {
                state.voters[at] = true;
                let (cluster, has_write) = last.members().max()?;
                Node::Member {
                    cluster,
                    has_write: has_write && !(last.voters[at] && lacks(Omission::NewId)),
                }
            }
            (Node::Member { cluster, .. }, Step::Write(other))
                if matches!(last.nodes[other], Node::Member { .. }) =>
            {
                (other != at || lacks(Omission::SecondCopy) && last.is_majority(1)).then_some(())?;
                (state.is_acknowledged, state.nodes[other]) =
                    (true, Node::Member { cluster, has_write: true });
                state.nodes[other]
            }
            (Node::Asking(_), Step::Crash) => Node::Empty,
            // Never the last disk of a cluster that has had several.
            (Node::Member { .. }, Step::LoseDisk)
                if last.losses < 3 && (last.members().count() > 1 || count(last.voters) == 1) =>
            {
                state.losses += 1;
                // A founder asks twice, and needs the same processes in both rounds. So it notices a restart.
                state.nodes = last
                    .nodes
                    .map(|node| if matches!(node, Node::Asking(_)) { Node::Empty } else { node });
                Node::Empty
            }
            _ => return None,
        };
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE, |_, state: &State| {
                state.members().all(|(cluster, _)| cluster == state.clusters)
            }),
            Property::always(KEPT, |_, state: &State| {
                !state.is_acknowledged
                    || !state.is_majority(state.members().filter(|of| !of.1).count())
            }),
            Property::sometimes("three disks are replaced", |_, state: &State| {
                state.losses == 3
                    && state.clusters == 1
                    && state.members().filter(|of| of.1).count() == NODES
            }),
        ]
    }
}

#[test]
fn nodes_found_one_cluster_and_replace_one_another() {
    assert_holds("founding", Founding(None));
}

#[test]
fn every_part_of_founding_is_needed() {
    use Omission::{Announcement, Everybody, NewId, SecondCopy};
    for (omission, property) in
        [(Everybody, ONE), (Announcement, ONE), (SecondCopy, KEPT), (NewId, KEPT)]
    {
        assert_refuted(
            &format!("founding without {omission:?}"),
            Founding(Some(omission)),
            property,
        );
    }
}
