//! The lock lasts as long as the command's processes, and they last no longer than the lock.

use holdfast_tests::process::signal;

use super::shell::{Shell, state};
use crate::common::eventually;

#[tokio::test]
async fn a_job_that_cannot_renew_is_dead_before_its_lock_expires() {
    let job = r#"trap "echo terminated" TERM; . ./work"#;
    let mut shell =
        Shell::detached(&format!("exec ./lock --ttl 4s --grace 1m job -- sh -c '{job}'")).await;
    let worker = shell.number("worker").await;
    shell.server.call("CLIENT PAUSE 60000 WRITE").await;
    shell.shows("terminated").await;
    assert!(state(worker).is_some(), "it has no grace");
    eventually("the worker is killed", || state(worker).is_none()).await;
    assert!(shell.server.holds("job").await);
    assert_eq!(shell.exit_code().await, Some(74));
    shell.shows("--grace 60s does not fit --ttl 4s, and is shortened to 1083ms").await;
}

#[tokio::test]
async fn the_workers_of_a_deleted_lock_get_their_grace() {
    let job = r#"(trap "sleep 0.1; echo cleaned; exit" TERM; . ./work); echo done"#;
    let mut shell = Shell::detached(&format!("exec ./lock --ttl 5s job -- sh -c '{job}'")).await;
    shell.number("worker").await;
    shell.server.call("DEL job").await;
    assert_eq!(shell.exit_code().await, Some(74));
    assert!(shell.output().contains("cleaned") && !shell.output().contains("--grace"));
}

#[tokio::test]
async fn after_sigterm_the_lock_is_held_until_the_last_worker_ends() {
    // `timeout` moves to a process group of its own.
    for wrapper in ["", "timeout 60"] {
        let job =
            format!(r#"{wrapper} sh -c "trap \"echo terminated\" TERM; . ./work"; echo done"#);
        let mut shell =
            Shell::detached(&format!("exec ./lock --ttl 4s job -- sh -c '{job}'")).await;
        shell.number("worker").await;
        signal(shell.id(), "TERM");
        shell.shows("terminated").await;
        shell.assert_renewed().await;
        shell.end_workers();
        assert_eq!(shell.exit_code().await, Some(128 + 15));
        assert!(!shell.server.holds("job").await);
    }
}

#[tokio::test]
async fn daemons_and_strangers_are_not_waited_for_nor_children_if_an_option_says_so() {
    for script in [
        "exec ./lock job -- sh -c '(sleep 0.1; exec setsid sh work) & exit 7'",
        "exec ./lock --no-wait-for-children job -- sh -c 'sh work & exit 7'",
        "sh work & exec ./lock job -- sh -c 'exit 7'",
    ] {
        let mut shell = Shell::detached(script).await;
        assert_eq!(shell.exit_code().await, Some(7), "{script}");
        assert!(state(shell.number("worker").await).is_some(), "{script}");
        assert!(!shell.server.holds("job").await);
    }
}

#[tokio::test]
async fn under_nohup_a_hangup_ends_nothing() {
    let mut shell = Shell::detached("exec nohup ./lock --ttl 4s job -- sh work").await;
    signal(shell.number("worker").await, "HUP");
    signal(shell.id(), "HUP");
    shell.assert_renewed().await;
    shell.end_workers();
    assert_eq!(shell.exit_code().await, Some(0));
}

#[tokio::test]
async fn signals_reach_the_command() {
    let names = "HUP INT QUIT TERM USR1 USR2";
    let job =
        format!(r#"ulimit -c 0; for s in {names}; do trap "echo got $s" $s; done; . ./work; true"#);
    let mut shell = Shell::detached(&format!("exec ./lock job -- sh -c '{job}'")).await;
    shell.number("worker").await;
    for name in names.split(' ') {
        signal(shell.id(), name);
        shell.shows(&format!("got {name}")).await;
    }
    shell.end_workers();
    assert_eq!(shell.exit_code().await, Some(0));
}

#[tokio::test]
async fn a_job_that_was_suspended_past_its_lease_never_runs_again() {
    let job = r#"trap "echo ran again" CONT TERM; echo $$ > worker; read line"#;
    let mut shell = Shell::detached(&format!("exec ./lock --ttl 3s job -- sh -c '{job}'")).await;
    let worker = shell.number("worker").await;
    signal(shell.id(), "TSTP");
    crate::common::server::nowhere(std::slice::from_ref(&shell.server), "job").await;
    assert_eq!(state(worker), Some('T'));
    signal(shell.id(), "CONT");
    assert_eq!(shell.exit_code().await, Some(74));
    assert!(!shell.output().contains("ran again"));
}

#[tokio::test]
async fn the_job_of_a_stopped_program_is_dead_before_its_lock_expires() {
    let job = r#"setsid -f sh work daemon; trap "echo terminated" TERM; . ./work"#;
    let mut shell = Shell::detached(&format!("exec ./lock --ttl 4s job -- sh -c '{job}'")).await;
    let workers = [shell.number("worker").await, shell.number("daemon").await];
    // The watcher must have followed the renewals past its first deadline.
    for _ in 0..3 {
        shell.assert_renewed().await;
    }
    assert!(!shell.output().contains("terminated"));
    signal(shell.id(), "STOP");
    shell.shows("terminated").await;
    assert!(state(workers[0]).is_some(), "it has no grace");
    eventually("the workers are killed", || workers.map(state) == [None, None]).await;
    assert!(shell.server.holds("job").await);
    crate::common::server::nowhere(std::slice::from_ref(&shell.server), "job").await;
    signal(shell.id(), "CONT");
    assert_eq!(shell.exit_code().await, Some(74));
}

#[tokio::test]
async fn a_command_that_calls_setsid_keeps_the_lock_and_its_status() {
    let script = "exec ./lock --ttl 4s job -- setsid sh -c '. ./work; exit 7'";
    let mut shell = Shell::detached(script).await;
    shell.number("worker").await;
    shell.assert_renewed().await;
    shell.end_workers();
    assert_eq!(shell.exit_code().await, Some(7));
}

#[tokio::test]
async fn a_child_in_a_session_of_its_own_does_not_survive_the_loss() {
    let job = r#"setsid sh -c "trap \"\" TERM; . ./work" & wait"#;
    let mut shell = Shell::detached(&format!("exec ./lock --ttl 4s job -- sh -c '{job}'")).await;
    let worker = shell.number("worker").await;
    shell.server.call("DEL job").await;
    assert_eq!(shell.exit_code().await, Some(74));
    assert_eq!(state(worker), None);
}
