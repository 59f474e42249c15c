//! A server that may start no further thread goes on with its periodic work.
#![allow(clippy::unwrap_used)]

use holdfast_tests::no_threads;
use holdfast_tests::process::Process;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::skip;
use holdfast_tests::wait::wait_until;

#[test]
fn periodic_work_outlasts_a_limit_on_threads() {
    let control = Process::new("the limit on threads");
    let Ok(environment) = no_threads::environment(control.dir()) else {
        return skip::missing_tool("a limit on threads: there is no C compiler");
    };
    let server = Server::start_in(Kind::Ours, &["--worker-threads", "2"], &environment);
    let mut client = server.client();
    no_threads::impose(control.dir());
    for nth in 0..300 {
        assert!(client.line(&format!("SETRANGE {nth} 500000 x")).int() > 0);
    }
    let full = server.rss_bytes();
    assert!(client.line("FLUSHALL SYNC").is_ok());
    wait_until("the periodic task has returned the memory", || server.rss_bytes() < full / 2);
    // No command touches this key, so it shows that the task has survived that round.
    assert!(client.line("SET short 1 PX 1").is_ok());
    wait_until("the key expires", || client.info("stats", "expired_keys") == "1");
    assert!(client.line("BGSAVE").is_any_error(), "the limit is in effect");

    no_threads::lift(control.dir());
    assert!(client.cmd(&["CONFIG", "SET", "save", "1 1"]).is_ok());
    server.wait_logged("DB saved on disk");
    assert!(!server.log().contains("panicked"), "{}", server.log());
}
