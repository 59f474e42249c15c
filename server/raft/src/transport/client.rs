//! openraft's network: sends requests to other members.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use holdfast_alloc::buffers::Buffer;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use super::appends::Appends;
use super::frame::Connection;
use super::handshake::Purpose;
use super::message as msg;
use super::peer::{Network, Peer, broken, unexpected, unreachable};
use super::trunks::Traffic;
use super::watch;
use crate::runtime::notices;
use crate::snapshot::SnapshotFile;
use crate::types::Types;
use crate::types::{LeaderId, Member, Membership, NodeId, Vote};
use crate::wire;

/// A snapshot is sent in parts of this many bytes.
const SNAPSHOT_STEP: usize = 256 << 10;
/// Timeout for each part, and for the answer to the announcement.
pub const SNAPSHOT_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A transfer whose step takes longer than this lets another one begin, because its receiver may hang.
const TURN_PATIENCE: Duration = Duration::from_millis(500);
/// Timeout for the other member to install a snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the sender of a snapshot looks whether the receiver has restarted.
const RESTART_POLL: Duration = Duration::from_secs(1);

type Snapshot = openraft::storage::Snapshot<LeaderId, Membership, SnapshotFile>;

impl<C: Types> RaftNetworkFactory<C> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> Peer {
        self.peer(target, Some(node))
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> Peer {
        Peer { traffic: Traffic::Urgent, ..self.peer(target, Some(node)) }
    }
}

impl<C: Types> RaftNetworkV2<C> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let input = Box::pin(futures_util::stream::once(async { request }));
        let mut answers = self.stream_append(input, option).await?;
        answers.next().await.unwrap_or_else(|| Err(broken(&io::ErrorKind::UnexpectedEof.into())))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let appends = Appends::new(self, input);
            let stream: BoxStream<'s, _> =
                Box::pin(futures_util::stream::unfold(appends, Appends::step));
            Ok(stream)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        // Here, because only now the term of the candidacy is certain. It counts this replica's own vote.
        self.network.promises.clear_for(request.vote.leader_id).await;
        let put = |out: &mut Vec<u8>| msg::put_vote_request(out, &request);
        self.ask(msg::VOTE, msg::VOTED, option.hard_ttl(), put, msg::voted)
            .await
            .map_err(|error| unreachable(&error))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        self.network.promises.give_up(request.from_leader().leader_id);
        let put = |out: &mut Vec<u8>| msg::put_transfer(out, &request);
        self.ask(msg::TRANSFER, msg::TRANSFERRED, option.hard_ttl(), put, msg::transferred)
            .await
            .map_err(|error| unreachable(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let mut cancel = pin!(cancel);
        tokio::select! {
            biased;
            closed = &mut cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => sent.map_err(|error| {
                // openraft tries again five times a second, for as long as the member is down.
                let topic = format!("sending a snapshot to node {} failed", self.target);
                notices::warn_about(&topic, format_args!("{topic}: {error}"));
                if error.to_string().contains(crate::snapshot::CORRUPT) {
                    self.network.has_bad_snapshot.store(true, std::sync::atomic::Ordering::Relaxed);
                }
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Waits for a step of a transfer, and gives up the transfer's turn if that takes long.
async fn step_of<T>(
    turn: &mut Option<SemaphorePermit<'_>>,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut step = pin!(within(SNAPSHOT_STEP_TIMEOUT, step));
    if let Ok(done) = tokio::time::timeout(TURN_PATIENCE, &mut step).await {
        return done;
    }
    *turn = None;
    step.await
}

impl Peer {
    /// Names the member's process, as far as its probes have told.
    fn run(&self) -> Option<u64> {
        self.network.reach.vitals(self.target, |vitals| vitals.mark.run)
    }

    /// Waits until the member has another process than `run`, or than the first that it tells of.
    async fn restart_after(&self, mut run: Option<u64>) {
        while run.is_none() || run == self.run() {
            run = run.or_else(|| self.run());
            tokio::time::sleep(RESTART_POLL).await;
        }
    }

    async fn send_snapshot<C: Types>(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> io::Result<SnapshotResponse<C>> {
        let file = snapshot.snapshot.open()?;
        let len = file.metadata()?.len();
        let mut sum = [0; 4];
        file.read_exact_at(&mut sum, len.saturating_sub(4))?;
        let announcement =
            msg::Announcement { vote, meta: snapshot.meta, len, sum: u32::from_le_bytes(sum) };
        let mut connection = self.open(Purpose::Snapshot).await?;
        // Only now, so that a node which is down takes no turn.
        let trunks = &self.network.trunks;
        let mut turn = if trunks.are_used() { trunks.snapshots.acquire().await.ok() } else { None };
        let asked = connection.ask(msg::SNAPSHOT, |out| msg::put_announcement(out, &announcement));
        let (kind, bytes) = step_of(&mut turn, asked).await?;
        if kind != msg::SNAPSHOT_FROM {
            return Err(failure(kind, &bytes));
        }
        let at = wire::Reader::new(&bytes).u64("offset")?.min(len);
        tracing::info!("sending a snapshot of {len} bytes to node {} from {at} on", self.target);
        let gauge = connection.gauge.clone();
        let response = tokio::select! {
            biased;
            response = self.send_rest(&mut connection, &file, at..len, turn) => response?,
            never = watch::snapshot(self.stall_log(), &gauge, (len - at) as usize) => match never {},
        };
        self.stall_log().end();
        Ok(response)
    }

    /// Sends the bytes of a snapshot that the member lacks, and waits until it has installed it.
    async fn send_rest<C: Types>(
        &self,
        connection: &mut Connection,
        file: &File,
        Range { start: mut at, end: len }: Range<u64>,
        mut turn: Option<SemaphorePermit<'_>>,
    ) -> io::Result<SnapshotResponse<C>> {
        let run = self.run();
        let mut told = Instant::now();
        let mut buffer = vec![0; len.min(SNAPSHOT_STEP as u64) as usize];
        let _charge = Buffer::Snapshot.charge(buffer.len());
        while at < len {
            let step = SNAPSHOT_STEP.min(usize::try_from(len - at).unwrap_or(SNAPSHOT_STEP));
            file.read_exact_at(&mut buffer[..step], at)?;
            let sent = connection
                .writer
                .send(msg::SNAPSHOT_BYTES, |out| out.extend_from_slice(&buffer[..step]));
            step_of(&mut turn, sent).await?;
            at += step as u64;
            if told.elapsed() > Duration::from_secs(5) {
                told = Instant::now();
                tracing::info!("snapshot to node {}: {} %", self.target, at * 100 / len);
            }
        }
        drop(turn);
        let answered = tokio::select! {
            biased;
            answered = within(INSTALL_TIMEOUT, connection.reader.next()) => answered?,
            // A host that has crashed closes no connection.
            () = self.restart_after(run) => return Err(io::Error::other("the node has restarted")),
        };
        match answered {
            Some((msg::INSTALLED, bytes)) => {
                tracing::info!("node {} has the snapshot", self.target);
                let vote = wire::vote(&mut wire::Reader::new(&bytes))?;
                Ok(SnapshotResponse::new(vote))
            }
            Some((kind, bytes)) => Err(failure(kind, &bytes)),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

fn failure(kind: u8, bytes: &[u8]) -> io::Error {
    if kind == msg::FAILED {
        return io::Error::other(String::from_utf8_lossy(bytes).into_owned());
    }
    unexpected(kind)
}
