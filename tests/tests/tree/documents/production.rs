//! Follows the pages that set up a cluster, word for word.

use holdfast_tests::wait::wait_until;

use super::machines::Machines;
use super::proxies;

pub(super) const CLI: &str =
    "REDISCLI_AUTH=$(cat cluster/password) redis-cli --tls --cacert cluster/ca.pem";
/// Warnings about the machine that runs the test, and not about the page.
const OF_THIS_MACHINE: [&str; 3] = ["open files", "time service", "the kernel may end"];

#[track_caller]
fn assert_no_warning(text: &str) {
    for line in text.lines().filter(|line| line.to_lowercase().contains("warning")) {
        let is_summary = line.contains("see the warnings above");
        assert!(is_summary || OF_THIS_MACHINE.iter().any(|part| line.contains(part)), "{text}");
    }
}

#[track_caller]
fn wait_for_greeting(machines: &mut Machines, cli: &str, host: &str) {
    let get = format!("{cli} -h {host} GET greeting || true");
    wait_until("the node has the first write", || machines.run(&get) == "hello\n");
}

/// `blocks` are those of `docs/operating/production.md`, up to the renewal of the certificates.
pub(super) fn go_to_production(blocks: &[String], machines: &mut Machines) {
    let printed: Vec<_> = blocks.iter().map(|block| machines.run(block)).collect();
    assert_no_warning(&printed.concat());
    assert!(printed.concat().contains("restored 1 keys"), "{printed:?}");

    proxies::wait_until_all_serve(machines);
    machines.run("ssh a sh $MACHINES/postinst configure 0.1; ssh a cat /etc/holdfast/holdfast.conf | cmp - cluster/a/holdfast.conf");
    wait_until_all_are_ready(machines);
    for host in ["a", "b", "c"] {
        assert_no_warning(&machines.log(host));
    }
}

pub(super) fn wait_until_all_are_ready(machines: &mut Machines) {
    machines.run("for host in a b c; do until curl -sf http://$host:9121/health/ready; do sleep 0.1; done; done");
}

/// Starts the nodes that a procedure has stopped, and empties the logs of the warnings that its faults have caused.
pub(super) fn restart_all(machines: &mut Machines) {
    machines.run("for host in a b c; do ssh $host systemctl restart holdfast; done");
    wait_until_all_are_ready(machines);
    proxies::wait_until_all_serve(machines);
}

/// The block `addition` prints the commands that start the machine `d`, and `proxy_setup` tells the proxies of it.
pub(super) fn add_a_machine(addition: &str, proxy_setup: &str, machines: &mut Machines) {
    let steps = machines.run(addition);
    assert_no_warning(&steps);
    let (_, rest) = steps.split_once("    for ").unwrap();
    let (commands, _) = rest.split_once("\n\n").unwrap();
    machines.run(&format!("for {commands}"));
    let peers = steps.lines().last().unwrap();
    machines.run(&format!(
        "for host in a b c; do
            echo '{peers}' | tee -a cluster/$host/holdfast.conf | ssh $host 'cat >>/etc/holdfast/holdfast.conf'
        done"
    ));
    machines.run(&format!("{CLI} -h a ACL SETUSER worker on; ssh b systemctl restart holdfast"));
    for host in ["a", "b", "c", "d"] {
        wait_for_greeting(machines, CLI, host);
        assert_no_warning(&machines.log(host));
    }

    machines.run(proxy_setup);
    proxies::wait_until_all_serve(machines);

    let status = |url: &str| {
        format!(
            "curl -sS --cacert cluster/ca.pem --oauth2-bearer $(cat cluster/admin-token) {url}/status"
        )
    };
    assert!(machines.run(&status("http://d:9121")).starts_with("use https://"));
    let balanced = machines.run(&status("--connect-to ::d: https://holdfast.example.com:9121"));
    assert!(balanced.contains(r#""port":6379"#), "{balanced}");
}

/// The directory that the page has restored founds the next cluster.
pub(super) fn lose_all_machines(machines: &mut Machines) {
    machines.run(
        "for host in a b c d; do
            ssh $host 'kill -KILL $(cat $MACHINE/pid); flock $MACHINE/running rm -r /var/lib/holdfast/raft'
            ssh $host sed -i s,/first,/second, /etc/holdfast/holdfast.conf
        done
        tar -C drill -cf - . | ssh a 'tar -C /var/lib/holdfast -xf - && chown -R holdfast: /var/lib/holdfast'
        for host in a b c d; do ssh $host systemctl start holdfast; done",
    );
    wait_for_greeting(machines, CLI, "c");
}

/// `page` is `docs/concepts/cluster.md`, whose first lines of configuration make a cluster.
pub(super) fn edit_the_packaged_file(page: &str, machines: &mut Machines) {
    let (_, rest) = page.split_once("```text\n").unwrap();
    let (lines, _) = rest.split_once("```").unwrap();
    let on_a =
        |more: &str| format!("ssh a holdfast-server /etc/holdfast/holdfast.conf {more} --check");
    machines.run(&format!(
        "for host in a b c; do
            echo '{lines}' | ssh $host 'cat >>/etc/holdfast/holdfast.conf; systemctl enable --now holdfast'
        done"
    ));
    let password = lines.lines().find_map(|line| line.strip_prefix("requirepass ")).unwrap();
    let cli = format!("REDISCLI_AUTH={password} redis-cli");
    let set = format!("{cli} -h a SET greeting hello || true");
    wait_until("the cluster takes a write", || machines.run(&set) == "OK\n");
    wait_for_greeting(machines, &cli, "c");
    assert!(machines.log("a").contains("between members UNENCRYPTED"));

    for (mistake, told) in [
        ("--bind 127.0.0.1", "'bind 127.0.0.1' lets in only this machine"),
        ("--bind ::", "has this machine as a:6379, but 'bind ::' lacks its address"),
        ("--bind b", "'bind' has b, which is no address of this machine"),
        ("--port 6380", "has a:6379, but nodes find one another at their 'port', which is 6380"),
        ("--raft-peers typo:6379", "typo:6379, whose name does not resolve"),
        ("--raft-announce b", "'raft-announce' is b, which is no address of this machine"),
        ("--raft-announce localhost", "'raft-announce' is a loopback address"),
    ] {
        assert!(machines.run(&on_a(mistake)).contains(told), "{mistake}");
        assert!(!machines.run(&on_a("")).contains(told), "without {mistake}");
    }
    machines.run(
        "ssh c 'echo bind 127.0.0.1 >>/etc/holdfast/holdfast.conf; systemctl restart holdfast'",
    );
    wait_until("the start names it too", || {
        machines.log("c").contains("lets in only this machine")
    });
}
