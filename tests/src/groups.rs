//! A [`Cluster`] of several Raft groups.

use crate::client::Received;
use crate::cluster::{Cluster, Node, Place};
use crate::wait::{TIME_LIMIT, is_true_within, wait_until, wait_until_within};
use crate::wire::Reply;

/// An element of RAFT.GROUP LIST.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// Its id.
    pub id: i64,
    /// Its first and its last slot.
    pub slots: (i64, i64),
    /// How many of its first slots a merge has locked. Only its members know.
    pub leaving_slots: i64,
    /// The id of its leader.
    pub leader: i64,
    /// The ids of its voters.
    pub voters: Vec<i64>,
    /// The ids of its learners.
    pub learners: Vec<i64>,
    /// Whether it has a leader that reaches a majority, and no learner.
    pub is_steady: bool,
}

/// Returns a field of an element of RAFT.GROUP LIST.
pub fn field<'a>(group: &'a Reply, name: &str) -> &'a Reply {
    optional_field(group, name).expect("a field of the group")
}

fn optional_field<'a>(group: &'a Reply, name: &str) -> Option<&'a Reply> {
    group.elements().chunks(2).find(|field| field[0].text() == name).map(|field| &field[1])
}

impl Group {
    /// Whether the slot is in its range.
    pub fn owns(&self, slot: i64) -> bool {
        (self.slots.0..=self.slots.1).contains(&slot)
    }

    /// Reads an element of RAFT.GROUP LIST.
    pub fn of(reply: &Reply) -> Self {
        let field = |name| field(reply, name);
        Self {
            id: field("id").int(),
            slots: (field("first_slot").int(), field("last_slot").int()),
            // Releases without merges lack the field.
            leaving_slots: optional_field(reply, "leaving_slots").map_or(0, Reply::int),
            leader: field("leader_id").int(),
            voters: field("voters").elements().iter().map(Reply::int).collect(),
            learners: field("learners").elements().iter().map(Reply::int).collect(),
            is_steady: field("quorum").text() == "yes" && field("learners").elements().is_empty(),
        }
    }
}

impl Node {
    /// The groups that this node knows.
    #[must_use]
    pub fn groups(&self) -> Vec<Group> {
        self.client().line("RAFT.GROUP LIST").elements().iter().map(Group::of).collect()
    }

    /// Its id in the cluster.
    #[must_use]
    pub fn id(&self) -> i64 {
        self.client().info("raft", "raft_node_id").parse().unwrap_or(0)
    }

    /// Gives an operator's command, and waits for its reply however long it takes. If the node closes the
    /// connection instead, as in an outage, it returns the error `CLOSED`.
    ///
    /// # Panics
    /// If the node does not answer within two minutes.
    #[must_use]
    pub fn operate(&self, line: &str) -> Reply {
        let mut client = self.client();
        client.send(&line.split(' ').collect::<Vec<_>>()).expect("sending");
        match client.receive(4 * TIME_LIMIT) {
            Received::Reply(reply) => reply,
            Received::Closed => Reply::Error("CLOSED by the node".into()),
            Received::Nothing => panic!("no reply to {line}"),
        }
    }
}

impl Cluster {
    /// Starts one node at each place, and forms a cluster of `groups` groups.
    ///
    /// # Panics
    /// When that fails.
    #[must_use]
    pub fn with_groups(places: &[Place], groups: usize, args: &[&str]) -> Self {
        let mut cluster = Self { nodes: vec![Node::at(&places[0], args)] };
        let reply = cluster.nodes[0].operate(&format!("RAFT.CLUSTER INIT GROUPS {groups}"));
        assert!(reply.text().starts_with("OK"), "INIT: {reply:?}");
        for place in &places[1..] {
            cluster.join_new(Node::at(place, args));
        }
        cluster
    }

    /// Starts the nodes that do not run.
    pub fn start_all(&mut self) {
        for node in &mut self.nodes {
            if !node.is_alive() {
                node.start();
            }
        }
    }

    /// The running nodes.
    pub fn alive(&mut self) -> Vec<&Node> {
        self.nodes.iter_mut().filter_map(|node| node.is_alive().then_some(&*node)).collect()
    }

    /// Waits until all running nodes know the same steady groups, which own each slot once.
    ///
    /// # Panics
    /// When they do not.
    #[track_caller]
    pub fn groups(&mut self) -> Vec<Group> {
        let mut all: Vec<Vec<Group>> = Vec::new();
        let agree = is_true_within(TIME_LIMIT, || {
            let ids: Vec<i64> = self.alive().into_iter().map(Node::id).collect();
            all = self.alive().into_iter().map(Node::groups).collect();
            let follows =
                |next, group: &Group| (group.slots.0 == next).then_some(group.slots.1 + 1);
            all.iter().all(|groups| *groups == all[0])
                && all[0].iter().all(|group| group.is_steady && ids.contains(&group.leader))
                && all[0].iter().try_fold(0, follows) == Some(16_384)
        });
        assert!(agree, "the groups are not steady: {all:?}");
        all.swap_remove(0)
    }

    /// Rebalances until nothing is left to do. Returns the groups.
    ///
    /// # Panics
    /// When that does not end.
    pub fn rebalance(&mut self) -> Vec<Group> {
        wait_until_within(4 * TIME_LIMIT, "the cluster is balanced", || {
            self.alive()[0].operate("RAFT.CLUSTER REBALANCE") == Reply::Array(Vec::new())
        });
        self.groups()
    }

    /// Asserts that all transactions end, and that the replicas of each group become equal.
    ///
    /// # Panics
    /// When they do not.
    #[track_caller]
    pub fn assert_groups_alike(&mut self) {
        wait_until("the replicas of each group are equal", || {
            self.groups().iter().all(|group| {
                let voters =
                    self.alive().into_iter().filter(|node| group.voters.contains(&node.id()));
                let line = format!("DEBUG DIGEST-GROUP {}", group.id);
                let digests: Vec<Reply> = voters.map(|node| node.client().line(&line)).collect();
                digests.iter().all(|digest| *digest == digests[0] && !digest.is_any_error())
            })
        });
        for field in ["raft_transactions_prepared", "raft_transactions_decided"] {
            wait_until(&format!("{field} is 0"), || {
                self.alive().iter().all(|node| node.number(field) == 0)
            });
        }
    }
}
