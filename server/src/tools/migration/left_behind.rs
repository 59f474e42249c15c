//! Finds what replication leaves at a source that is Holdfast: its native locks, and the rules of its change feeds.

use crate::outbound::Reply;
use crate::tools::remote::Remote;
use crate::tools::remote::error::RemoteError;

/// The way that keeps both.
const CONVERSION: &str = "To turn a single server into a cluster, do not migrate: restart it as a member, which keeps \
    locks and feeds. See 'From one server to a cluster' in docs/concepts/cluster.md";

/// What gets the data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Holdfast,
    Redis,
}

/// The lock that ends last.
struct LastLock {
    key: String,
    remaining_ms: u64,
}

/// Returns a line for each consequence. There is none if the source has neither locks nor feeds.
pub(super) fn lines(source: &mut Remote, target: Target) -> Result<Vec<String>, RemoteError> {
    let info = source.info()?;
    if !info.is_holdfast() {
        return Ok(Vec::new());
    }
    let mut lines = Vec::new();
    // A lock that is free at this moment may be held at the cut-over.
    let counters = ["locks_held", "locks_granted", "leases"];
    if counters.iter().any(|name| info.number(name) > Some(0)) {
        lines.push(match target {
            Target::Holdfast => quarantine(last_lock(source, &info.databases())?),
            Target::Redis => {
                "native locks and leases are not copied, and Redis has none".to_owned()
            }
        });
    }
    match source.ask(&["FEED.LIST"])? {
        Reply::Error(error) => lines.push(format!(
            "any change feed ends at the cut-over. The source does not list its feeds: {error}"
        )),
        feeds => lines.extend(feeds.items().iter().map(|feed| {
            format!(
                "the change feed '{}' ends at the cut-over: it becomes an ordinary stream, and gets no further \
                 entries",
                feed.field("name").text().escape_debug()
            )
        })),
    }
    if !lines.is_empty() && target == Target::Holdfast && info.members().is_empty() {
        lines.push(CONVERSION.to_owned());
    }
    Ok(lines)
}

fn quarantine(last: Option<LastLock>) -> String {
    let rule = "native locks are not copied, so after the cut-over the target refuses ALL locks until the last one of \
        the source would have expired";
    match last {
        Some(LastLock { key, remaining_ms }) => {
            format!(
                "{rule}: at present '{}', in {} s",
                key.escape_debug(),
                remaining_ms.div_ceil(1000)
            )
        }
        None => rule.to_owned(),
    }
}

/// `None` if no lock is held, or the user may not list them.
fn last_lock(source: &Remote, databases: &[u64]) -> Result<Option<LastLock>, RemoteError> {
    // SELECT must not affect the other steps.
    let mut source = source.reopen()?;
    let mut last: Option<LastLock> = None;
    for db in databases {
        source.ask(&["SELECT", &db.to_string()])?;
        let mut cursor = "0".to_owned();
        while let [next, locks] = source.ask(&["LOCK.LIST", &cursor, "COUNT", "1000"])?.items() {
            let found = locks.items().iter().map(|lock| LastLock {
                key: lock.field("key").text().to_owned(),
                remaining_ms: lock.field("remaining").text().parse().unwrap_or(0),
            });
            last = found.chain(last).max_by_key(|lock| lock.remaining_ms);
            if next.text() == "0" {
                break;
            }
            next.text().clone_into(&mut cursor);
        }
    }
    Ok(last)
}
