//! Answers the requests that have a number of their own.

use holdfast_raft::types::NodeId;
use holdfast_raft::wire::Malformed;

use crate::archive::captures::{CancelBackup, Capture, CopySnapshot, FetchPiece};
use crate::archive::collect::{GetEntries, GetHead};
use crate::autopilot::pilot::GetReport;
use crate::autopilot::weight::GetOutgrown;
use crate::cluster::Cluster;
use crate::entry::codec::Wire;
use crate::entry::outcome::Refusal;
use crate::entry::tickets::Ticket;
use crate::error::refused;
use crate::events::liveness::GetUptime;
use crate::events::outbox::Deliver;
use crate::events::witness::{GetGaps, GetSettled, ReportMissed, WatchBacklog};
use crate::groups::gossip::{ShareMap, ShareNews};
use crate::groups::local::LocalGroup;
use crate::groups::orders::recover::{GetLogEnd, Revive};
use crate::groups::orders::{HoldReplica, StepOrder};
use crate::groups::table::AwaitApplied;
use crate::leader::multi::write_outcome::recorded_answers;
use crate::multi::events::{GetEvents, RecordChanges};
use crate::multi::program::drive::IsDriving;
use crate::node::restart::{GetUsers, users_of};
use crate::protocol::message::Response;
use crate::protocol::read_point::GetReadPoint;
use crate::protocol::requests::{
    Evict, GetLastRecord, GetReceipts, GetWriteOutcome, IsSaving, Outvote, Query, ReportDeliveries,
    WorksLong,
};
use crate::protocol::rpc::{RpcError, respond};
use crate::upkeep::repair;

/// Answers the content of a `Request::Groups`.
pub(super) async fn answer(
    cluster: &Cluster,
    own: &LocalGroup,
    sender: NodeId,
    bytes: &[u8],
) -> Result<Response, RpcError> {
    macro_rules! by_number {
        ($($name:ident $fields:tt => $reply:expr,)*) => {
            match bytes.first().copied() {
                $(Some($name::NUMBER) => {
                    let $name $fields = Wire::decoded(bytes).map_err(refused)?;
                    // A box for each, or every read would move the tens of kilobytes that a backup needs.
                    Box::pin(async { Ok(respond::<$name>($reply)) }).await
                })*
                _ => Err(refused(Malformed("Message")).into()),
            }
        };
    }
    let Cluster { groups, gossip, multi, captures, collector, .. } = cluster;
    by_number! {
        Query { slots, items } => own.reader.serve(sender, Query { slots, items }).await?,
        GetReadPoint { from, vote } => own.read_point(GetReadPoint { from, vote }).await?,
        Outvote { term, by } => repair::accept_outvote(own, term, by)?,
        Evict { keys } => own.leader.evict(keys).await?,
        GetWriteOutcome { number, term, from } => {
            recorded_answers(&own.leader, Ticket { number, term }, from).await?
        },
        WorksLong { ticket } => own.leader.executor().works_long(ticket),
        GetReceipts { ticket } => own.applied().receipts().of_ticket(ticket),
        GetLastRecord { term } => own.applied().receipts().last_record_of(term),
        ReportDeliveries { confirmed, failed, pending } => {
            own.leader.redelivery().settle(&ReportDeliveries { confirmed, failed, pending }).await?
        },
        GetUsers {} => users_of(own).await?,
        ShareNews { news } => gossip.note_news(news),
        ShareMap { views } => groups.learn(views),
        AwaitApplied { next } => groups.home().applied().reaches(next).await,
        Deliver { delivery } => cluster.subscribers.receive(delivery).await,
        ReportMissed { node, ms } => cluster.publisher.tell_missed(node, ms),
        WatchBacklog { node, backlog } => cluster.publisher.outbox(node).watch(backlog),
        GetGaps {} => cluster.publisher.current_gaps().await,
        GetSettled { node } => cluster.publisher.outbox(node).settled(),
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
            collector.serve_entries(group, from..to).await.map_err(refused)?
        },

        StepOrder { order } => {
            own.leading().map_err(|_| Refusal::NotLeader)?;
            cluster.orders.execute(own, order).await?
        },
        HoldReplica { group, since } => multi.placement.hold(group, since).await?,
        IsDriving { number } => multi.programs.drivers().drives(number),
        GetLogEnd { group } => cluster.orders.log_end(group),
        Revive { group, voters } => cluster.orders.revive(group, voters).await?,
        GetEvents { group, subscription } => multi.streams.serve_events(group, subscription).await?,
        RecordChanges {} => multi.streams.record_changes(),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_engine::Reply;

    use super::*;
    use crate::protocol::message::Request;
    use crate::protocol::requests::{
        BatchState, GetBatchState, GetSnapshotPart, IsSaving, ReplicaHealth, SnapshotPart,
        SubmitBlocking,
    };
    use crate::protocol::rpc::{Completion, Rpc, RpcReply};

    /// Members of the previous release send and expect exactly these.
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
            GetReadPoint::NUMBER,
            SubmitBlocking::NUMBER,
            GetReceipts::NUMBER,
            GetLastRecord::NUMBER,
            GetUsers::NUMBER,
        ];
        assert!(numbers.into_iter().eq((1..=7).chain(9..=31)));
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
        let numbers = || Response::Counts(vec![1, 2, 3, 4, 5, 1]);
        let health = ReplicaHealth::from_response(numbers()).expect("a health");
        assert_eq!((health.id, health.held_at, health.applied, health.sync_us), (1, 2, 3, 4));
        assert_eq!((health.fingerprint, health.is_repairing), (5, true));
        assert_eq!(health.into_response(), numbers());
    }
}
