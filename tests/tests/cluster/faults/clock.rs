//! A cluster has one clock. It never cuts a duration short, never goes back, and stays near the wall
//! time of the majority.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use holdfast_tests::client::Client;
use holdfast_tests::clock_rate::{self, Clock};
use holdfast_tests::cluster::{Node, Place};
use holdfast_tests::groups::Group;
use holdfast_tests::process::Process;
use holdfast_tests::progress::key_in;
use holdfast_tests::rig::Rig;
use holdfast_tests::server::free_port;
use holdfast_tests::wait::wait_until;
use holdfast_tests::{skip, slow_disk, wall_clock};

use crate::autopilot::page;

/// How far the cluster's clock may be from wall time.
const OFFSET_MAX_MS: i64 = 1_000;
/// Long enough that a clock which loses this time is far beyond [`OFFSET_MAX_MS`].
const GAP: Duration = Duration::from_secs(6);

/// Runs a check on three nodes with one group, and at the same time on three with several. The
/// checks spend most of their time asleep.
fn with_one_and_several_groups(place: &Place, check: impl Fn(Rig) + Sync) {
    std::thread::scope(|scope| {
        for groups in [1, 4] {
            let check = &check;
            scope.spawn(move || start(3, groups, place).map(check));
        }
    });
}

fn wall_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

/// How far this machine's wall clock was set since the first call, as happens after a virtual machine was suspended.
fn wall_step_ms() -> i64 {
    static FIRST: LazyLock<(i64, Instant)> = LazyLock::new(|| (wall_ms(), Instant::now()));
    wall_ms() - FIRST.0 - FIRST.1.elapsed().as_millis() as i64
}

/// The part of an offset from wall time that no such step explains. A running cluster must not follow one.
fn unexplained_ms(offset_ms: i64) -> i64 {
    let step_ms = wall_step_ms();
    offset_ms - offset_ms.clamp((-step_ms).min(0), (-step_ms).max(0))
}

fn start(nodes: usize, groups: usize, place: &Place) -> Option<Rig> {
    wall_step_ms();
    Rig::on_loopback(nodes, groups, place)
}

fn time_us(client: &mut Client) -> i64 {
    let parts = client.line("TIME").texts();
    parts[0].parse::<i64>().unwrap() * 1_000_000 + parts[1].parse::<i64>().unwrap()
}

fn time_ms(node: &Node) -> i64 {
    time_us(&mut node.client()) / 1_000
}

/// How far a reading of the cluster's clock is outside the wall time that passed while it was taken.
fn offset_ms(read: impl FnOnce() -> i64) -> i64 {
    let (before, time, after) = (wall_ms(), read(), wall_ms());
    unexplained_ms(time - time.clamp(before, after))
}

fn reported_offset_ms(node: &Node) -> i64 {
    node.info("raft_clock_offset_ms").expect("raft_clock_offset_ms in INFO").parse().unwrap()
}

/// Asserts that TIME at each node, and the clock by which each group expires keys, are wall time.
#[track_caller]
fn assert_keeps_wall_time(rig: &Rig, condition: &str) {
    let mut offsets = Vec::new();
    for (at, node) in rig.cluster.nodes.iter().enumerate() {
        rig.wait_served(at);
        offsets.push(offset_ms(|| time_ms(node)));
    }
    let mut client = rig.cluster.nodes[0].client();
    for key in rig.groups.iter().map(|group| key_in(group, "dated")) {
        offsets.push(offset_ms(|| {
            assert!(client.line(&format!("SET {key} x PX 600000")).is_ok());
            client.line(&format!("PEXPIRETIME {key}")).int() - 600_000
        }));
    }
    let summary = format!("{condition}: the nodes, then the groups are off by {offsets:?} ms");
    println!("{summary}");
    assert!(offsets.iter().all(|offset| offset.abs() <= OFFSET_MAX_MS), "{summary}");
}

/// Asserts that commands with dates from a client's clock do what that client expects.
#[track_caller]
fn assert_dates_work(node: &Node) {
    let mut client = node.client();
    assert!(client.line(&format!("SET t x EXAT {}", wall_ms() / 1_000 + 60)).is_ok());
    let ttl = client.line("TTL t").int();
    assert!((1..=61).contains(&ttl), "a TTL of {ttl}");
    let recently = wall_ms() - 2 * OFFSET_MAX_MS;
    assert!(!client.line("XADD s * f v").is_any_error());
    assert_eq!(client.line(&format!("XTRIM s MINID {recently}")).int(), 0);
    assert!(reported_offset_ms(node).abs() <= OFFSET_MAX_MS);
}

fn make_leader(node: &Node, group: &Group) {
    let id = node.id();
    wait_until("the node leads", || {
        let _ = node.operate(&format!("RAFT.GROUP TRANSFER {} {id}", group.id));
        node.groups().iter().any(|now| now.id == group.id && now.leader == id)
    });
}

fn wait_caught_up(node: &Node) {
    wait_until("the node has caught up", || node.info("raft_caught_up").as_deref() == Some("yes"));
}

/// Takes a lock and sets a key with the same TTL at the leader of group 0, kills it, and asserts at
/// another node that neither ends early.
///
/// The worst moment to die is after the reply and before the others learn that the entry is committed.
/// To them that is the same as a death just before the reply, which their stalled disks make certain.
#[track_caller]
fn assert_ttls_outlive(rig: &mut Rig, leader: usize, ttl_ms: u64, condition: &str) {
    let key = key_in(&rig.groups[0], "k");
    let others = [1, 2].map(|step| (leader + step) % 3);
    let nodes = &mut rig.cluster.nodes;
    let mut client = nodes[leader].client();
    assert!(client.line("MULTI").is_ok());
    client.line(&format!("LOCK.ACQUIRE {key} first {ttl_ms}"));
    client.line(&format!("SET {key}:ttl x PX {ttl_ms}"));
    client.line(&format!("SET {key}:done x"));
    let (index, asked) = (nodes[leader].number("raft_last_index"), Instant::now());
    others.iter().for_each(|at| slow_disk::stall(nodes[*at].dir()));
    client.send(&["EXEC"]).unwrap();
    wait_until("the others have received the entry", || {
        others.iter().all(|at| nodes[*at].number("raft_last_index") > index)
    });
    nodes[leader].kill();
    others.iter().for_each(|at| slow_disk::set_delay(nodes[*at].dir(), 0));
    rig.wait_served(others[0]);
    let mut client = rig.cluster.nodes[others[0]].client();
    if client.line(&format!("GET {key}:done")).is_nil() {
        return skip::unsupported(&format!("{condition}: an election came before the lock"));
    }
    let (mut lock_lasted, mut key_lasted) = (None, None);
    wait_until("the lock and the key have ended", || {
        let second = client.line(&format!("LOCK.ACQUIRE {key} second 60000"));
        if !second.is_nil() && !second.is_any_error() {
            lock_lasted.get_or_insert_with(|| asked.elapsed());
        }
        if client.line(&format!("GET {key}:ttl")).is_nil() {
            key_lasted.get_or_insert_with(|| asked.elapsed());
        }
        sleep(Duration::from_millis(20));
        lock_lasted.is_some() && key_lasted.is_some()
    });
    let (lock_lasted, key_lasted) = (lock_lasted.unwrap(), key_lasted.unwrap());
    let summary = format!(
        "{condition}, {} groups: of {ttl_ms} ms, the lock lasted {lock_lasted:.2?}, the key \
         {key_lasted:.2?}",
        rig.groups.len()
    );
    println!("{summary}");
    // A clock may run fast by 1/2000 while it approaches wall time, and counts whole milliseconds.
    let promised = Duration::from_millis(ttl_ms - ttl_ms.div_ceil(2_000) - 1);
    assert!(lock_lasted.min(key_lasted) >= promised, "{summary}");
}

#[test]
fn a_lock_from_a_restarted_leader_lasts_as_long_as_promised() {
    let place = Place { slow_disk: true, ..Place::default() };
    with_one_and_several_groups(&place, |mut rig| {
        rig.wait_served(0);
        sleep(GAP);
        let group = rig.cluster.groups().swap_remove(0);
        let follower = rig.cluster.nodes.iter().position(|node| node.id() != group.leader).unwrap();
        let node = &mut rig.cluster.nodes[follower];
        node.stop();
        node.start();
        wait_caught_up(node);
        make_leader(node, &group);
        assert_ttls_outlive(&mut rig, follower, 5_000, "a restarted leader");
    });
}

/// The successor's clock has gained on the leader's while nothing was written.
#[test]
fn a_lock_from_a_leader_with_a_slow_clock_lasts_as_long_as_promised() {
    let place = Place { slow_disk: true, own_clock_rates: true, ..Place::default() };
    with_one_and_several_groups(&place, |mut rig| {
        make_leader(&rig.cluster.nodes[0], &rig.groups[0]);
        rig.wait_served(0);
        clock_rate::set(rig.cluster.nodes[0].dir(), Clock::Monotonic, -200_000);
        sleep(GAP);
        clock_rate::set(rig.cluster.nodes[0].dir(), Clock::Monotonic, 0);
        sleep(Duration::from_millis(500));
        assert_ttls_outlive(&mut rig, 0, 2_000, "a leader whose clock was slow");
    });
}

/// Each reading of the leader sets the clock of such a follower back.
#[test]
fn time_stands_still_at_a_follower_whose_clock_has_run_ahead() {
    let Some(rig) = start(3, 1, &Place { own_clock_rates: true, ..Place::default() }) else {
        return;
    };
    make_leader(&rig.cluster.nodes[0], &rig.groups[0]);
    rig.wait_served(1);
    clock_rate::set(rig.cluster.nodes[1].dir(), Clock::Monotonic, 100_000);
    let mut client = rig.cluster.nodes[1].client();
    let (mut last_us, mut repeats) = (0, 0);
    wait_until("TIME has stood still", || {
        for _ in 0..1_000 {
            let now_us = time_us(&mut client);
            assert!(now_us >= last_us, "TIME went back by {} µs", last_us - now_us);
            repeats += usize::from(now_us == last_us);
            last_us = now_us;
        }
        repeats >= 10
    });
}

#[test]
fn a_rolling_restart_after_an_idle_period_loses_no_time() {
    with_one_and_several_groups(&Place::default(), |mut rig| {
        rig.wait_served(0);
        sleep(GAP);
        for node in &mut rig.cluster.nodes {
            let before = time_ms(node);
            assert_eq!(node.stop(), Some(0));
            node.start();
            let at_start = time_ms(node);
            wait_caught_up(node);
            let times = [before, at_start, time_ms(node)];
            assert!(times.is_sorted(), "TIME went back: {times:?}");
        }
        assert_keeps_wall_time(&rig, "a rolling restart");
        assert_dates_work(&rig.cluster.nodes[0]);
    });
}

#[test]
fn the_clock_steps_forward_after_an_outage_and_locks_stay_held() {
    with_one_and_several_groups(&Place::default(), |mut rig| {
        let mut client = rig.cluster.client();
        assert!(client.line("LOCK.ACQUIRE k first 60000").elements()[0].int() > 0);
        let before: Vec<i64> = rig.cluster.nodes.iter().map(time_ms).collect();
        rig.cluster.nodes.iter_mut().for_each(|node| node.kill());
        sleep(GAP);
        // One node alone cannot know the time.
        rig.cluster.nodes[0].start();
        let mut client = rig.cluster.nodes[0].client();
        assert!(client.line("CONFIG SET raft-wait-timeout 500").is_ok());
        assert_eq!(client.attempt("TIME"), None);
        assert_eq!(client.line("PING").text(), "PONG");
        assert!(client.line("CONFIG SET raft-wait-timeout 5000").is_ok());
        rig.cluster.start_all();
        for (node, before) in rig.cluster.nodes.iter().zip(before) {
            let after = time_ms(node);
            assert!(after >= before, "TIME went back by {} ms", before - after);
        }
        assert_keeps_wall_time(&rig, "an outage");
        assert_dates_work(&rig.cluster.nodes[0]);
        assert!(rig.cluster.client().line("LOCK.ACQUIRE k second 1000").is_nil());
    });
}

#[test]
fn the_wall_clock_of_a_minority_changes_nothing_and_info_shows_it() {
    const HOUR_S: i64 = 3_600;
    let place = Place { own_wall_clock: true, ..Place::default() };
    with_one_and_several_groups(&place, |mut rig| {
        assert!(rig.cluster.client().line("SET kept x EX 600").is_ok());
        wall_clock::set(rig.cluster.nodes[0].dir(), HOUR_S);
        rig.cluster.nodes.iter_mut().for_each(|node| node.kill());
        rig.cluster.start_all();
        rig.wait_served(0);
        rig.groups.iter().for_each(|group| make_leader(&rig.cluster.nodes[0], group));
        assert_keeps_wall_time(&rig, "one wall clock is an hour ahead");
        assert_eq!(rig.cluster.client().line("GET kept").text(), "x");
        for (node, expected_ms) in rig.cluster.nodes.iter().zip([-HOUR_S * 1_000, 0, 0]) {
            let offset_ms = reported_offset_ms(node);
            assert!((offset_ms - expected_ms).abs() <= OFFSET_MAX_MS, "an offset of {offset_ms}");
        }
    });
}

#[test]
fn a_new_cluster_of_eight_groups_has_wall_time() {
    let Some(rig) = start(3, 8, &Place::default()) else { return };
    assert_keeps_wall_time(&rig, "a new cluster");
}

#[test]
fn keys_keep_their_expiry_between_groups_after_one_was_down() {
    let Some(mut rig) = start(5, 4, &Place::default()) else { return };
    // Two voters of one group, without which another group still has a majority.
    let groups = rig.groups.clone();
    let pairs = groups.iter().flat_map(|down| groups.iter().map(move |up| (down, up)));
    let mut choices = pairs.filter_map(|(down, up)| {
        let mut victims = down.voters.clone();
        victims.sort_by_key(|id| up.voters.contains(id));
        victims.truncate(2);
        (!up.voters.contains(&victims[0])).then_some((down, up, victims))
    });
    let (down, up, victims) = choices.next().expect("two groups with different voters");
    rig.wait_served(0);
    for node in &mut rig.cluster.nodes {
        if victims.contains(&node.id()) {
            node.kill();
        }
    }
    sleep(GAP);
    rig.cluster.start_all();
    rig.wait_served(0);
    make_leader(rig.cluster.nodes.iter().find(|node| node.id() == victims[0]).unwrap(), down);
    let mut client = rig.cluster.nodes[0].client();
    for (from, to) in [(down, up), (up, down)] {
        let (from, to) = (key_in(from, "from"), key_in(to, "to"));
        let set = Instant::now();
        assert_eq!(client.line(&format!("HSETEX {from}h EX 3 FIELDS 1 f v")).int(), 1);
        let renamed = client.line(&format!("RENAME {from}h {to}h"));
        let value = client.line(&format!("HGET {to}h f"));
        // On a machine that stalls, the field may really have expired.
        let is_late = set.elapsed() >= Duration::from_millis(2_900);
        assert!(value.text() == "v" || is_late, "RENAME: {renamed:?}, HGET: {value:?}");

        assert!(client.line(&format!("SET {from}s x EX 600")).is_ok());
        assert_eq!(client.line(&format!("COPY {from}s {to}s")).int(), 1);
        let original = client.line(&format!("PEXPIRETIME {from}s"));
        assert_eq!(client.line(&format!("PEXPIRETIME {to}s")), original);
    }
    assert_keeps_wall_time(&rig, "one group was down");
}

#[test]
fn the_console_shows_a_wrong_clock_while_it_lasts() {
    let control = Process::new("the wall clock");
    let Ok(environment) = wall_clock::environment(control.dir()) else {
        return skip::missing_tool("a wrong clock: there is no C compiler");
    };
    let port = free_port();
    let member = Node::within(&environment, &["--admin-port", &port.to_string()]);
    assert!(!member.client().line("RAFT.CLUSTER INIT").is_any_error());
    // The cluster has taken its time once it has committed a write.
    assert!(member.client().line("SET key value").is_ok());
    for (shift_s, shown) in [(-7200, "s ahead of the system clocks"), (0, r#""wrong_clock":null"#)]
    {
        wall_clock::set(control.dir(), shift_s);
        wait_until(shown, || page(port, "/status").contains(shown));
    }
}
