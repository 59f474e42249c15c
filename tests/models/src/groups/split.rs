//! A model of a Raft group that is split by hash slots, and whose new half moves to another node.
//!
//! Nodes 0 to 2 are the members of the old group. The split is an entry of its log. A member that
//! applies it creates its replica of the new group, with the data of the slots that leave. Then
//! node 3 takes the place of node 0 in the new group. A member may apply the split late. After a
//! crash it applies the split again, because it replays the old group's log from its last snapshot.
//!
//! Entries are committed in one step, so each replica's log is a prefix of the committed log.
//! Entries that never reach a majority are left out, because no client has a reply for them.
//!
//! Bounds: two writes, one split and one move. Crashes and late members are not limited.

use stateright::{Model, Property};

/// Three members, and the node to which the new group moves.
const NODES: usize = 4;
const ALL_NODES: u8 = 0b1111;
/// One write before the split and one after it, or both on one side.
const CLIENTS: usize = 2;
/// The members of the new group before and after it moves, as bit sets.
const MEMBERS: u8 = 0b0111;
const MEMBERS_MOVED: u8 = 0b1110;
/// The member that the move replaces.
const LEAVING: usize = 0;

pub(crate) const ACKNOWLEDGED_IS_KEPT: &str = "an acknowledged write is in the group of its slot";
pub(crate) const REPLICAS_ARE_EQUAL: &str = "replicas are equal at equal index";
pub(crate) const LEADERS_ARE_COMPLETE: &str = "a new leader has every committed entry";

/// A part of the design that can be left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Omission {
    /// Leave out the check of a proposal against the group's current slots: the old group accepts
    /// writes that an old version of the map has sent to it.
    MapVersion,
    /// Leave out the snapshot at the start of the new log: a member without a replica begins empty.
    Snapshot,
    /// Leave out the order of the snapshots: the old group may write one that covers the split
    /// before the new group has one.
    SnapshotOrder,
    /// Leave out the check for an existing replica: applying the split again replaces it.
    KeptReplica,
    /// Leave out the mark of a replica that was removed: applying the split again brings it back.
    Tombstone,
    /// Leave out the floor of a node that comes back as a learner: it votes for any candidate.
    Floor,
}

/// The parameters of the model.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Split {
    /// The part that is left out, if any.
    pub(crate) omission: Option<Omission>,
}

/// An entry in the log of the new group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Entry {
    Write {
        client: usize,
    },
    /// Node 3 takes the place of node 0.
    Move,
}

/// A node's replica of the new group. Its log is on disk. Its data comes from its snapshot, or else
/// from applying the split again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Replica {
    /// How many entries of the log it has.
    length: usize,
    /// The writes in its data, as a bit set.
    writes: u8,
    /// Whether it has a snapshot on disk.
    has_snapshot: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Node {
    /// Whether it has applied the split since it last started.
    has_split: bool,
    /// Whether the old group's snapshot on this node covers the split, so that it is not replayed.
    split_is_saved: bool,
    replica: Option<Replica>,
    /// Whether its replica was removed for good.
    removed: bool,
    /// Set if it has a replica without any data. That votes for candidates with this many entries.
    empty_from: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Client {
    /// Whether it has the map that names the new group.
    has_new_map: bool,
    acknowledged: bool,
}

/// The state of both groups and of the clients.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// The writes that the old group's log has before the split, as a bit set.
    before: u8,
    /// Whether the split is committed.
    split: bool,
    /// The committed entries of the new group.
    log: Vec<Entry>,
    nodes: [Node; NODES],
    clients: [Client; CLIENTS],
}

/// The possible next steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// A client's write, routed by the old map, is committed by the old group.
    WriteByOldMap { client: usize },
    /// The old group commits the split.
    Split,
    /// A member of the old group applies the split.
    ApplySplit { node: usize },
    /// A node writes a snapshot of the old group, which covers the split.
    SaveOld { node: usize },
    /// A node writes a snapshot of the new group.
    SaveNew { node: usize },
    /// A node crashes. It has to apply the split again, unless a snapshot covers it.
    Crash { node: usize },
    /// The new group commits an entry, which these nodes (a bit set) have on disk.
    Commit { entry: Entry, nodes: u8 },
    /// A member of the new group receives what it lacks, as entries or as a snapshot.
    CatchUp { node: usize },
    /// The new group's replica on node 0 is removed after the move.
    Remove,
    /// A member skips the split by a later snapshot of the old group, and starts an empty replica.
    MissSplit { node: usize },
    /// Node 0 starts an empty replica, because it has become a learner after its removal.
    Return,
}

/// The bit of a node or client in a bit set.
fn bit(of: usize) -> u8 {
    1 << of
}

fn contains(set: u8, of: usize) -> bool {
    set & bit(of) != 0
}

/// Whether these nodes are a majority of the three members.
fn is_majority(nodes: u8, members: u8) -> bool {
    (nodes & members).count_ones() >= 2
}

/// The members of the new group, as this part of its log says.
fn members(log: &[Entry]) -> u8 {
    if log.contains(&Entry::Move) { MEMBERS_MOVED } else { MEMBERS }
}

/// The writes in this part of the new group's log, as a bit set.
fn writes(log: &[Entry]) -> u8 {
    log.iter().fold(0, |writes, entry| match entry {
        Entry::Write { client } => writes | bit(*client),
        Entry::Move => writes,
    })
}

impl State {
    /// Whether this node can win an election of the new group. It needs the votes of a majority of
    /// the members that its own log names. A node without a replica does not vote, and neither does
    /// one whose log is longer.
    fn can_lead(&self, node: usize) -> bool {
        let Some(replica) = self.nodes[node].replica else { return false };
        let members = members(&self.log[..replica.length]);
        let votes = (0..NODES).filter(|voter| {
            let voter = self.nodes[*voter];
            let least = voter.replica.map(|own| own.length).or(voter.empty_from);
            least.is_some_and(|least| least <= replica.length)
        });
        let votes = votes.fold(0, |votes, voter| votes | bit(voter));
        contains(members, node) && is_majority(votes, members)
    }

    /// Whether these nodes can commit the entry. They must be a majority of the members, and one
    /// of them must have the whole log and be able to lead. A change of members needs a majority of
    /// the old members and a majority of the new ones.
    fn can_commit(&self, entry: Entry, nodes: u8) -> bool {
        let before = members(&self.log);
        let after = if entry == Entry::Move { MEMBERS_MOVED } else { before };
        let has_all = |node: usize| {
            self.nodes[node].replica.is_some_and(|replica| replica.length == self.log.len())
        };
        let mut of = (0..NODES).filter(|node| contains(nodes, *node));
        nodes & !(before | after) == 0
            && is_majority(nodes, before)
            && is_majority(nodes, after)
            && of.clone().all(|node| !self.nodes[node].removed)
            && of.any(|node| has_all(node) && self.can_lead(node))
    }
}

impl Split {
    fn lacks(&self, omission: Omission) -> bool {
        self.omission == Some(omission)
    }

    /// Brings a node's replica of the new group up to date.
    fn catch_up(&self, state: &mut State, node: usize) {
        let snapshot = if self.lacks(Omission::Snapshot) { 0 } else { state.before };
        let first = Replica { length: 0, writes: snapshot, has_snapshot: true };
        let replica = state.nodes[node].replica.get_or_insert(first);
        replica.writes |= writes(&state.log[replica.length..]);
        replica.length = state.log.len();
    }
}

impl Model for Split {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            before: 0,
            split: false,
            log: Vec::new(),
            nodes: Default::default(),
            clients: Default::default(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut entries = Vec::new();
        for (client, of) in state.clients.iter().enumerate().filter(|(_, of)| !of.acknowledged) {
            if of.has_new_map {
                entries.push(Entry::Write { client });
            } else {
                actions.push(Action::WriteByOldMap { client });
            }
        }
        if !state.split {
            actions.push(Action::Split);
            return;
        }
        let has_moved = state.log.contains(&Entry::Move);
        if has_moved {
            actions.push(if state.nodes[LEAVING].removed {
                Action::Return
            } else {
                Action::Remove
            });
        } else {
            entries.push(Entry::Move);
        }
        for entry in entries {
            let nodes = (1..=ALL_NODES).filter(|nodes| state.can_commit(entry, *nodes));
            actions.extend(nodes.map(|nodes| Action::Commit { entry, nodes }));
        }
        let has_leader = (0..NODES).any(|node| state.can_lead(node));
        for (node, of) in state.nodes.iter().enumerate() {
            if of.has_split {
                actions.push(Action::Crash { node });
                let new_is_saved = of.replica.is_none_or(|replica| replica.has_snapshot);
                if !new_is_saved {
                    actions.push(Action::SaveNew { node });
                }
                actions.push(Action::SaveOld { node });
            } else if contains(MEMBERS, node) {
                actions.extend([Action::ApplySplit { node }, Action::MissSplit { node }]);
            }
            if has_leader && contains(members(&state.log), node) {
                actions.push(Action::CatchUp { node });
            }
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::WriteByOldMap { client } => {
                let of = &mut state.clients[client];
                if !last.split {
                    state.before |= bit(client);
                    of.acknowledged = true;
                } else if self.lacks(Omission::MapVersion) {
                    // The old group changes data that nobody reads any more.
                    of.acknowledged = true;
                } else {
                    // The old group refuses the entry, and the router fetches the map.
                    of.has_new_map = true;
                }
            }
            Action::Split => state.split = true,
            Action::ApplySplit { node } => {
                let of = &mut state.nodes[node];
                of.has_split = true;
                if !of.removed && (of.replica.is_none() || self.lacks(Omission::KeptReplica)) {
                    let writes = last.before;
                    of.replica = Some(Replica {
                        length: 0,
                        writes,
                        has_snapshot: !self.lacks(Omission::SnapshotOrder),
                    });
                }
            }
            Action::SaveOld { node } => state.nodes[node].split_is_saved = true,
            Action::SaveNew { node } => {
                state.nodes[node].replica.as_mut()?.has_snapshot = true;
            }
            Action::Crash { node } => {
                let of = &mut state.nodes[node];
                of.has_split = of.split_is_saved;
                if let Some(replica) = &mut of.replica
                    && of.split_is_saved
                    && !replica.has_snapshot
                {
                    // Neither a snapshot nor the split brings back what it began with.
                    replica.writes = writes(&last.log[..replica.length]);
                }
            }
            Action::Commit { entry, nodes } => {
                state.log.push(entry);
                if let Entry::Write { client } = entry {
                    state.clients[client].acknowledged = true;
                }
                for node in (0..NODES).filter(|node| contains(nodes, *node)) {
                    self.catch_up(&mut state, node);
                }
            }
            Action::CatchUp { node } => self.catch_up(&mut state, node),
            Action::MissSplit { node } => {
                let of = &mut state.nodes[node];
                (of.has_split, of.split_is_saved) = (true, true);
                if !of.removed && of.replica.is_none() {
                    of.empty_from = Some(0);
                }
            }
            Action::Return => {
                let floor = if self.lacks(Omission::Floor) { 0 } else { last.log.len() };
                state.nodes[LEAVING].empty_from = Some(floor);
            }
            Action::Remove => {
                state.nodes[LEAVING].empty_from = None;
                state.nodes[LEAVING].replica = None;
                state.nodes[LEAVING].removed = !self.lacks(Omission::Tombstone);
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ACKNOWLEDGED_IS_KEPT, |_, state: &State| {
                let kept = state.before | writes(&state.log);
                let mut clients = state.clients.iter().enumerate();
                clients.all(|(client, of)| !of.acknowledged || contains(kept, client))
            }),
            Property::always(REPLICAS_ARE_EQUAL, |_, state: &State| {
                state.nodes.iter().filter_map(|node| node.replica).all(|replica| {
                    replica.writes == state.before | writes(&state.log[..replica.length])
                })
            }),
            Property::always(LEADERS_ARE_COMPLETE, |_, state: &State| {
                (0..NODES).filter(|node| state.can_lead(*node)).all(|node| {
                    state.nodes[node].replica.is_some_and(|of| of.length == state.log.len())
                })
            }),
            // Without this, a model that never gets so far would hold, too.
            Property::sometimes("the new group has moved and goes on", |_, state: &State| {
                state.before > 0
                    && state.nodes[LEAVING].removed
                    && matches!(state.log[..], [Entry::Move, Entry::Write { .. }])
            }),
        ]
    }
}
