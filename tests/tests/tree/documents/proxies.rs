//! The application's machines of `docs/operating/production.md`, each of which has its own HAProxy.

use holdfast_tests::wait::wait_until;

use super::machines::Machines;
use super::production::CLI;

const APPLICATIONS: [&str; 2] = ["app1", "app2"];
const NODES: [&str; 3] = ["a", "b", "c"];
/// The node in the preferred zone.
const PREFERRED: &str = "a";

/// Runs `script` on an application's machine, with the files on the reader's desk. It may call `$client`.
fn run_on(machines: &mut Machines, host: &str, script: &str) -> String {
    machines.run(&format!(
        "export desk=$PWD client=\"env {CLI} -h holdfast.example.com\"
        ssh {host} 'cd $desk; {script}'"
    ))
}

#[track_caller]
fn wait_until_it_serves(machines: &mut Machines, host: &str) {
    let set = "timeout 5 $client SET greeting hello || true";
    wait_until(&format!("{host} can write"), || run_on(machines, host, set) == "OK\n");
}

#[track_caller]
pub(super) fn wait_until_all_serve(machines: &mut Machines) {
    for host in APPLICATIONS {
        wait_until_it_serves(machines, host);
    }
}

pub(super) fn assert_unprivileged(machines: &mut Machines) {
    let owner = machines.run("stat -c %U:%G /proc/$(cat $MACHINES/app1/pid)");
    assert_eq!(owner, "haproxy:haproxy\n");
}

pub(super) fn lose_each_machine(machines: &mut Machines) {
    for lost in NODES.into_iter().chain(APPLICATIONS) {
        machines.cut_off(lost);
        for host in APPLICATIONS.into_iter().filter(|host| *host != lost) {
            wait_until_it_serves(machines, host);
        }
        machines.heal();
    }
}

fn is_preference_met(machines: &mut Machines) -> bool {
    machines.run(&format!("{CLI} -h {PREFERRED} INFO raft")).contains("raft_role:leader")
}

/// The cluster would do this by itself, but only after half a minute.
fn meet_the_preference(machines: &mut Machines) {
    wait_until("the preferred zone leads", || {
        machines.run(&format!(
            "id=$({CLI} -h {PREFERRED} INFO raft | grep raft_node_id: | tr -dc 0-9)
            {CLI} -h {PREFERRED} RAFT.TRANSFER_LEADER $id || true"
        ));
        is_preference_met(machines)
    });
}

/// `restart` is the documented rolling restart. The leader must stay in its zone, and keep the clients.
pub(super) fn restart_under_a_pool(restart: &str, machines: &mut Machines) {
    /// On a loaded machine, an election or a late health check can spoil a round.
    const ROUNDS_MAX: usize = 4;
    for host in APPLICATIONS {
        let subscribe =
            "while sleep 0.2; do $client SUBSCRIBE pool || true; done >/dev/null 2>&1 &";
        run_on(machines, host, subscribe);
    }
    let is_met = (0..ROUNDS_MAX).any(|_| {
        meet_the_preference(machines);
        machines.run(restart);
        let mut counts = [0; NODES.len()];
        wait_until("the pool has reconnected", || {
            counts = NODES.map(|host| {
                let info = machines.run(&format!("{CLI} -h {host} INFO clients"));
                let count = info.lines().find_map(|line| line.strip_prefix("pubsub_clients:"));
                count.unwrap().parse().unwrap()
            });
            counts.iter().sum::<usize>() == APPLICATIONS.len()
        });
        println!("the nodes have {counts:?} clients");
        is_preference_met(machines)
            && NODES.into_iter().zip(counts).all(|(host, count)| host == PREFERRED || count == 0)
    });
    assert!(is_met, "the leader or its clients end elsewhere");
}
