//! The faults that are in force at one moment, and what a cluster must still do under them.

use std::time::Duration;

use holdfast_tests::firewall::Filter;
use holdfast_tests::netns::Link;

/// The steps of an election, a catch-up, a write and a read, with room for attempts that fail. Each
/// may take a round trip and a sync.
const STEPS: u32 = 20;
/// The connections that those steps may open one after the other.
const LOOK_UPS: u64 = 5;
/// TCP repeats a lost handshake after a second.
const LOSS_MS_PER_PERCENT: u64 = 1_000;

/// The state of a node's process. Of two faults, the later one in this order prevails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Life {
    #[default]
    Running,
    Paused,
    Terminated,
    Killed,
}

/// The faults of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeFaults {
    pub(super) life: Life,
    /// Whether its kernel has forgotten its connections.
    pub(super) is_powerless: bool,
    pub(super) sync_ms: u64,
    pub(super) is_stalled: bool,
    /// Whether its file system takes no change at all.
    pub(super) is_frozen: bool,
    pub(super) look_up_ms: u64,
    pub(super) wall_offset_s: i64,
    pub(super) wall_ppm: i64,
    pub(super) monotonic_ppm: i64,
}

impl NodeFaults {
    /// Whether the node runs, and its syncs end.
    pub(super) fn works(self) -> bool {
        self.life == Life::Running && !self.is_stalled && !self.is_frozen
    }

    fn overlay(&mut self, other: Self) {
        self.life = self.life.max(other.life);
        self.sync_ms = self.sync_ms.max(other.sync_ms);
        self.is_stalled |= other.is_stalled;
        self.is_frozen |= other.is_frozen;
        self.is_powerless |= other.is_powerless;
        self.look_up_ms = self.look_up_ms.max(other.look_up_ms);
        // Invariant: at most one fault in force sets each of these.
        self.wall_offset_s += other.wall_offset_s;
        self.wall_ppm += other.wall_ppm;
        self.monotonic_ppm += other.monotonic_ppm;
    }

    fn describe(self) -> String {
        let parts = [
            (self.life != Life::Running, format!("{:?}", self.life).to_lowercase()),
            (self.is_powerless, "forgets its connections".to_owned()),
            (self.sync_ms != 0, format!("syncs take {} ms", self.sync_ms)),
            (self.is_stalled, "disk stalls".to_owned()),
            (self.is_frozen, "file system frozen".to_owned()),
            (self.look_up_ms != 0, format!("look-ups take {} ms", self.look_up_ms)),
            (self.wall_offset_s != 0, format!("wall clock {:+} s", self.wall_offset_s)),
            (self.wall_ppm != 0, format!("wall clock {:+} ppm", self.wall_ppm)),
            (self.monotonic_ppm != 0, format!("monotonic clock {:+} ppm", self.monotonic_ppm)),
        ];
        let parts = parts.into_iter().filter_map(|(is_so, text)| is_so.then_some(text));
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// One fault, or all that are in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Conditions {
    /// The servers, and then the hosts of clients, if those have their own.
    pub(super) nodes: Vec<NodeFaults>,
    /// By sender, then by receiver.
    pub(super) links: Vec<Vec<Link>>,
    /// By receiver, then by sender.
    pub(super) filters: Vec<Vec<Filter>>,
    /// Whether no client writes.
    pub(super) is_idle: bool,
}

impl Conditions {
    /// No fault in a cluster of `count` nodes.
    pub(super) fn healthy(count: usize) -> Self {
        let links = vec![vec![Link::UP; count]; count];
        let filters = vec![vec![Filter::Open; count]; count];
        Self { nodes: vec![NodeFaults::default(); count], links, filters, is_idle: false }
    }

    /// Sets each link to what `link` returns for its sender and its receiver.
    pub(super) fn set_links(&mut self, mut link: impl FnMut(usize, usize) -> Link) {
        for (from, links) in self.links.iter_mut().enumerate() {
            for (to, own) in links.iter_mut().enumerate().filter(|(to, _)| *to != from) {
                *own = link(from, to);
            }
        }
    }

    /// Cuts the links for whose sender and receiver `is_cut` holds.
    pub(super) fn cut(&mut self, mut is_cut: impl FnMut(usize, usize) -> bool) {
        self.set_links(|from, to| if is_cut(from, to) { Link::CUT } else { Link::UP });
    }

    /// Cuts all links of one host.
    pub(super) fn isolate(&mut self, host: usize) {
        self.cut(|from, to| from == host || to == host);
    }

    /// Lets a host filter the packets of all others.
    pub(super) fn filter(&mut self, host: usize, filter: Filter) {
        self.filters[host].fill(filter);
        self.filters[host][host] = Filter::Open;
    }

    /// Adds a host. Its links fare like those of `neighbour`; without one they work. They are never narrow,
    /// because no server could make up for that.
    pub(super) fn add_host(&mut self, neighbour: Option<usize>) {
        fn extend<T: Copy + Default>(rows: &mut Vec<Vec<T>>, like: Option<usize>) {
            rows.push(like.map_or_else(|| vec![T::default(); rows.len()], |at| rows[at].clone()));
            rows.iter_mut().for_each(|row| row.push(like.map_or_else(T::default, |at| row[at])));
        }
        self.nodes.push(NodeFaults::default());
        extend(&mut self.links, neighbour);
        extend(&mut self.filters, neighbour);
        let host = self.nodes.len() - 1;
        for other in 0..=host {
            self.links[host][other].is_narrow = false;
            self.links[other][host].is_narrow = false;
        }
    }

    /// Whether all connections between two hosts work.
    pub(super) fn is_linked(&self, a: usize, b: usize) -> bool {
        let passes = |from: usize, to: usize| {
            let link = self.links[from][to];
            !link.is_cut() && !link.is_narrow && self.filters[to][from] == Filter::Open
        };
        passes(a, b) && passes(b, a)
    }

    /// Adds another fault. Where both affect the same thing, the worse one counts.
    pub(super) fn overlay(&mut self, other: &Self) {
        self.is_idle |= other.is_idle;
        for (own, other) in self.nodes.iter_mut().zip(&other.nodes) {
            own.overlay(*other);
        }
        for (own, other) in self.links.iter_mut().flatten().zip(other.links.iter().flatten()) {
            own.delay_ms = own.delay_ms.max(other.delay_ms);
            own.jitter_ms = own.jitter_ms.max(other.jitter_ms);
            own.loss_percent = own.loss_percent.max(other.loss_percent);
            own.is_narrow |= other.is_narrow;
        }
        for (own, other) in self.filters.iter_mut().flatten().zip(other.filters.iter().flatten()) {
            *own = (*own).max(*other);
        }
    }

    /// Returns the nodes among `able` that have two-way links to a majority of `voter_count` voters,
    /// themselves included. `able` are the voters that work. If there is such a node, the group must
    /// serve.
    pub(super) fn hubs(&self, able: &[usize], voter_count: usize) -> Vec<usize> {
        let reached = |hub: usize| able.iter().filter(|other| self.is_linked(hub, **other)).count();
        able.iter().copied().filter(|hub| 2 * reached(*hub) > voter_count).collect()
    }

    fn open_links(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().flatten().filter(|link| !link.is_cut())
    }

    /// What the faults add to a round trip and a sync.
    pub(super) fn step_time(&self) -> Duration {
        let one_way_ms =
            self.open_links().map(|link| u64::from(link.delay_ms) + u64::from(link.jitter_ms));
        let sync_ms = self.nodes.iter().map(|node| node.sync_ms).max().unwrap_or(0);
        Duration::from_millis(2 * one_way_ms.max().unwrap_or(0) + sync_ms)
    }

    /// How long a group with a hub may take to serve, if `base` is enough without slow parts.
    pub(super) fn grace(&self, base: Duration) -> Duration {
        let loss_percent =
            self.open_links().map(|link| u64::from(link.loss_percent)).max().unwrap_or(0);
        let look_up_ms = self.nodes.iter().map(|node| node.look_up_ms).max().unwrap_or(0);
        base + STEPS * self.step_time()
            + Duration::from_millis(LOOK_UPS * look_up_ms + LOSS_MS_PER_PERCENT * loss_percent)
    }

    /// Lists the faults, with the nodes' `ids`. `1>2` is the link from node 1 to node 2.
    pub(super) fn describe(&self, ids: &[i64]) -> String {
        let nodes = self.nodes.iter().zip(ids).filter(|(node, _)| **node != NodeFaults::default());
        let mut parts: Vec<_> =
            nodes.map(|(node, id)| format!("node {id}: {}", node.describe())).collect();
        let mut kinds: Vec<(Link, String)> = Vec::new();
        for (links, from) in self.links.iter().zip(ids) {
            for (link, to) in links.iter().zip(ids).filter(|(link, _)| **link != Link::UP) {
                let link = if link.is_cut() { Link::CUT } else { *link };
                match kinds.iter_mut().find(|(kind, _)| *kind == link) {
                    Some((_, names)) => names.push_str(&format!(" {from}>{to}")),
                    None => kinds.push((link, format!("{from}>{to}"))),
                }
            }
        }
        parts.extend(kinds.into_iter().map(|(link, names)| match link.is_cut() {
            true => format!("cut: {names}"),
            false => format!("{link}: {names}"),
        }));
        for (filters, to) in self.filters.iter().zip(ids) {
            let closed = filters.iter().zip(ids).filter(|(filter, _)| **filter != Filter::Open);
            parts.extend(closed.map(|(filter, from)| format!("{filter:?}: {from}>{to}")));
        }
        parts.extend(self.is_idle.then(|| "no client writes".to_owned()));
        if parts.is_empty() { "no fault".to_owned() } else { parts.join("; ") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [usize; 5] = [0, 1, 2, 3, 4];

    #[test]
    fn a_hub_has_two_way_links_to_a_majority_of_all_voters() {
        let mut star = Conditions::healthy(5);
        assert_eq!(star.hubs(&ALL, 5), ALL);
        star.cut(|from, to| from != 1 && to != 1);
        assert_eq!(star.hubs(&ALL, 5), [1]);
        assert_eq!(star.hubs(&[0, 1, 2], 5), [1]);
        assert!(star.hubs(&[0, 1], 4).is_empty(), "half is no majority");
        star.cut(|from, _| from != 1);
        assert!(star.hubs(&ALL, 5).is_empty(), "one way is not enough");
    }

    #[test]
    fn a_narrow_link_connects_no_servers_and_spares_their_clients() {
        let mut all = Conditions::healthy(3);
        all.set_links(|from, to| if from == 0 || to == 0 { Link::NARROW } else { Link::UP });
        all.add_host(Some(1));
        assert_eq!(all.hubs(&[0, 1, 2], 3), [1, 2]);
        assert!(all.is_linked(0, 3));
    }

    #[test]
    fn slow_parts_lengthen_the_grace_and_cut_links_do_not() {
        let (mut all, mut slow) = (Conditions::healthy(3), Conditions::healthy(3));
        all.cut(|from, _| from == 0);
        assert_eq!(all.grace(Duration::ZERO), Duration::ZERO);
        slow.set_links(|_, _| Link::with_round_trip(100));
        slow.nodes[2].sync_ms = 50;
        all.overlay(&slow);
        assert_eq!(all.grace(Duration::from_secs(1)), Duration::from_secs(4));
        assert_eq!(all.hubs(&[0, 1, 2], 3), [1, 2]);
    }
}
