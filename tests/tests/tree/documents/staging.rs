//! Copies the disks of the cluster of `docs/operating/production.md` to the machines `x`, `y` and `z`.

use holdfast_tests::wait::wait_until;

use super::machines::Machines;
use super::production::CLI;

const COPIES: [(&str, &str); 3] = [("a", "x"), ("b", "y"), ("c", "z")];

fn assert_has(machines: &mut Machines, cli: &str, host: &str, value: &str) {
    let get = format!("{cli} -h {host} GET job || true");
    wait_until(&format!("{host} has '{value}'"), || machines.run(&get).trim() == value);
}

/// `x` gets a configuration that names only the copies, and `y` keeps production's. So does `z`, which also takes
/// its original's name for itself, as a cloned machine does.
pub(super) fn start_copies_by_mistake(machines: &mut Machines) {
    machines.run(&format!("until {CLI} -h a SET job queued | grep -x OK; do sleep 0.1; done"));
    for (member, copy) in COPIES {
        assert_has(machines, CLI, member, "queued");
        machines.run(&format!(
            "cd $MACHINES
            kill -STOP $(cat {member}/pid)
            cp -a {member}/lib/holdfast {copy}/lib
            kill -CONT $(cat {member}/pid)
            cp -a {member}/etc/holdfast {copy}/etc"
        ));
    }
    machines.run(
        "cd $MACHINES
        sed -i 's/^raft-announce.*/raft-announce x/; s/^raft-peers.*/raft-peers x:6379 y:6379 z:6379/' x/etc/holdfast/holdfast.conf
        sed -i 's/.* c$/127.0.1.1 c/' z/etc/hosts",
    );
    for (member, copy) in COPIES {
        machines.run(&format!(
            "ssh {copy} 'systemctl start holdfast || true; flock $MACHINE/running true'"
        ));
        assert!(machines.log(copy).contains("is a copy of node"), "{copy}");
        assert!(machines.log(member).contains("was started with a copy"), "{member}");
    }
}

/// `procedure` is the documented block. Production has only its greeting before the copies, and again after this.
pub(super) fn separate_the_copies(procedure: &str, machines: &mut Machines) {
    machines.run(procedure);
    let staging = CLI.replace("cluster/", "staging/");
    for (_, copy) in COPIES {
        assert_has(machines, &staging, copy, "queued");
    }
    machines.run(&format!("until {staging} -h y FLUSHALL | grep -x OK; do sleep 0.1; done"));
    for (member, copy) in COPIES {
        assert_has(machines, &staging, copy, "");
        assert_has(machines, CLI, member, "queued");
    }
    let key = "--backup-key-file cluster/backup.key";
    machines.run(&format!(
        "until holdfast-server --verify-backup $URL {key} | grep 'restores 2 '; do sleep 0.2; done"
    ));
    machines.run(&format!(
        "{CLI} -h a DEL job; for host in x y z; do ssh $host 'kill -KILL $(cat $MACHINE/pid)'; done"
    ));
}
