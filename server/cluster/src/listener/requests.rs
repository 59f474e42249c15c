//! Gives each request of another member to the part that answers it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use holdfast_raft::runtime::{tasks, workers};
use holdfast_raft::transport::frame::{Connection, FrameReader, FrameWriter};
use holdfast_raft::transport::message as msg;
use holdfast_raft::types::NodeId;
use holdfast_raft::wire::Malformed;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::numbered;
use super::staleness::Staleness;
use crate::cluster::Cluster;
use crate::entry::batch::{Decoder, Item};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, Refusal};
use crate::entry::tickets::Ticket;
use crate::groups::local::LocalGroup;
use crate::leader::delegated::Reporter;
use crate::leader::forwarded::{Answer, Arrival, Forwarded};
use crate::leader::liveness::Liveness;
use crate::leader::queued::QueuedBatch;
use crate::leader::slow;
use crate::multi::waiters::remote::keep_place;
use crate::peers::link::{WRITE_LEN_AIM, push_answer, request_of};
use crate::protocol::delegate::Delegate;
use crate::protocol::message::{Listeners, PING, Request, Response};
use crate::protocol::requests::{
    BatchState, Executed, GetBatchState, GetHolders, GetMembers, GetReadIndex, GetReplicaHealth,
    GetReplication, GetSnapshotPart, GetSubscriptions, LockHolders, Origin, PublishAfter, Query,
    ReadIndex, SubmitBlocking,
};
use crate::protocol::rpc::{RpcError, RpcReply, respond};

/// A forwarded message waits at most this long for earlier messages of its client. The member that
/// forwarded it may give up sooner, and then does not count the receivers on this node.
const EARLIER_MESSAGES_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of one connection of a member.
struct Member {
    node: NodeId,
    liveness: Liveness,
    staleness: Staleness,
    forwarded: Arc<Forwarded>,
    /// Parked commands by request id. Dropping them tells that the connection has ended.
    parked: Mutex<BTreeMap<u64, Reporter>>,
}

impl Member {
    fn delegate(&self, group: &LocalGroup, id: u64, request: Delegate) {
        let reporter = group.leader.delegations().begin(request, id, &self.liveness);
        self.parked.lock().insert(id, reporter);
    }
}

/// Serves a member's requests until its connection ends.
pub(super) async fn serve(
    cluster: &Arc<Cluster>,
    group: &Arc<LocalGroup>,
    from: NodeId,
    connection: Connection,
) -> io::Result<()> {
    let (tell, answers) = mpsc::unbounded_channel();
    let member = Member {
        node: from,
        liveness: Liveness::new(from, tell),
        staleness: Staleness::default(),
        forwarded: Forwarded::new(&group.leader, from),
        parked: Mutex::default(),
    };
    let wake = || group.leader.wake(group.env().waiters.keys());
    tokio::select! {
        biased;
        () = member.staleness.watch(group.peers(), from) => Ok(()),
        written = write(group, &member, connection.writer, answers) => written,
        read = read(cluster, group, &member, connection.reader) => read,
        () = member.liveness.watch(group, wake) => Ok(()),
    }
}

/// Sends answers as they become ready, several in each write.
async fn write(
    group: &LocalGroup,
    member: &Member,
    mut writer: FrameWriter,
    mut answers: mpsc::UnboundedReceiver<(u64, Response)>,
) -> io::Result<()> {
    let mut poll_answer = |context: &mut Context<'_>| {
        let Poll::Ready(Answer { id, result, delegate }) = member.forwarded.poll_answer(context)
        else {
            return answers.poll_recv(context);
        };
        if let (Some(delegate), Ok(Executed { outcomes, .. })) = (delegate, &result)
            && let [Outcome::Wait(_)] = outcomes[..]
        {
            member.delegate(group, id, *delegate);
        }
        Poll::Ready(Some((id, result.map_or_else(Response::Refused, RpcReply::into_response))))
    };
    while let Some((id, answer)) = poll_fn(&mut poll_answer).await {
        push_answer(&mut writer, id, &answer)?;
        if group.group_rules().batches_have_tasks {
            // The batches that are ready should share the packet.
            tokio::task::yield_now().await;
        }
        while writer.pushed_len() < WRITE_LEN_AIM
            && let Poll::Ready(Some((id, answer))) =
                poll_fn(|context| Poll::Ready(poll_answer(context))).await
        {
            push_answer(&mut writer, id, &answer)?;
        }
        writer.flush().await?;
    }
    Ok(())
}

/// Decodes a [`SubmitBlocking`] of this node.
fn blocking_arrival(id: u64, node: NodeId, request: &[u8]) -> Result<Arrival, Malformed> {
    let SubmitBlocking { batch: place, user, items } = Wire::decoded(request)?;
    let Ticket { number: ticket, term } = place.ticket;
    let Item { db, touch, args, .. } =
        Item::next(&mut Decoder::over(&items))?.ok_or(Malformed("command"))?;
    let args = args.iter().map(|arg| items.slice_ref(arg)).collect();
    let delegate = Delegate { ticket, term, node, tracking_id: None, user, db, touch, args };
    Ok(Arrival { id, place, items: items.clone(), delegate: Some(Box::new(delegate)) })
}

async fn read(
    cluster: &Arc<Cluster>,
    group: &Arc<LocalGroup>,
    member: &Member,
    mut reader: FrameReader,
) -> io::Result<()> {
    let Member { liveness, staleness, forwarded, parked, .. } = member;
    let answers = liveness.answers();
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
            Request::Parked(_) if id == PING => liveness.note_ping_answered(),
            Request::Parked(report) => {
                if let Some(reporter) = parked.lock().get(&id) {
                    reporter.report(report.map(|wait| wait.0));
                }
                if report.is_none() {
                    parked.lock().remove(&id);
                }
            }
            Request::Delegate(delegate) => member.delegate(group, id, *delegate),
            Request::Resume(ticket) => {
                parked.lock().insert(id, group.leader.delegations().resume(ticket, id, liveness));
            }
            Request::Park(park) => {
                let (tell, reports) = mpsc::unbounded_channel();
                parked.lock().insert(id, tell.into());
                let answers = answers.clone();
                tasks::spawn(keep_place(
                    Arc::clone(&group.leader),
                    park,
                    move |answer| _ = answers.send((id, answer)),
                    reports,
                ));
            }
            Request::SubmitNext(place, items) => {
                forwarded.push(Arrival { id, place, items, delegate: None })
            }
            Request::Groups(ref bytes) if request.is_submit_blocking() => {
                forwarded.push(blocking_arrival(id, member.node, bytes)?)
            }
            Request::Runs(ticket) if forwarded.queued().contains(ticket) => {
                let state = BatchState { is_running: true };
                let _ = answers.send((id, respond::<GetBatchState>(state)));
            }
            request => {
                let takes_turns =
                    runs_commands(&request) && !group.group_rules().batches_have_tasks;
                let (cluster, group, answers) =
                    (Arc::clone(cluster), Arc::clone(group), answers.clone());
                let from = member.node;
                let queued = match request {
                    Request::Submit(ticket, _) if takes_turns => {
                        Some(forwarded.queued().add_lone(ticket))
                    }
                    _ => None,
                };
                let task = async move {
                    let answer = answer(&cluster, &group, from, request, queued).await;
                    let _ = answers.send((id, answer));
                };
                if takes_turns {
                    workers::spawn_with_clients(task.boxed());
                } else {
                    tasks::spawn(task);
                }
            }
        }
    }
    Ok(())
}

/// Whether a request brings the commands of a client, of which a member may send thousands at once.
fn runs_commands(request: &Request) -> bool {
    match request {
        Request::Submit(..) | Request::SubmitTurn(..) => true,
        Request::Groups(bytes) => bytes.first() == Some(&Query::NUMBER),
        _ => false,
    }
}

async fn answer(
    cluster: &Cluster,
    group: &LocalGroup,
    from: NodeId,
    request: Request,
    queued: Option<QueuedBatch>,
) -> Response {
    let origin =
        if matches!(request, Request::SubmitTurn(..)) { Origin::Turn } else { Origin::Client };
    match request {
        Request::Submit(ticket, items) | Request::SubmitTurn(ticket, items) => group
            .leader
            .execute(&items, Some(ticket), origin, queued)
            .await
            .inspect(|done| slow::report(group.env(), from, &items, &done.outcomes))
            .map_or_else(Response::Refused, RpcReply::into_response),
        Request::ReadAt => match group.read_barrier().await {
            // Taken after the barrier, so that it covers everything on which the barrier relied.
            Ok(now) => {
                respond::<GetReadIndex>(ReadIndex { next: group.applied().next_index(), now })
            }
            Err(refusal) => Response::Refused(refusal),
        },
        Request::Groups(bytes) => numbered::answer(cluster, group, from, &bytes)
            .await
            .unwrap_or_else(RpcError::into_response),
        // Boxed, so that the frequent requests need not move its bytes.
        request => Box::pin(answer_rare(group, request)).await.unwrap_or_else(Response::Refused),
    }
}

async fn answer_rare(group: &LocalGroup, request: Request) -> Result<Response, Refusal> {
    let (env, running) = (group.env(), group.running().ok_or(Refusal::NotLeader)?);
    let subscriptions = |asked| respond::<GetSubscriptions>(env.subscriptions(&asked));
    Ok(match request {
        Request::Acked(index) => respond::<GetReplication>(group.replication(index)?),
        Request::Members(id, own) => {
            respond::<GetMembers>(group.monitor.answer_member(id, own).ok_or(Refusal::NotLeader)?)
        }
        // Nobody must count on a node that is being stopped, or choose it as a successor.
        Request::Standing if running.is_ending() => return Err(Refusal::NotLeader),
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
