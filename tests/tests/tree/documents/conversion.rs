//! Follows the section of `docs/concepts/cluster.md` that turns the packaged single server on `a` into a cluster.

use super::machines::Machines;
use super::production::{CLI, wait_until_all_are_ready};

pub(super) fn keep_keys_locks_and_feeds(blocks: &[String], machines: &mut Machines) {
    let on_a =
        |machines: &mut Machines, line: &str| machines.run(&format!("ssh a redis-cli -e {line}"));
    let token = |reply: String| -> u64 { reply.lines().next().unwrap().parse().unwrap() };
    machines.run("ssh a systemctl enable --now holdfast");
    on_a(machines, "FEED.CREATE changes PREFIX order: MAXLEN 100");
    on_a(machines, "SET order:1 paid");
    on_a(machines, "-n 3 SET session open EX 3600");
    let held = token(on_a(machines, "LOCK.ACQUIRE report first 3600000"));

    for block in blocks {
        machines.run(block);
    }
    wait_until_all_are_ready(machines);
    // What follows can only come from the new members.
    machines.run(&format!(
        "ssh a systemctl stop holdfast; until {CLI} -h b SET probe 1 | grep -x OK; do sleep 0.1; done"
    ));
    let mut on_b = |line: &str| machines.run(&format!("{CLI} -h b {line}"));
    assert_eq!(on_b("GET order:1"), "paid\n");
    assert!((3000..=3600).contains(&token(on_b("-n 3 TTL session"))));

    assert_eq!(on_b(&format!("LOCK.CHECK report {held}")), "OK\n");
    assert_eq!(on_b("LOCK.ACQUIRE report second 1000").trim(), "");
    assert_eq!(token(on_b("LOCK.RENEW report first 3600000")), held);
    assert!(token(on_b("LOCK.ACQUIRE other second 1000")) > held);

    assert_eq!(on_b("SET order:2 new"), "OK\n");
    let entries = on_b("XRANGE changes - +");
    assert!(entries.contains("order:1") && entries.contains("order:2"), "{entries}");
    assert_eq!(on_b("XLEN changes"), "2\n", "no reset makes the readers start again");
}
