//! Follows `docs/operating/migration.md` between the cluster of `docs/operating/production.md` and a Redis with a password of its own.

use holdfast_tests::server::Kind;

use super::machines::Machines;
use super::production::{CLI, wait_until_all_are_ready};

const OLD_CLI: &str = "REDISCLI_AUTH=$OLD_PASSWORD redis-cli -h old";

/// `shell` is the block that sets redis-cli up.
pub(super) fn move_in_and_back(shell: &str, page: &str, machines: &mut Machines) {
    wait_until_all_are_ready(machines);
    let redis = Kind::Oracle.binary().unwrap();
    machines.run(&format!(
        "ssh old '{} --requirepass \"$OLD_PASSWORD\" --repl-diskless-sync-delay 0 --daemonize yes --pidfile pid'
        until {OLD_CLI} INCR moves; do sleep 0.1; done",
        redis.display()
    ));
    let (way_in, way_back) = page.split_once("\n## Go back").unwrap();
    let commands = |part: &str| format!("{shell}\n{}", super::blocks(part).join("\n"));
    machines.run(&commands(way_in));
    assert_eq!(machines.run(&format!("{CLI} -h b INCR moves")), "2\n");
    machines.run(&commands(way_back));
    assert_eq!(machines.run(&format!("{OLD_CLI} INCR moves")), "3\n");
}
