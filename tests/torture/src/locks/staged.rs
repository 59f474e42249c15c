//! Staged faults: each causes the situation that it tests in every run.

use std::time::Duration;

use holdfast_tests::process::Process;
use holdfast_tests::wait::wait_until_within;

use super::leases::Leases;
use super::schedule::HOUR_S;
use super::servers::Storage;
use super::{Mutant, late};
use crate::faults::Needs;

/// How long a client may take to get a lock, or to finish with it.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn run(run: &mut Leases<'_>) {
    repeat_request(run);
    match run.options.mutant {
        Some(Mutant::NoFencing) => pause_holders(run),
        Some(Mutant::NoQuarantine) => {
            under_a_holder(run, "fenced:forgotten", |run, all| run.restart_ahead(all, 0))
        }
        Some(Mutant::VolatileCounter) => empty_servers(run),
        None => {
            if run.machines.allows.contains(&Needs::Links) {
                late::run(run);
            }
            pause_holders(run);
            if run.options.servers != Storage::Raft {
                empty_servers(run);
                under_a_holder(run, "fenced:unattended", empty_majority_unattended);
            }
            if run.machines.allows.contains(&Needs::WallClocks) {
                // The locks in their journals must not look expired.
                under_a_holder(run, "fenced:ahead", |run, all| run.restart_ahead(all, HOUR_S));
            }
        }
    }
}

/// Repeats a request on new connections, as a client does whose reply was lost.
fn repeat_request(run: &Leases<'_>) {
    let call = |line| run.machines.cluster.nodes[0].client().line(line);
    let grants = ["LOCK.ACQUIRE repeated owner 60000"; 3].map(call);
    assert!(grants.iter().all(|grant| *grant == grants[0]), "I8: one request got {grants:?}");
    let released = ["LOCK.RELEASE repeated owner"; 2].map(|line| call(line).int());
    assert!(released == [1, 0], "I8: two releases got {released:?}");
}

/// Stops a client between reading and writing until another one has had the lock. The control
/// register, which checks no token, must lose a write. Otherwise the test proves nothing.
fn pause_holders(run: &mut Leases<'_>) {
    for resource in ["fenced:paused", "control:paused"] {
        let mut holder = start_holder(run, resource);
        holder.signal("STOP");
        follow(run, resource);
        holder.signal("CONT");
        holder.wait_exit(TIMEOUT);
    }
    assert!(run.store.lost_writes("control:paused") > 0, "the pause cost the control no write");
    let has_refused = run.store.count("fenced:paused", "stale") > 0;
    assert!(
        has_refused || run.options.mutant.is_some(),
        "no late write came to the fenced register"
    );
}

fn empty_servers(run: &mut Leases<'_>) {
    // Use up some tokens, so that a counter that starts again is behind.
    for node in &run.machines.cluster.nodes {
        let mut client = node.client();
        for _ in 0..20 {
            client.line("LOCK.ACQUIRE counted owner 60000");
            client.line("LOCK.RELEASE counted owner");
        }
    }
    under_a_holder(run, "fenced:emptied", |run, all| {
        run.lose_disks(all);
        run.heal();
    });
}

/// Only the clients' distrust of new directories keeps a second holder out.
fn empty_majority_unattended(run: &mut Leases<'_>, all: &[usize]) {
    // A lock that no server remembers is beyond that rule.
    let remembers = |at: &usize| {
        run.machines.cluster.nodes[*at].client().line("EXISTS fenced:unattended").int() == 1
    };
    let Some(survivor) = all.iter().copied().find(remembers) else { return };
    let others: Vec<_> = all.iter().copied().filter(|at| *at != survivor).collect();
    run.lose_disks(&others);
    others.iter().for_each(|at| run.settings[*at].skip_quarantine());
    run.heal();
}

/// Disturbs all servers while one client holds a lock, and then lets another client take it.
fn under_a_holder(run: &mut Leases<'_>, resource: &str, disturb: fn(&mut Leases<'_>, &[usize])) {
    let _holder = start_holder(run, resource);
    disturb(run, &run.machines.working());
    follow(run, resource);
    run.heal();
}

/// Returns a client that has read the register, and that writes it shortly before its TTL ends.
fn start_holder(run: &mut Leases<'_>, resource: &str) -> Process {
    run.timeline.note(&format!("staged: {resource}"));
    let holder = run.start_client(0, &[resource], Some(run.options.ttl_ms * 3 / 4));
    wait_until_within(TIMEOUT, &format!("{resource} is taken"), || {
        run.store.count(resource, "read") > 0
    });
    holder
}

fn follow(run: &mut Leases<'_>, resource: &str) {
    let mut next = run.start_client(1, &[resource], Some(0));
    wait_until_within(TIMEOUT, &format!("a second client has had {resource}"), || {
        !next.is_alive() && run.store.count(resource, "hold") > 1
    });
}
