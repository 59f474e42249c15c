//! Follows "Undo one mistake" of `docs/operating/backup.md` on the cluster of `docs/operating/production.md`.

use super::machines::Machines;
use super::production::{CLI, wait_until_all_are_ready};

/// `blocks` find the moment, and bring the key back. A client counts all the while.
pub(super) fn bring_a_hash_back(blocks: &[String], machines: &mut Machines) {
    let [find, bring_back] = blocks else { panic!("the section has other blocks: {blocks:?}") };
    wait_until_all_are_ready(machines);
    let printed = machines.run(&format!(
        r#"until holdfast-server --list-backups $URL --backup-key-file cluster/backup.key; do sleep 0.2; done
        (until [ -e enough ]; do {CLI} -h b -r 20 -i 0.01 INCR counter; done >counted) &
        {CLI} -h a HSET user:42 name Ann city Oslo
        {CLI} -h a EXPIRE user:42 3600
        until [ -s counted ]; do sleep 0.1; done
        {CLI} -h c DEL user:42
        {CLI} -h c SET later write
        until {find} | grep ' DEL .* gone$' >found; do sleep 0.2; done
        TIME=$(cut -d ' ' -f 1 found)
        {bring_back}
        touch enough
        wait"#
    ));
    let outcomes =
        printed.lines().filter_map(|line| line.strip_prefix("Keys as of ")?.split_once(": "));
    assert_eq!(
        Vec::from_iter(outcomes.map(|(_, outcome)| outcome)),
        ["1 to restore. Nothing has changed: add --apply to do it", "1 restored"],
        "{printed}"
    );
    let mut ask = |command: &str| machines.run(&format!("{CLI} -h b {command}"));
    assert_eq!(ask("HMGET user:42 name city"), "Ann\nOslo\n");
    assert!((1..=3600).contains(&ask("TTL user:42").trim().parse().unwrap()));
    assert_eq!(ask("GET later"), "write\n");
    let counter = ask("GET counter");
    assert_eq!(counter, machines.run("grep -c '^[0-9]' counted"));
}
