//! The kinds of fault that last for a while and may overlap. A new kind is one row of [`KINDS`].

use holdfast_tests::firewall::Filter;
use holdfast_tests::netns::Link;
use holdfast_tests::random::Random;

use super::conditions::{Conditions, Life};

/// The most by which a clock runs fast or slow: a hundred times the error of a bad quartz. Two clocks
/// then differ by 2 %, of the 10 % that `raft-lease-reads` allows.
pub(super) const CLOCK_PPM_MAX: u64 = 10_000;
/// The longest round trip that default settings must bear.
const ROUND_TRIP_MS_MAX: u64 = 150;

/// What a kind of fault needs of this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    Links,
    Disks,
    UnsyncedWrites,
    Names,
    WallClocks,
    ClockRates,
}

/// The choices that were made for a fault.
pub(super) struct Target<'a> {
    /// The node that it is aimed at: as often a leader as any node.
    pub(super) node: usize,
    pub(super) count: usize,
    pub(super) random: &'a mut Random,
}

impl Target<'_> {
    /// The position of a node in a ring that begins at the target.
    pub(super) fn rank(&self, node: usize) -> usize {
        (node + self.count - self.node) % self.count
    }

    /// Any node but the target.
    pub(super) fn other(&mut self) -> usize {
        (self.node + 1 + self.random.index(self.count - 1)) % self.count
    }

    fn ppm(&mut self) -> i64 {
        self.random.between(0, 2 * CLOCK_PPM_MAX) as i64 - CLOCK_PPM_MAX as i64
    }
}

/// A kind of fault. At most one of each is in force.
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) needs: Needs,
    /// Adds the fault to healthy conditions.
    pub(super) inflict: Inflict,
}

pub(super) type Inflict = fn(&mut Conditions, &mut Target<'_>);

const fn kind(name: &'static str, needs: Needs, inflict: Inflict) -> Kind {
    Kind { name, needs, inflict }
}

pub(super) const KINDS: &[Kind] = &[
    kind("kill -9", Needs::Nothing, |all, at| all.nodes[at.node].life = Life::Killed),
    kind("kill -9 of several nodes", Needs::Nothing, kill_several),
    kind("power failure", Needs::Links, cut_power),
    kind("SIGTERM", Needs::Nothing, |all, at| all.nodes[at.node].life = Life::Terminated),
    kind("SIGSTOP", Needs::Nothing, pause),
    kind("idle period", Needs::Nothing, |all, _| all.is_idle = true),
    kind("one slow disk", Needs::Disks, slow_disk),
    kind("all disks slow", Needs::Disks, slow_disks),
    kind("one stalled disk", Needs::Disks, |all, at| all.nodes[at.node].is_stalled = true),
    kind("all other disks stalled", Needs::Disks, stall_others),
    kind("slow names", Needs::Names, slow_names),
    kind("one wall clock set", Needs::WallClocks, set_wall_clock),
    kind("clocks at different rates", Needs::ClockRates, clock_rates),
    kind("one node alone", Needs::Links, isolate),
    kind("one node is not heard", Needs::Links, mute),
    kind("one node hears nothing", Needs::Links, deafen),
    kind("one node reaches one other", Needs::Links, reach_one),
    kind("two halves", Needs::Links, halves),
    kind("two halves and a bridge", Needs::Links, bridged_halves),
    kind("a star", Needs::Links, star),
    kind("any graph of links", Needs::Links, any_graph),
    kind("delay", Needs::Links, delay),
    kind("delay and jitter by link", Needs::Links, jitter),
    kind("loss", Needs::Links, loss),
];

/// A node's machine is off the network until the hasty workers have given up, and back before anybody drops it.
pub(super) const SHORT_CUT: &str = "a short cut";

/// Further kinds for the application, which is the only workload that requires `nft`, and always has large writes.
pub(super) const APPLICATION_KINDS: &[Kind] = &[
    kind("all disks stalled", Needs::Disks, stall_all),
    kind("one frozen file system", Needs::Disks, |all, at| all.nodes[at.node].is_frozen = true),
    kind("all file systems frozen", Needs::Disks, freeze_all),
    kind(SHORT_CUT, Needs::Links, isolate),
    kind("one link fails one way", Needs::Links, cut_one_way),
    kind("one node drops calls", Needs::Links, |all, at| all.filter(at.node, Filter::DropsCalls)),
    kind("refused ports", Needs::Links, |all, at| all.filter(at.node, Filter::RefusesCalls)),
    kind("connections go silent", Needs::Links, silence_connections),
    kind("half-open connections", Needs::Links, forget_connections),
    kind("a wrong MTU", Needs::Links, wrong_mtu),
];

fn stall_all(all: &mut Conditions, _: &mut Target<'_>) {
    all.nodes.iter_mut().for_each(|node| node.is_stalled = true);
}

fn freeze_all(all: &mut Conditions, _: &mut Target<'_>) {
    all.nodes.iter_mut().for_each(|node| node.is_frozen = true);
}

fn cut_one_way(all: &mut Conditions, at: &mut Target<'_>) {
    let other = at.other();
    let link = [(at.node, other), (other, at.node)][at.random.index(2)];
    all.cut(|from, to| (from, to) == link);
}

fn wrong_mtu(all: &mut Conditions, at: &mut Target<'_>) {
    all.set_links(
        |from, to| if from == at.node || to == at.node { Link::NARROW } else { Link::UP },
    );
}

fn silence_connections(all: &mut Conditions, at: &mut Target<'_>) {
    all.filter(at.node, Filter::DropsEstablished);
}

/// No FIN and no RST reaches the others.
fn forget_connections(all: &mut Conditions, at: &mut Target<'_>) {
    all.isolate(at.node);
    all.nodes[at.node].is_powerless = true;
}

pub(super) fn pause(all: &mut Conditions, at: &mut Target<'_>) {
    all.nodes[at.node].life = Life::Paused;
}

pub(super) fn isolate(all: &mut Conditions, at: &mut Target<'_>) {
    all.isolate(at.node);
}

pub(super) fn mute(all: &mut Conditions, at: &mut Target<'_>) {
    all.cut(|from, _| from == at.node);
}

pub(super) fn deafen(all: &mut Conditions, at: &mut Target<'_>) {
    all.cut(|_, to| to == at.node);
}

fn cut_power(all: &mut Conditions, at: &mut Target<'_>) {
    forget_connections(all, at);
    all.nodes[at.node].life = Life::Killed;
}

/// From two nodes to all.
fn kill_several(all: &mut Conditions, at: &mut Target<'_>) {
    let killed = 2 + at.random.index(at.count - 1);
    for node in (0..at.count).filter(|node| at.rank(*node) < killed) {
        all.nodes[node].life = Life::Killed;
    }
}

fn slow_disk(all: &mut Conditions, at: &mut Target<'_>) {
    all.nodes[at.node].sync_ms = at.random.between(20, 420);
}

fn slow_disks(all: &mut Conditions, at: &mut Target<'_>) {
    let sync_ms = at.random.between(20, 200);
    all.nodes.iter_mut().for_each(|node| node.sync_ms = sync_ms);
}

fn stall_others(all: &mut Conditions, at: &mut Target<'_>) {
    for (node, faults) in all.nodes.iter_mut().enumerate() {
        faults.is_stalled = node != at.node;
    }
}

fn slow_names(all: &mut Conditions, at: &mut Target<'_>) {
    all.nodes.iter_mut().for_each(|node| node.look_up_ms = at.random.between(50, 500));
}

fn set_wall_clock(all: &mut Conditions, at: &mut Target<'_>) {
    const OFFSETS_S: [i64; 6] = [-86_400, -60, -3, 3, 60, 86_400];
    all.nodes[at.node].wall_offset_s = OFFSETS_S[at.random.index(OFFSETS_S.len())];
}

fn clock_rates(all: &mut Conditions, at: &mut Target<'_>) {
    for node in &mut all.nodes {
        (node.monotonic_ppm, node.wall_ppm) = (at.ppm(), at.ppm());
    }
}

fn reach_one(all: &mut Conditions, at: &mut Target<'_>) {
    let other = at.other();
    all.cut(|from, to| [from, to].contains(&at.node) && ![from, to].contains(&other));
}

/// The target is in the smaller half.
fn halves(all: &mut Conditions, at: &mut Target<'_>) {
    let side = |node| at.rank(node) < at.count / 2;
    all.cut(|from, to| side(from) != side(to));
}

fn bridged_halves(all: &mut Conditions, at: &mut Target<'_>) {
    let bridge = at.other();
    let side = |node| at.rank(node) < at.count / 2;
    all.cut(|from, to| side(from) != side(to) && from != bridge && to != bridge);
}

fn star(all: &mut Conditions, at: &mut Target<'_>) {
    let hub = at.other();
    all.cut(|from, to| from != hub && to != hub);
}

fn any_graph(all: &mut Conditions, at: &mut Target<'_>) {
    let cut_percent = at.random.between(15, 55);
    all.cut(|_, _| at.random.below(100) < cut_percent);
}

fn delay(all: &mut Conditions, at: &mut Target<'_>) {
    let link = Link::with_round_trip(at.random.between(10, ROUND_TRIP_MS_MAX) as u16);
    all.set_links(|_, _| link);
}

fn jitter(all: &mut Conditions, at: &mut Target<'_>) {
    const JITTER_MS_MAX: u64 = 25;
    all.set_links(|_, _| Link {
        delay_ms: at.random.between(0, ROUND_TRIP_MS_MAX / 2 - JITTER_MS_MAX) as u16,
        jitter_ms: at.random.between(1, JITTER_MS_MAX) as u8,
        ..Link::UP
    });
}

fn loss(all: &mut Conditions, at: &mut Target<'_>) {
    let link = Link { loss_percent: at.random.between(1, 5) as u8, ..Link::UP };
    all.set_links(|_, _| link);
}
