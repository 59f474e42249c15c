//! Gives each request of another member to the part that answers it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::effects::Wait;
use holdfast_engine::slots::SlotRange;
use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::frame::{Connection, FrameReader};
use holdfast_raft::transport::message as msg;
use holdfast_raft::wire::Malformed;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::archive::captures::{CancelBackup, Capture, CopySnapshot, FetchPiece, IsSaving};
use crate::archive::collect::{GetEntries, GetHead};
use crate::autopilot::pilot::GetReport;
use crate::autopilot::weight::GetOutgrown;
use crate::cluster::Cluster;
use crate::entry::codec::Wire;
use crate::entry::outcome::Refusal;
use crate::entry::tickets::Ticket;
use crate::error::refused;
use crate::events::inbox::GetUptime;
use crate::events::outbox::{Deliver, ReportMissed};
use crate::groups::gossip::{ShareMap, ShareNews};
use crate::groups::local::LocalGroup;
use crate::groups::table::AwaitApplied;
use crate::leader::remote_waiter::keep_place;
use crate::leader::write_outcome::recorded_answers;
use crate::multi::events::{GetEvents, RecordChanges};
use crate::multi::operator::recover::{GetLogEnd, Revive};
use crate::multi::orders::{HoldReplica, StepOrder};
use crate::multi::program::drive::IsDriving;
use crate::peers::link::{request_of, write_answers};
use crate::protocol::message::{Request, Response};
use crate::protocol::requests::{
    BatchState, Evict, GetBatchState, GetHolders, GetMembers, GetReadIndex, GetReplicaHealth,
    GetReplication, GetSnapshotPart, GetSubscriptions, GetWriteOutcome, LockHolders, Origin,
    PublishAfter, Query, ReadIndex, Submit,
};
use crate::protocol::rpc::{RpcError, respond};

/// A forwarded message waits at most this long for earlier messages of its client. The member that
/// forwarded it may give up sooner, and then does not count the receivers on this node.
const EARLIER_MESSAGES_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a member's requests until its connection ends.
pub(super) async fn serve(
    cluster: &Arc<Cluster>,
    group: &Arc<LocalGroup>,
    connection: Connection,
) -> io::Result<()> {
    let (tell, answers) = mpsc::unbounded_channel();
    tokio::select! {
        biased;
        written = write_answers(connection.writer, answers) => written,
        read = read(cluster, group, connection.reader, tell) => read,
    }
}

async fn read(
    cluster: &Arc<Cluster>,
    group: &Arc<LocalGroup>,
    mut reader: FrameReader,
    answers: mpsc::UnboundedSender<(u64, Response)>,
) -> io::Result<()> {
    // Parked commands by request id. When the connection ends, dropping the channels ends them.
    let mut parked: BTreeMap<u64, mpsc::UnboundedSender<Option<Wait>>> = BTreeMap::new();
    while let Some((kind, bytes)) = reader.next().await? {
        if kind != msg::REQUEST {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of kind {kind}"),
            ));
        }
        let (id, request) = request_of(bytes.freeze())?;
        match request {
            Request::Parked(report) => {
                if let Some(tell) = parked.get(&id) {
                    let _ = tell.send(report);
                }
                if report.is_none() {
                    parked.remove(&id);
                }
            }
            Request::Park(park) => {
                let (tell, reports) = mpsc::unbounded_channel();
                parked.insert(id, tell);
                let answers = answers.clone();
                tasks::spawn(keep_place(
                    Arc::clone(&group.leader),
                    park,
                    move |answer| _ = answers.send((id, answer)),
                    reports,
                ));
            }
            request => {
                let (cluster, group, answers) =
                    (Arc::clone(cluster), Arc::clone(group), answers.clone());
                tasks::spawn(async move {
                    let answer = answer(&cluster, &group, request).await;
                    let _ = answers.send((id, answer));
                });
            }
        }
    }
    Ok(())
}

async fn answer(cluster: &Cluster, group: &LocalGroup, request: Request) -> Response {
    let origin =
        if matches!(request, Request::SubmitTurn(..)) { Origin::Turn } else { Origin::Client };
    match request {
        Request::Submit(ticket, items) | Request::SubmitTurn(ticket, items) => group
            .leader
            .execute(&items, Some(ticket), origin)
            .await
            .map_or_else(Response::Refused, respond::<Submit>),
        Request::ReadAt => match group.read_barrier().await {
            // Taken after the barrier, so that it covers everything on which the barrier relied.
            Ok(now) => {
                respond::<GetReadIndex>(ReadIndex { next: group.applied().next_index(), now })
            }
            Err(refusal) => Response::Refused(refusal),
        },
        // Boxed, so that the frequent requests need not move their bytes.
        Request::Groups(bytes) => Box::pin(answer_numbered(cluster, group, &bytes))
            .await
            .unwrap_or_else(RpcError::into_response),
        request => Box::pin(answer_rare(group, request)).await.unwrap_or_else(Response::Refused),
    }
}

async fn answer_rare(group: &LocalGroup, request: Request) -> Result<Response, Refusal> {
    let (env, running) = (group.env(), group.running().ok_or(Refusal::NotLeader)?);
    Ok(match request {
        // Only protocol 1 sends this, for a group that it takes for the only one.
        Request::Read(items) => {
            respond::<Query>(group.reader.serve(Query { slots: SlotRange::ALL, items }).await?)
        }
        Request::Acked(index) => respond::<GetReplication>(group.replication(index)?),
        Request::Members(id, own) => {
            group.contacts().note_own(id, own);
            respond::<GetMembers>(group.monitor.reports().ok_or(Refusal::NotLeader)?)
        }
        Request::Standing => respond::<GetReplicaHealth>(group.succession.health(running)),
        Request::Runs(ticket) => respond::<GetBatchState>(BatchState {
            is_running: group.leader.executor().is_running(ticket),
        }),
        Request::Snapshot { next_min, offset } => {
            respond::<GetSnapshotPart>(group.snapshots.snapshot_part(next_min, offset).await?)
        }
        Request::Run(args) => env.run_command(args).await,
        Request::Publish(next, messages) => {
            let _ = timeout(EARLIER_MESSAGES_TIMEOUT, group.applied().delivers(next)).await;
            respond::<PublishAfter>(messages.iter().map(|message| env.publish(message)).collect())
        }
        Request::Listeners(asked) => respond::<GetSubscriptions>(env.subscriptions(&asked)),
        Request::Holders(seen) => {
            let after =
                seen.iter().find(|(id, _)| *id == running.id).map_or(0, |(_, number)| *number);
            let (number, locks) = env.lock_holders(after);
            respond::<GetHolders>(LockHolders { node: running.id, number, locks })
        }
        Request::Submit(..)
        | Request::SubmitTurn(..)
        | Request::ReadAt
        | Request::Groups(_)
        | Request::Park(_)
        | Request::Parked(_) => unreachable!("Invariant: the callers answer these"),
    })
}

/// Answers the content of a [`Request::Groups`]. Protocol 1 lacks the numbers from 10 on. Its members ask for changed
/// keys with 8, and drop their clients' caches at the error.
async fn answer_numbered(
    cluster: &Cluster,
    own: &LocalGroup,
    bytes: &[u8],
) -> Result<Response, RpcError> {
    macro_rules! by_number {
        ($($name:ident $fields:tt => $reply:expr,)*) => {
            match bytes.first().copied() {
                $(Some($name::NUMBER) => {
                    let $name $fields = Wire::decoded(bytes).map_err(refused)?;
                    Ok(respond::<$name>($reply))
                })*
                _ => Err(refused(Malformed("Message")).into()),
            }
        };
    }
    let Cluster { groups, gossip, multi, captures, collector, .. } = cluster;
    by_number! {
        Query { slots, items } => own.reader.serve(Query { slots, items }).await?,
        Evict { keys } => own.leader.evict(keys).await?,
        GetWriteOutcome { number, term, from } => {
            recorded_answers(&own.leader, Ticket { number, term }, from).await?
        },
        ShareNews { news } => gossip.note_news(news),
        ShareMap { views } => groups.learn(views),
        AwaitApplied { next } => groups.home().applied().reaches(next).await,
        Deliver { delivery } => cluster.subscribers.receive(delivery).await,
        ReportMissed { node, ms } => cluster.publisher.tell_missed(node, ms),
        GetUptime {} => groups.peers().started().elapsed().as_millis() as i64,
        GetReport {} => own.operations.report().clone(),
        GetOutgrown {} => cluster.group_sizes.outgrown(),

        Capture { id, group, next } => captures.capture((id, group), next).await?,
        CopySnapshot { id, group, next } => captures.copy((id, group), next).await?,
        FetchPiece { id, group } => captures.fetch((id, group)).await?,
        CancelBackup { id } => captures.cancel(id),
        IsSaving { group } => captures.is_saving(group),
        GetHead { group } => collector.serve_head(group).await?,
        GetEntries { group, from, to } => {
            collector.own_entries(group, from..to).await.map_err(refused)?
        },

        StepOrder { order } => {
            own.leading().map_err(|_| Refusal::NotLeader)?;
            multi.orders.execute(own, order).await?
        },
        HoldReplica { group, since } => multi.placement.hold(group, since).await?,
        IsDriving { number } => multi.programs.drivers().drives(number),
        GetLogEnd { group } => multi.operator.log_end(group),
        Revive { group, voters } => multi.operator.revive(group, voters).await?,
        GetEvents { group, subscription } => multi.streams.serve_events(group, subscription).await?,
        RecordChanges {} => multi.streams.record_changes(),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_engine::Reply;

    use super::*;
    use crate::protocol::requests::{Divergence, ReplicaHealth, SnapshotPart};
    use crate::protocol::rpc::{Completion, Rpc, RpcReply};

    /// Members of earlier releases send and expect exactly these.
    #[test]
    fn numbers_and_replies_are_frozen() {
        let numbers = [
            Query::NUMBER,
            StepOrder::NUMBER,
            ShareNews::NUMBER,
            HoldReplica::NUMBER,
            Capture::NUMBER,
            FetchPiece::NUMBER,
            CancelBackup::NUMBER,
            ShareMap::NUMBER,
            Deliver::NUMBER,
            ReportMissed::NUMBER,
            GetUptime::NUMBER,
            Evict::NUMBER,
            IsDriving::NUMBER,
            GetLogEnd::NUMBER,
            Revive::NUMBER,
            GetEvents::NUMBER,
            GetWriteOutcome::NUMBER,
            GetReport::NUMBER,
            GetOutgrown::NUMBER,
            IsSaving::NUMBER,
            CopySnapshot::NUMBER,
            GetHead::NUMBER,
            GetEntries::NUMBER,
            RecordChanges::NUMBER,
            AwaitApplied::NUMBER,
        ];
        assert!(numbers.into_iter().eq((1..=7).chain(9..=26)));
        assert_eq!(
            FetchPiece { id: 1, group: 2 }.to_request(),
            Request::Groups(vec![6, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0].into())
        );

        assert_eq!(
            respond::<GetBatchState>(BatchState { is_running: true }),
            Response::Counts(vec![1])
        );
        assert_eq!(respond::<StepOrder>(Completion::Pending), Response::Reply(Reply::Nil));
        assert_eq!(respond::<RecordChanges>(7), Response::Reply(Reply::bulk(&7u64.to_le_bytes())));
        let part = Reply::Array(vec![Reply::Integer(1), Reply::Integer(2), Reply::bulk(b"ab")]);
        assert_eq!(
            respond::<GetSnapshotPart>(Some(SnapshotPart { next: 1, len: 2, bytes: b"ab".into() })),
            Response::Reply(part)
        );
        let earlier = ReplicaHealth::from_response(Response::Counts(vec![1, 2, 3, 4]))
            .expect("of protocol 2");
        assert_eq!((earlier.id, earlier.held_at, earlier.applied, earlier.sync_us), (1, 2, 3, 4));
        assert_eq!(earlier.into_response(), Response::Counts(vec![1, 2, 3, 4]));
        let divergence = Some(Divergence { fingerprint: 5, is_repairing: true });
        assert_eq!(
            ReplicaHealth { divergence, ..earlier }.into_response(),
            Response::Counts(vec![1, 2, 3, 4, 5, 1])
        );
    }
}
