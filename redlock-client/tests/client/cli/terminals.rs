//! On a terminal, under a shell with job control. Where `flock` is the model, it runs the test too.

use holdfast_tests::process::signal;

use super::shell::{Shell, state};
use crate::common::eventually;

const BOTH: [&str; 2] = ["flock file", "./lock job --"];

#[tokio::test]
async fn a_command_in_a_pipeline_can_ask_for_a_password() {
    for lock in BOTH {
        let job = "echo $$ > worker; read word < /dev/tty; echo got $word";
        let mut shell = Shell::on_terminal(&format!("true | {lock} sh -c '{job}'")).await;
        shell.number("worker").await;
        shell.press("secret\n");
        shell.shows("got secret").await;
    }
}

#[tokio::test]
async fn ctrl_c_ends_the_calling_script() {
    for lock in BOTH {
        let mut shell = Shell::on_terminal(&format!("bash -c '{lock} sh work; exit 0'")).await;
        let worker = shell.number("worker").await;
        shell.press("\x03");
        eventually("the worker ends", || state(worker).is_none()).await;
        shell.press("echo $? > status\n");
        assert_eq!(shell.number("status").await, 130, "{lock}");
        assert!(!shell.server.holds("job").await);
    }
}

#[tokio::test]
async fn ctrl_z_suspends_the_job_and_fg_continues_it() {
    for lock in BOTH {
        let job = "echo $$ > worker; exec sleep 60";
        let mut shell = Shell::on_terminal(&format!("{lock} sh -c '{job}' < /dev/null")).await;
        let worker = shell.number("worker").await;
        shell.press("\x1a");
        shell.shows("Stopped").await;
        eventually("the worker is suspended", || state(worker) == Some('T')).await;
        shell.press("fg\n");
        eventually("the worker goes on", || state(worker) == Some('S')).await;
    }
}

#[tokio::test]
async fn a_job_that_ignores_ctrl_z_keeps_its_lock() {
    let mut shell =
        Shell::on_terminal(r#"./lock --ttl 4s job -- sh -c 'trap "" TSTP; . ./work'"#).await;
    shell.number("worker").await;
    shell.press("\x1a");
    shell.assert_renewed().await;
}

#[tokio::test]
async fn sigint_arrives_once_from_the_keyboard_and_from_kill() {
    let job =
        r#"trap "n=\$((n+1)); echo got \$n" INT; echo $PPID > parent; . ./work; echo $n > count"#;
    let mut shell = Shell::on_terminal(&format!("./lock job -- sh -c '{job}'")).await;
    let parent = shell.number("parent").await;
    shell.press("\x03");
    shell.shows("got 1").await;
    signal(parent, "INT");
    shell.shows("got 2").await;
    shell.end_workers();
    assert_eq!(shell.number("count").await, 2);
}

#[tokio::test]
async fn a_killed_program_takes_all_processes_along_but_no_daemon() {
    let job = "echo $PPID > parent; (sh work orphan &); setsid -f sh work daemon; \
               timeout 60 env -i sh work; true";
    let shell = Shell::on_terminal(&format!("./lock job -- sh -c '{job}'")).await;
    let workers = [shell.number("worker").await, shell.number("orphan").await];
    let daemon = shell.number("daemon").await;
    signal(shell.number("parent").await, "KILL");
    eventually("the workers are killed", || workers.map(state) == [None, None]).await;
    assert!(state(daemon).is_some() && shell.server.holds("job").await);
}
