//! Gives each request of another member to the part that answers it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_raft::runtime::tasks;
use holdfast_raft::transport::frame::{Connection, FrameReader};
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::NodeId;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::numbered;
use super::staleness::Staleness;
use crate::cluster::Cluster;
use crate::entry::outcome::Refusal;
use crate::groups::local::LocalGroup;
use crate::leader::attendance::Attendance;
use crate::leader::delegated::Reporter;
use crate::leader::sequence::Sequences;
use crate::multi::waiters::remote::keep_place;
use crate::peers::link::{request_of, write_answers};
use crate::protocol::message::{Listeners, ROLL_CALL, Request, Response};
use crate::protocol::requests::{
    BatchState, GetBatchState, GetHolders, GetMembers, GetReadIndex, GetReplicaHealth,
    GetReplication, GetSnapshotPart, GetSubscriptions, LockHolders, Origin, PublishAfter,
    ReadIndex,
};
use crate::protocol::rpc::{RpcError, RpcReply, respond};

/// A forwarded message waits at most this long for earlier messages of its client. The member that
/// forwarded it may give up sooner, and then does not count the receivers on this node.
const EARLIER_MESSAGES_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves a member's requests until its connection ends.
pub(super) async fn serve(
    cluster: &Arc<Cluster>,
    group: &Arc<LocalGroup>,
    from: NodeId,
    connection: Connection,
) -> io::Result<()> {
    let (tell, answers) = mpsc::unbounded_channel();
    let attendance = Attendance::new(from, tell);
    let wake = || group.leader.wake(group.env().waiters.keys());
    let staleness = Staleness::default();
    tokio::select! {
        biased;
        () = staleness.watch(group.peers(), from) => Ok(()),
        written = write_answers(connection.writer, answers) => written,
        read = read(cluster, group, connection.reader, &attendance, &staleness) => read,
        () = attendance.watch(group, wake) => Ok(()),
    }
}

async fn read(
    cluster: &Arc<Cluster>,
    group: &Arc<LocalGroup>,
    mut reader: FrameReader,
    attendance: &Attendance,
    staleness: &Staleness,
) -> io::Result<()> {
    let answers = attendance.answers();
    // Parked commands by request id. Dropping them tells that the connection has ended.
    let mut parked: BTreeMap<u64, Reporter> = BTreeMap::new();
    let mut sequences = Sequences::new();
    while let Some((kind, bytes)) = reader.next().await? {
        if kind != msg::REQUEST {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of kind {kind}"),
            ));
        }
        let (id, request) = request_of(bytes.freeze())?;
        match request {
            _ if !staleness.admits(&request) => break,
            Request::Parked(_) if id == ROLL_CALL => attendance.note_roll_call_answered(),
            Request::Parked(report) => {
                if let Some(reporter) = parked.get(&id) {
                    reporter.report(report.map(|wait| wait.0));
                }
                if report.is_none() {
                    parked.remove(&id);
                }
            }
            Request::Delegate(delegate) => {
                parked.insert(id, group.leader.delegations().begin(*delegate, id, attendance));
            }
            Request::Resume(ticket) => {
                parked.insert(id, group.leader.delegations().resume(ticket, id, attendance));
            }
            Request::Park(park) => {
                let (tell, reports) = mpsc::unbounded_channel();
                parked.insert(id, tell.into());
                let answers = answers.clone();
                tasks::spawn(keep_place(
                    Arc::clone(&group.leader),
                    park,
                    move |answer| _ = answers.send((id, answer)),
                    reports,
                ));
            }
            Request::SubmitNext(batch, items) => {
                let place = sequences.push(&batch);
                let (leader, answers) = (Arc::clone(&group.leader), answers.clone());
                tasks::spawn(async move {
                    let executed =
                        leader.execute(&items, Some(batch.ticket), Origin::Client, Some(place));
                    let answer =
                        executed.await.map_or_else(Response::Refused, RpcReply::into_response);
                    let _ = answers.send((id, answer));
                });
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
            .execute(&items, Some(ticket), origin, None)
            .await
            .map_or_else(Response::Refused, RpcReply::into_response),
        Request::ReadAt => match group.read_barrier().await {
            // Taken after the barrier, so that it covers everything on which the barrier relied.
            Ok(now) => {
                respond::<GetReadIndex>(ReadIndex { next: group.applied().next_index(), now })
            }
            Err(refusal) => Response::Refused(refusal),
        },
        // Boxed, so that the frequent requests need not move their bytes.
        Request::Groups(bytes) => Box::pin(numbered::answer(cluster, group, &bytes))
            .await
            .unwrap_or_else(RpcError::into_response),
        request => Box::pin(answer_rare(group, request)).await.unwrap_or_else(Response::Refused),
    }
}

async fn answer_rare(group: &LocalGroup, request: Request) -> Result<Response, Refusal> {
    let (env, running) = (group.env(), group.running().ok_or(Refusal::NotLeader)?);
    let subscriptions = |asked| respond::<GetSubscriptions>(env.subscriptions(&asked));
    Ok(match request {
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
        Request::Channels(audience, mut pattern) => {
            subscriptions(Listeners::Channels(audience, pattern.pop()))
        }
        Request::Counts(audience, channels) => subscriptions(Listeners::Counts(audience, channels)),
        Request::Patterns => subscriptions(Listeners::Patterns),
        Request::Holders(seen) => {
            let after =
                seen.iter().find(|(id, _)| *id == running.id).map_or(0, |(_, number)| *number);
            let (number, locks) = env.lock_holders(after);
            respond::<GetHolders>(LockHolders { node: running.id, number, locks })
        }
        Request::Submit(..)
        | Request::SubmitTurn(..)
        | Request::SubmitNext(..)
        | Request::ReadAt
        | Request::Groups(_)
        | Request::Park(_)
        | Request::Delegate(_)
        | Request::Resume(_)
        | Request::Parked(_) => unreachable!("Invariant: the callers answer these"),
    })
}
