//! Sends the releases that are left when their tokio runtime has ended.
//!
//! A guard may be dropped outside any runtime, or while a runtime shuts down and ends the
//! connection tasks. The releases then get a thread with its own runtime, one attempt and a time
//! limit. The exit of the process waits briefly for that thread. If that is not enough, the keys
//! expire by their TTL, as after a crash.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use crate::net::connection::exit::ExitDelay;
use crate::net::connection::locate;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::LinkError;
use crate::net::protocol::{Cause, Request, by_key};

/// Time for the answers, in addition to the connect timeout.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the releases among `requests` from a new thread. Returns at once.
pub(crate) fn spawn(config: Arc<NodeConfig>, mut requests: Vec<Request>) {
    requests.retain(|request| request.is_release() && request.is_live());
    if requests.is_empty() {
        return;
    }
    let exit_delay = ExitDelay::begin();
    let work = move || {
        let _exit_delay = exit_delay;
        let resolving = config.names.allowance(&config.addresses);
        let timeout = resolving + config.connect_timeout + ANSWER_TIMEOUT;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let result = match runtime {
            Ok(runtime) => runtime
                .block_on(async {
                    tokio::time::timeout(timeout, release(&config, &mut requests)).await
                })
                .unwrap_or_else(|_| Err("no answer in time".into())),
            Err(e) => Err(e.to_string().into()),
        };
        if let Err(why) = result {
            tracing::warn!(node = %config.label, %why, "release failed; the lock expires by its TTL");
            for request in &mut requests {
                request.report(Err(Cause::Disconnected(why.to_string())));
            }
        }
    };
    let spawned = std::thread::Builder::new().name("redlock-rescue".to_owned()).spawn(work);
    if let Err(e) = spawned {
        tracing::warn!(%e, "no thread for a release; the lock expires by its TTL");
    }
}

async fn release(config: &NodeConfig, requests: &mut [Request]) -> Result<(), LinkError> {
    let mut link = locate::connect(config).await?;
    let mut out = BytesMut::new();
    let mut counts = Vec::new();
    for request in requests.iter() {
        counts.push(link.write_in_full(request, &mut out, config.kind));
    }
    link.send(&mut out).await?;
    for (request, count) in requests.iter_mut().zip(counts) {
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(link.reply().await?);
        }
        let reply = by_key::merge(request.verb, replies);
        let outcome = request.read(&reply, link.dialect);
        request.report(outcome);
    }
    Ok(())
}
