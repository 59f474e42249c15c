//! Links between simulated nodes: delayed, lossy, one-way or cut.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::snapshot::SnapshotFile;
use holdfast_raft::types::{LeaderId, Member, Membership, NodeId, Vote};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::sleep;

use super::world::{SimRaft, World};
use crate::entry::config::TypeConfig;

type RpcError = RPCError<TypeConfig>;
type Snapshot = openraft::storage::Snapshot<LeaderId, Membership, SnapshotFile>;

/// Creates the links of one node.
pub(super) struct SimNetwork {
    pub(super) world: Arc<World>,
    pub(super) from: NodeId,
}

/// A link to one node.
pub(super) struct Link {
    world: Arc<World>,
    from: NodeId,
    to: NodeId,
}

impl RaftNetworkFactory<TypeConfig> for SimNetwork {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, _node: &Member) -> Link {
        Link { world: Arc::clone(&self.world), from: self.from, to: target }
    }
}

fn lost() -> Unreachable<TypeConfig> {
    Unreachable::new(&io::Error::from(io::ErrorKind::TimedOut))
}

impl Link {
    async fn delay(&self) {
        let random = &self.world.random;
        let us = match random.below(100) {
            0 => 20_000 + random.below(60_000),
            _ => 100 + random.below(3_000),
        };
        sleep(Duration::from_micros(us)).await;
    }

    /// Delivers a request. Returns the node that receives it.
    async fn carry(&self) -> Result<SimRaft, Unreachable<TypeConfig>> {
        self.delay().await;
        if !self.world.passes(self.from, self.to) {
            sleep(Duration::from_millis(20)).await;
            return Err(lost());
        }
        self.world.raft(self.to).ok_or_else(lost)
    }

    /// Delivers the answer.
    async fn back<T>(&self, answer: T) -> Result<T, Unreachable<TypeConfig>> {
        self.delay().await;
        if self.world.passes(self.to, self.from) {
            return Ok(answer);
        }
        sleep(Duration::from_millis(20)).await;
        Err(lost())
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let raft = self.carry().await?;
        let answer = raft.append_entries(request).await.map_err(|_| lost())?;
        Ok(self.back(answer).await?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let raft = self.carry().await?;
        let answer = raft.vote(request).await.map_err(|_| lost())?;
        Ok(self.back(answer).await?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let raft = self.carry().await?;
        let answer = raft.pre_vote(request).await.map_err(|_| lost())?;
        Ok(self.back(answer).await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let raft = self.carry().await?;
        let answer = raft.handle_transfer_leader(request).await.map_err(|_| lost())?;
        Ok(self.back(answer).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let gone = || StreamingError::Unreachable(lost());
        let raft = self.carry().await.map_err(|_| gone())?;
        let path = self.world.part(self.to);
        let copied = snapshot.snapshot.open().and_then(|mut from| {
            let mut to = std::fs::File::create(&path)?;
            io::copy(&mut from, &mut to)
        });
        copied.map_err(|_| gone())?;
        let file = SnapshotFile::at(&path).map_err(|_| gone())?;
        let snapshot = Snapshot { meta: snapshot.meta, snapshot: file };
        let answer = raft.install_full_snapshot(vote, snapshot).await.map_err(|_| gone())?;
        self.world.tally.snapshots_sent.fetch_add(1, Relaxed);
        self.back(answer).await.map_err(|_| gone())
    }
}
