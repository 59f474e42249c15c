//! Inflicts faults one after the other. Each is healed, and then every lock must be taken again.

use std::time::{Duration, Instant};

use holdfast_tests::netns::Link;
use holdfast_tests::power;
use holdfast_tests::wait::{is_true_within, wait_until};

use super::leases::Leases;
use super::servers::{CLIENT_HOSTS, Storage};
use super::store::UNFENCED;
use crate::conditions::Conditions;
use crate::faults::{self, Inflict, Needs, Target};

pub(super) const HOUR_S: i64 = 3600;
/// After a fault is healed, a client must take each lock within this time.
const HEALED_WITHIN: Duration = Duration::from_secs(10);
const RESOURCES: [&str; 3] = ["fenced:0", "fenced:1", UNFENCED];

/// A name, what it needs of this machine, and a function that returns when the fault is to end.
type Fault = (&'static str, Needs, fn(&mut Leases<'_>));

/// A group is the clients of one host.
const OF_ANY_SERVERS: &[Fault] = &[
    ("kill -9 of a server", Needs::Nothing, |run| kill(run, 1)),
    ("kill -9 of a majority", Needs::Nothing, |run| kill(run, run.options.nodes / 2 + 1)),
    ("kill -9 of all servers", Needs::Nothing, |run| kill(run, run.options.nodes)),
    ("SIGSTOP of a server", Needs::Nothing, |run| endure(run, faults::pause)),
    ("SIGSTOP of a client past its TTL", Needs::Nothing, stop_client),
    ("kill -9 of a client", Needs::Nothing, kill_client),
    ("wall clock of a server 1 h off", Needs::WallClocks, set_clock_of_server),
    ("wall clock of half the clients 1 h off", Needs::WallClocks, set_clock_of_clients),
    ("kill -9, wall clock 1 h off at the restart", Needs::WallClocks, restart_at_another_time),
    ("fsync stalls of 5 s", Needs::Disks, stall_disks),
    ("a group cut off from one server", Needs::Links, |run| endure(run, cut_one)),
    ("a group cut off from all servers", Needs::Links, |run| lose_bytes(run, cut_group)),
    ("half-open connections of a group", Needs::Links, |run| endure(run, forget_at_servers)),
    ("half-open connections of the servers", Needs::Links, |run| endure(run, forget_at_group)),
];

/// The cluster workload covers the links and disks of members.
const OF_INDEPENDENT_SERVERS: &[Fault] = &[
    ("a server restarted empty", Needs::Nothing, empty_server),
    ("each group sees another majority", Needs::Links, |run| endure(run, cut_bridge)),
    ("requests lost one way", Needs::Links, |run| endure(run, faults::deafen)),
    ("replies lost one way", Needs::Links, |run| lose_bytes(run, faults::mute)),
    ("a blackholed server", Needs::Links, |run| endure(run, faults::isolate)),
    ("a slow server", Needs::Links, |run| endure(run, delay_one)),
    ("connections cut", Needs::Nothing, cut_connections),
];

const OF_JOURNALS: Fault =
    ("power cut: unsynced writes lost, tails torn", Needs::UnsyncedWrites, cut_power);

/// Inflicts every fault once in random order, and starts again until the time is over.
pub(super) fn run(run: &mut Leases<'_>) {
    let mut possible = OF_ANY_SERVERS.to_vec();
    if run.options.servers != Storage::Raft {
        possible.extend(OF_INDEPENDENT_SERVERS);
    }
    if !journaled(run).is_empty() {
        possible.push(OF_JOURNALS);
    }
    possible
        .retain(|(name, needs, _)| run.options.wants(name) && run.machines.allows.contains(needs));
    assert!(!possible.is_empty(), "there is no such fault for these servers");
    run.clients = (0..run.options.clients.into())
        .map(|number| run.start_client(number, &RESOURCES, None))
        .collect();
    let began = Instant::now();
    let mut left = Vec::new();
    while began.elapsed().as_secs() < run.options.seconds {
        if left.is_empty() {
            left.clone_from(&possible);
        }
        let (name, _, inflict) = left.swap_remove(run.random.index(left.len()));
        run.timeline.note(name);
        inflict(run);
        run.heal();
        let healed = Instant::now();
        let grants = |resource| run.store.count(resource, "hold");
        for (resource, before) in RESOURCES.into_iter().zip(RESOURCES.map(grants)) {
            if !is_true_within(HEALED_WITHIN, || grants(resource) > before) {
                run.timeline.fail(&format!(
                    "I7: {resource} was not taken within {HEALED_WITHIN:?} after {name}"
                ));
            }
        }
        run.timeline.note(&format!("    ended; waited {:.2?} for the locks", healed.elapsed()));
    }
}

/// Picks `count` servers.
fn pick(run: &mut Leases<'_>, count: u8) -> Vec<usize> {
    let all = usize::from(run.options.nodes);
    let first = run.random.index(all);
    (first..first + usize::from(count)).map(|at| at % all).collect()
}

/// Picks from one server to all.
fn pick_some(run: &mut Leases<'_>) -> Vec<usize> {
    let count = run.random.between(1, run.options.nodes.into());
    pick(run, count as u8)
}

/// Aims a fault at any server, and lets it last for up to several TTLs.
fn endure(run: &mut Leases<'_>, inflict: Inflict) {
    let count = usize::from(run.options.nodes);
    run.impose(|all, random| {
        inflict(all, &mut Target { node: random.index(count), count, random })
    });
    run.random.sleep_ms(300, 2500);
}

/// Like [`endure`], but some hosts then forget their connections, so that delayed bytes never arrive.
fn lose_bytes(run: &mut Leases<'_>, inflict: Inflict) {
    endure(run, inflict);
    let mut all = run.machines.conditions.clone();
    all.nodes.iter_mut().for_each(|host| host.is_powerless = run.random.below(2) == 0);
    run.machines.impose(all, &mut run.random);
}

fn kill(run: &mut Leases<'_>, count: u8) {
    let nodes = pick(run, count);
    run.kill(&nodes);
    run.random.sleep_ms(50, 900);
}

fn empty_server(run: &mut Leases<'_>) {
    let nodes = pick(run, 1);
    run.lose_disks(&nodes);
    run.random.sleep_ms(50, 900);
}

fn stop_client(run: &mut Leases<'_>) {
    let client = &run.clients[run.random.index(run.clients.len())];
    client.signal("STOP");
    run.random.sleep_ms(run.options.ttl_ms, run.options.ttl_ms * 2);
    client.signal("CONT");
}

fn kill_client(run: &mut Leases<'_>) {
    let number = run.random.index(run.clients.len());
    run.clients[number].kill();
    run.clients[number] = run.start_client(number, &RESOURCES, None);
}

fn cut_one(all: &mut Conditions, at: &mut Target<'_>) {
    let ends = [at.node, at.count + at.random.index(CLIENT_HOSTS)];
    all.cut(|from, to| ends.contains(&from) && ends.contains(&to));
}

fn cut_group(all: &mut Conditions, at: &mut Target<'_>) {
    all.isolate(at.count + at.random.index(CLIENT_HOSTS));
}

/// The servers forget their connections, and no reset reaches one group.
fn forget_at_servers(all: &mut Conditions, at: &mut Target<'_>) {
    cut_group(all, at);
    all.nodes[..at.count].iter_mut().for_each(|server| server.is_powerless = true);
}

/// One group forgets its connections, and no reset reaches the servers.
fn forget_at_group(all: &mut Conditions, at: &mut Target<'_>) {
    let host = at.count + at.random.index(CLIENT_HOSTS);
    all.isolate(host);
    all.nodes[host].is_powerless = true;
}

/// Each client host loses another server.
fn cut_bridge(all: &mut Conditions, at: &mut Target<'_>) {
    all.cut(|from, to| from.max(to) == at.count + at.rank(from.min(to)));
}

fn delay_one(all: &mut Conditions, at: &mut Target<'_>) {
    let slow = Link::with_round_trip(at.random.between(40, 800) as u16);
    all.set_links(|from, to| if from == at.node || to == at.node { slow } else { Link::UP });
}

fn cut_connections(run: &mut Leases<'_>) {
    let node = pick(run, 1)[0];
    run.cut_connections(node);
    run.random.sleep_ms(50, 500);
}

/// One hour forward or back.
fn any_shift_s(run: &mut Leases<'_>) -> i64 {
    [HOUR_S, -HOUR_S][run.random.index(2)]
}

/// Leaves wall clocks wrong for a while, and corrects them while their processes run.
fn correct_clocks_later(run: &mut Leases<'_>) {
    run.random.sleep_ms(600, 2500);
    run.heal();
    run.random.sleep_ms(300, 1200);
}

fn info(run: &Leases<'_>, node: usize, section: &str, field: &str) -> i64 {
    run.machines.cluster.nodes[node].client().info(section, field).parse().expect(field)
}

fn set_clock_of_server(run: &mut Leases<'_>) {
    let node = pick(run, 1)[0];
    let shift_s = any_shift_s(run);
    let wall_s = |run: &Leases<'_>| info(run, node, "server", "holdfast_wall_time_ms") / 1000;
    let before_s = wall_s(run);
    run.impose(|all, _| all.nodes[node].wall_offset_s = shift_s);
    // Otherwise a run without violations would prove nothing.
    wait_until("the server's wall clock has moved", || {
        (wall_s(run) - before_s - shift_s).abs() < 60
    });
    correct_clocks_later(run);
}

fn set_clock_of_clients(run: &mut Leases<'_>) {
    let host = usize::from(run.options.nodes) + run.random.index(CLIENT_HOSTS);
    let shift_s = any_shift_s(run);
    run.impose(|all, _| all.nodes[host].wall_offset_s = shift_s);
    correct_clocks_later(run);
}

fn restart_at_another_time(run: &mut Leases<'_>) {
    let nodes = pick_some(run);
    let shift_s = any_shift_s(run);
    run.restart_ahead(&nodes, shift_s);
    correct_clocks_later(run);
}

fn stall_disks(run: &mut Leases<'_>) {
    let nodes = pick_some(run);
    run.impose(|all, _| nodes.iter().for_each(|at| all.nodes[*at].is_stalled = true));
    run.random.sleep_ms(5000, 5500);
}

fn journaled(run: &Leases<'_>) -> Vec<usize> {
    (0..run.settings.len()).filter(|at| run.settings[*at].storage != Storage::Memory).collect()
}

/// Cuts the power of one server with a journal, or of each in turn. A server must then be in
/// quarantine if it may have forgotten a lock, and must not be if it cannot have.
fn cut_power(run: &mut Leases<'_>) {
    let mut nodes = journaled(run);
    if run.random.below(2) == 0 {
        nodes = vec![nodes[run.random.index(nodes.len())]];
    }
    for node in nodes {
        let is_quarantined =
            |run: &Leases<'_>| info(run, node, "locks", "locks_quarantine_left_ms") > 0;
        let was_quarantined = is_quarantined(run);
        let began = Instant::now();
        let held = info(run, node, "locks", "locks_held");
        run.kill(&[node]);
        let lost = power::tear_tails(run.machines.cluster.nodes[node].dir(), &mut run.random);
        run.timeline.note(&format!("    node {} lost {lost} bytes", node + 1));
        run.heal();
        let is_quarantined = is_quarantined(run);
        // On a machine that stalls, a quarantine is over before anybody can ask.
        let is_prompt = began.elapsed() < Duration::from_millis(run.options.ttl_ms);
        match run.settings[node].storage {
            Storage::Everysec if held > 0 && is_prompt => {
                assert!(is_quarantined, "no quarantine, although {held} locks were held");
            }
            Storage::Always if lost == 0 && !was_quarantined => {
                assert!(!is_quarantined, "a quarantine, although everything was synced");
            }
            _ => {}
        }
    }
}
