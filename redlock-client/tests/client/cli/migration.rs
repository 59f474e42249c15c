//! A migration in either direction stops no cron job and no service.

use holdfast_tests::server::find;
use redlock_client::Guarantee;
use tokio::process::Command;

use super::output;
use crate::common::server::{Server, binaries, defaults, operate, our_binary};
use crate::common::{BOUND, LONG, eventually_async};

async fn migrate(option: &str, source: &Server, target: &Server, more: &[&str]) {
    let mut command = Command::new(our_binary());
    command.arg(option).args([source, target].map(|side| side.addr().to_string())).args(more);
    let done = command.kill_on_drop(true).output().await.unwrap();
    assert!(done.status.success(), "{done:?}");
}

#[tokio::test]
async fn locks_work_while_the_source_has_a_copy_and_a_backup() {
    let ours = our_binary();
    let (_, redis) = binaries().remove(0);
    let Some(redis_cli) = find("redis-cli") else {
        return holdfast_tests::skip::missing_tool("no redis-cli in PATH; no migration was tested");
    };
    for (option, from, to) in [("--migrate", &redis, &ours), ("--migrate-back", &ours, &redis)] {
        let source = Server::many(from, 1).await;
        let target = Server::start(to, &["--replica-announce-ip", "localhost"]).await;
        operate(&source[0], "CONFIG SET repl-diskless-sync-delay 0").await;
        let service = defaults(&source).node_timeout(BOUND).build().unwrap();
        let mut held = service.lock("service", LONG).acquire().await.unwrap();

        migrate(option, &source[0], &target, &[]).await;
        let is_online = async || source[0].call("INFO replication").await.contains("state=online");
        eventually_async("the copy is online", is_online).await;
        let mut backup = Command::new(&redis_cli);
        backup.args(["-p", &source[0].port.to_string(), "--rdb", "-"]);
        let (backup, job) = tokio::join!(backup.output(), output(&source, &["job", "--", "true"]));
        assert!(backup.unwrap().stdout.starts_with(b"REDIS"), "{option}");
        assert_eq!(job.0, Some(0), "{option}: {job:?}");
        operate(&source[0], "CLIENT KILL TYPE normal").await;
        eventually_async("it renews", async || held.extend(LONG).await.is_ok()).await;
        let next = service.lock("next", LONG).try_acquire().await.unwrap();
        assert!(next.guarantee() >= Guarantee::Lease, "{option}");

        migrate(option, &source[0], &target, &["--cut-over"]).await;
        let announced = target.call("CONFIG GET replica-announce-ip").await;
        assert!(announced.ends_with("\nlocalhost\r\n"), "{option}: {announced}");
    }
}
