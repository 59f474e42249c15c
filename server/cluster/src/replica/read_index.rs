//! Linearizable reads: one round of ReadIndex releases every read that waits for it.
//!
//! The leader asks a majority whether it still leads. Then it applies everything that was committed
//! when it asked, and answers from its own data, at the time of its clock.

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::time::UnixMillis;
use holdfast_raft::peers::versions::EXPIRY_RECORDS_SINCE;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;

use super::proposer::Proposals;
use crate::entry::batch::Items;
use crate::entry::config::TypeConfig;
use crate::entry::outcome::Refusal;
use crate::host::Environment;
use crate::machine::StateMachine;
use crate::state::applied::Applied;
use crate::state::role::Role;

/// A round that takes longer ends, and its reads begin another one if they have time left.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// How a read verifies that this node leads. Not by a lease, because voters keep none.
pub(crate) const READ_POLICY: ReadPolicy = ReadPolicy::ReadIndex;

/// What a round needs.
#[derive(Clone)]
pub(crate) struct Confirmation {
    pub(crate) raft: openraft::Raft<TypeConfig, StateMachine>,
    pub(crate) node: Arc<Environment>,
    pub(crate) applied: Arc<Applied>,
    pub(crate) proposals: Proposals,
}

impl Confirmation {
    /// Waits until a majority has confirmed this leader, and what was committed before is applied.
    async fn confirm(&self) -> Result<(), Refusal> {
        let option = LinearizerOption::from(READ_POLICY).with_wait_timeout(ROUND_TIMEOUT);
        let linearizer =
            self.raft.get_read_linearizer(option).await.map_err(|error| match error {
                RaftError::APIError(LinearizableReadError::ForwardToLeader(_)) => {
                    Refusal::NotLeader
                }
                RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Refusal::NoQuorum,
                RaftError::Fatal(fatal) => Refusal::stopped(fatal),
            })?;
        linearizer.await_ready(&self.raft).await.map(drop).map_err(Refusal::stopped)
    }

    pub(super) async fn round(self) -> Result<UnixMillis, Refusal> {
        let limit = ROUND_TIMEOUT.min(self.node.settings.wait_timeout());
        let confirmed = tokio::time::timeout(limit, self.confirm()).await;
        confirmed.unwrap_or(Err(Refusal::NoQuorum))?;
        let clock = &self.applied.clock;
        if self.applied.role.get() == Role::Preparing
            && clock.reading(self.node.monotonic_us()).is_none()
        {
            // After an outage, the keys that have expired in it are alive until the clock is set forward.
            tokio::time::timeout(limit, self.applied.role.prepared())
                .await
                .map_err(|_| Refusal::NoQuorum)?;
        }
        let applied = self.applied.now();
        let now = clock.now(self.node.monotonic_us()).unwrap_or(applied);
        let tenure = self.applied.access.tenure();
        if let Some(tenure) = &tenure {
            // No later command finds a key alive that this read has found expired.
            tenure.advance(now);
        }
        // Without a tenure, a command with an earlier time may still be on its way through the log. And members
        // of earlier protocols do not notice all that is due.
        let needs_entry = tenure.is_none() || self.applied.protocol() < EXPIRY_RECORDS_SINCE;
        let keyspace = self.node.engine().keyspace();
        if needs_entry && now > applied && (keyspace.has_due(now) || keyspace.has_due_fields(now)) {
            self.proposals.propose(Items::default(), None).await?;
            return Ok(self.applied.now());
        }
        Ok(now.max(applied))
    }
}
