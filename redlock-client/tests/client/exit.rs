//! A program that ends while it has guards releases their locks.

use redlock_client::RedLock;
use tokio::process::Command;
use tokio::runtime::Runtime;

use crate::common::fake::{Act, FakeNode};
use crate::common::{BOUND, LONG, all_clear};

/// With this variable, the test runs as that program.
const URLS: &str = "REDLOCK_EXITING_PROGRAM_URLS";

fn lock_and_exit(urls: &str) -> ! {
    let redlock =
        RedLock::builder().nodes(urls.split(' ')).node_timeout(BOUND).connect_timeout(LONG);
    let redlock = redlock.build().unwrap();
    // With one thread, no task can send a release between the end of `main` and that of the runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let _guard = redlock.lock("acquired", LONG).acquire().await.unwrap();
        let _kept = redlock.lock("renewed", LONG).hold().await.unwrap();
    });
    drop(runtime);
    std::process::exit(0)
}

#[test]
fn the_exit_waits_for_releases_but_not_for_a_silent_node() {
    if let Ok(urls) = std::env::var(URLS) {
        lock_and_exit(&urls);
    }
    Runtime::new().unwrap().block_on(async {
        let nodes = FakeNode::native(3).await;
        nodes[0].rule(|name| if name.starts_with("LOCK.RE") { Act::Ignore } else { Act::Obey });
        let mut program = Command::new(std::env::current_exe().unwrap());
        program.env(URLS, nodes.iter().map(FakeNode::url).collect::<Vec<_>>().join(" "));
        let exit = program.arg("the_exit_waits_for_releases").kill_on_drop(true).output();
        let output = tokio::time::timeout(BOUND, exit).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(nodes[1..].iter().any(|node| node.count("LOCK.ACQUIRE") > 0));
        all_clear(&nodes[1..]).await;
    });
}
