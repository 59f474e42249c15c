//! What becomes of unanswered requests when their connection ends.
//!
//! After an ordinary close, the kernel goes on delivering for minutes, even if the process has ended.
//! A reset discards what has not been delivered, but cannot recall what a proxy has accepted.
//!
//! Invariant: a release is written only for a claim that has been abandoned, because it may arrive at
//! any time.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::base::BootInstant;
use crate::net::connection::link::Link;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::LinkError;
use crate::net::protocol::{Claim, Request, Verb};
use crate::net::transport::Closing;

/// How long a connection that was given up stays open for releases. A failed attempt is abandoned at
/// once, and a proxy must have time to read its release before the reset.
const UNDO_TIMEOUT: Duration = Duration::from_millis(250);

/// Counts the unanswered requests of a connection.
#[derive(Clone, Copy, Default)]
pub(crate) struct Unanswered {
    acquisitions: usize,
    releases: usize,
    others: usize,
}

impl Unanswered {
    pub(crate) fn add(&mut self, request: &Request) {
        *self.count_of(request) += 1;
    }

    pub(crate) fn remove(&mut self, request: &Request) {
        *self.count_of(request) -= 1;
    }

    fn count_of(&mut self, request: &Request) -> &mut usize {
        if request.takes_keys() {
            &mut self.acquisitions
        } else if request.is_release() {
            &mut self.releases
        } else {
            &mut self.others
        }
    }

    /// How the connection should end if it is given up now, or if the process ends.
    pub(crate) fn closing(self) -> Closing {
        match self {
            // A release behind it is no remedy: the acquisition's reply would reset the closed socket.
            Self { acquisitions: 1.., .. } => Closing::Reset,
            // This may be the program's last release.
            Self { releases: 1.., .. } | Self { others: 0, .. } => Closing::Deliver,
            _ => Closing::Reset,
        }
    }
}

/// Resets a connection on which acquisitions of `claims` are unanswered. First it writes their
/// releases behind them, so that a proxy which delivers the former late delivers the latter too.
pub(crate) fn undo_and_reset(mut link: Link, config: Arc<NodeConfig>, claims: Vec<Arc<Claim>>) {
    link.set_closing(Closing::Reset);
    tokio::spawn(async move {
        // If this fails, the releases over the next connection are repeated for long enough.
        let _ = timeout(UNDO_TIMEOUT, undo(&mut link, &config, claims)).await;
    });
}

/// Returns only if the connection breaks. The caller must bound the time.
async fn undo(
    link: &mut Link,
    config: &NodeConfig,
    claims: Vec<Arc<Claim>>,
) -> Result<(), LinkError> {
    let abandonment = |claim: Arc<Claim>| async move {
        claim.tracker.abandoned().await;
        claim
    };
    let mut abandoned: FuturesUnordered<_> = claims.into_iter().map(abandonment).collect();
    while let Some(claim) = abandoned.next().await {
        claim.tracker[config.place].mark_freed();
        let release = Request {
            verb: Verb::Release { not_after: BootInstant::now() },
            subject: claim.into(),
            node: config.place,
            deadline: Instant::now(),
            outcomes: None,
            permit: None,
        };
        let mut output = BytesMut::new();
        link.write_in_full(&release, &mut output, config.kind);
        link.send(&mut output).await?;
    }
    loop {
        link.reply().await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_harmless_when_late_is_delivered() {
        for (acquisitions, releases, others, closing) in [
            (0, 0, 0, Closing::Deliver),
            (0, 1, 0, Closing::Deliver),
            (0, 1, 1, Closing::Deliver),
            (0, 0, 1, Closing::Reset),
            (1, 0, 0, Closing::Reset),
            (1, 1, 0, Closing::Reset),
        ] {
            let unanswered = Unanswered { acquisitions, releases, others };
            assert_eq!(unanswered.closing(), closing, "{acquisitions} {releases} {others}");
        }
    }
}
