//! What the operator of the cluster of `docs/operating/production.md` does later, with the folders that were kept.

use holdfast_tests::wait::wait_until;

use super::machines::Machines;
use super::production::CLI;

#[track_caller]
fn wait_logged(machines: &Machines, host: &str, text: &str) {
    wait_until(&format!("{host} logs '{text}'"), || machines.log(host).contains(text));
}

/// The command that copies some files of a folder to the machine `c`.
fn copy_to_c(folder: &str, files: &str) -> String {
    format!(
        "tar -C {folder} -cf - {files} | ssh c 'tar -C /etc/holdfast -xf - && chown -R holdfast: /etc/holdfast'"
    )
}

/// `renewal` is the documented block, which adds the name `queue.example.com`.
pub(super) fn renew_certificates(renewal: &str, machines: &mut Machines) {
    machines.run("cp -r cluster outdated");
    machines.run(renewal);
    for host in ["a", "b", "c", "d"] {
        machines.run(&format!(
            "ssh {host} 'kill -HUP $(cat $MACHINE/pid)'
            for name in queue.example.com holdfast.example.com {host}; do
                until curl -sS --cacert cluster/ca.pem --connect-to ::{host}: https://$name:9121/health/live; do sleep 0.1; done
            done"
        ));
        assert!(!machines.log(host).contains("lacks"));
    }
    machines.run(&copy_to_c("outdated/c", "server.pem server.key"));
    machines.run("ssh c 'kill -HUP $(cat $MACHINE/pid)'");
    wait_logged(machines, "c", "lacks queue.example.com, which the previous one had");
    machines.run("ssh c systemctl restart holdfast");
    wait_logged(machines, "c", "lacks queue.example.com, which those of the other members have");
}

/// Replaces `c` after the others have got more memory, first from the wrong folders.
pub(super) fn replace_a_machine(machines: &mut Machines) {
    machines.run(&format!(
        "ssh c 'systemctl stop holdfast; rm -r /var/lib/holdfast/*; systemctl start holdfast'
        for host in a b d; do {CLI} -h $host CONFIG SET maxmemory 1100mb; done"
    ));
    wait_logged(machines, "c", "waits for a corrected configuration: the certificate in");
    machines.run(&(copy_to_c("cluster/b", ".") + "; ssh c systemctl restart holdfast"));
    wait_logged(machines, "c", "'raft-announce b' names another machine");
    wait_logged(machines, "c", "'raft-announce' is b, which is no address of this machine");

    machines.run(&(copy_to_c("cluster/c", ".") + "; ssh c systemctl restart holdfast"));
    let told = "which has 'maxmemory 1100mb'. Correct /etc/holdfast/holdfast.conf";
    wait_logged(machines, "c", told);
    let health = machines.run("curl -sS http://c:9121/health/ready");
    assert!(health.starts_with("not ready") && health.contains(told), "{health}");
    machines.run(&format!(
        "ssh c 'echo maxmemory 1100mb >>/etc/holdfast/holdfast.conf; systemctl restart holdfast'
        until {CLI} -h c GET greeting | grep -x hello; do sleep 0.1; done"
    ));
}

/// `blocks` add the machine `d` to the folders, and remove `c`.
pub(super) fn remove_a_machine(blocks: &[String], machines: &mut Machines) {
    machines.run(&blocks[0]);
    let steps = machines.run(&blocks[1]);
    let (_, lines) = steps.rsplit_once("\n\n").unwrap();
    machines.run(&format!(
        "echo '{lines}' | ssh a 'cat >>/etc/holdfast/holdfast.conf; systemctl restart holdfast'"
    ));
    let peers = format!("{CLI} -h a CONFIG GET raft-peers || true");
    wait_until("it has the new list", || {
        machines.run(&peers).ends_with("\na:6379 b:6379 d:6379\n")
    });
}
