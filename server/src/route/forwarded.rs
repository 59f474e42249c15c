//! Requests that other members send to this node on behalf of their clients.
//!
//! A forwarded proposal passes the same checks as one from a client of this node: CLIENT PAUSE,
//! memory, and the queues of locks. Invariant: this node never relies on what another member saw of
//! these. The client's permissions were checked by its own node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_cluster::entry::batch::{Decoder, Items, Proposal, Seen};
use holdfast_cluster::entry::tickets::Ticket;
use holdfast_cluster::remote::turns::Turns;
use holdfast_cluster::remote::{Listeners, Park, Publication, Request, Response};
use holdfast_cluster::{Outcome, RaftNode, Refusal};
use holdfast_engine::command::{Args, Flags, Group};
use holdfast_engine::effects::Audience;
use holdfast_engine::handler::Handler;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DbIndex;
use holdfast_engine::value::glob::Glob;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::threads::run_copy;
use smallvec::SmallVec;
use tokio::sync::{mpsc, oneshot};

use super::table::{Answer, At, Call, CommandEntry, RunBy, table};
use super::waiting::Waiting;
use super::{cluster, memory, peers};
use crate::node::Node;
use crate::session::client::Unblock;
use crate::session::{Client, Session};

/// A forwarded message waits at most this long for earlier messages of its client. The member that
/// forwarded it may give up sooner, and then does not count the receivers on this node.
const BEHIND_PATIENCE: Duration = Duration::from_secs(1);
/// A member that was told that its client's turn has come must answer within this time. Otherwise
/// the client loses its place.
const TURN_PATIENCE: Duration = Duration::from_secs(1);

/// Answers a request.
pub async fn serve(node: &Arc<Node>, request: Request) -> Response {
    let Some(raft) = node.replica.raft().map(Arc::clone) else {
        return Response::Refused(Refusal::NotLeader);
    };
    match request {
        Request::Submit(ticket, items) => submit(node, &raft, (ticket, &items), false).await,
        Request::SubmitTurn(ticket, items) => submit(node, &raft, (ticket, &items), true).await,
        // Only protocol 1 sends this, for a group that it takes for the only one.
        Request::Read(items) => match node.groups.get() {
            Some(groups) => groups.serve_reads(&raft, SlotRange::ALL, &items).await,
            None => Response::Refused(Refusal::NotLeader),
        },
        Request::Groups(bytes) => match node.groups.get() {
            Some(groups) => groups.serve(&raft, &bytes).await,
            None => Response::Refused(Refusal::NotLeader),
        },
        Request::Run(args) => match peers::serve(node, &args).await {
            Some(response) => response,
            None => run(node, &raft, &args).await,
        },
        Request::Publish(behind, messages) => {
            Response::Counts(publish_behind(node, &raft, behind, &messages).await)
        }
        Request::Listeners(listeners) => look_for_listeners(node, &listeners),
        Request::Holders(seen) => {
            let id = raft.running().map_or(0, |running| running.id);
            let number = seen.iter().find(|(other, _)| *other == id).map_or(0, |seen| seen.1);
            let (number, locks) = node.holders.news(number);
            Response::Holders(id, number, locks)
        }
        Request::ReadAt
        | Request::Acked(_)
        | Request::Members(..)
        | Request::Standing
        | Request::Runs(_)
        | Request::Snapshot { .. }
        | Request::Park(_)
        | Request::Parked(_) => Response::Refused(Refusal::NotLeader),
    }
}

fn malformed(error: &holdfast_raft::wire::Malformed) -> Response {
    tracing::warn!("cannot parse a request forwarded by another member: {error}");
    Response::Refused(Refusal::Failed(format!("the leader cannot read the request: {error}")))
}

/// The commands of a proposal, each with its database.
fn commands<'a>(
    item: &'a Proposal<'_>,
    decoder: &'a Decoder<'_>,
) -> SmallVec<[(DbIndex, &'static CommandEntry, Args<'a>); 1]> {
    let resolve = |db: DbIndex, args: &'a [&'a [u8]]| {
        let entry = table().resolve(args).ok().filter(|entry| entry.is_of_engine())?;
        Some((db, entry, args))
    };
    match item {
        Proposal::Command | Proposal::Once(_) => {
            resolve(decoder.db, &decoder.args).into_iter().collect()
        }
        Proposal::Transaction { steps, .. } | Proposal::Across { steps, .. } => {
            steps.iter().filter_map(|(db, args)| resolve(*db, args)).collect()
        }
        Proposal::ScriptLoad(_)
        | Proposal::ScriptFlush
        | Proposal::NewMember
        | Proposal::Settings
        | Proposal::User
        | Proposal::Skip(_)
        | Proposal::RaiseTokens(_)
        | Proposal::Ticket(..) => SmallVec::new(),
    }
}

async fn submit(
    node: &Arc<Node>,
    raft: &Arc<RaftNode>,
    (ticket, bytes): (Ticket, &Bytes),
    is_turn: bool,
) -> Response {
    if !raft.leads_in(ticket.term) {
        return Response::Refused(Refusal::NotLeader);
    }
    let now_us = node.clock.monotonic_us();
    let (mut is_paused, mut is_of_lock, mut is_of_program) = (false, false, false);
    let judge = |item: &Proposal<'_>, decoder: &Decoder<'_>| {
        let commands = commands(item, decoder);
        let flagged = |flag| commands.iter().any(|(_, entry, _)| entry.row.flags.has(flag));
        is_of_lock |=
            is_turn && commands.iter().any(|(_, entry, _)| entry.row.group == Group::Lock);
        is_paused |= node.pause.any()
            && commands.iter().any(|(_, entry, args)| {
                node.pause.holds(&node.replica.engine, entry.row, args, now_us)
            });
        if node.persist.is_read_only()
            && !item.is_of_program()
            && commands.iter().any(|(_, entry, _)| cluster::may_write(entry))
        {
            return Err(CommandError::READ_ONLY);
        }
        is_of_program |= item.is_of_program();
        if flagged(Flags::DENYOOM) && !memory::has_room(node) && !is_of_program {
            return Err(match item {
                Proposal::Transaction { .. } => CommandError::EXEC_OUT_OF_MEMORY,
                _ => CommandError::OUT_OF_MEMORY,
            });
        }
        let writes = commands
            .iter()
            .filter(|(_, entry, _)| {
                matches!(entry.row.handler, Handler::Write(_) | Handler::Script(_))
            })
            .map(|(db, entry, args)| (*db, entry.row, *args));
        let seen = cluster::seen(node, writes);
        Ok(Seen { must_queue: seen.must_queue && !is_turn, ..seen })
    };
    let (items, refused) = match run_copy(bytes.len(), || Items::from_member(bytes, judge)) {
        Ok(judged) => judged,
        Err(error) => return malformed(&error),
    };
    if is_paused {
        return Response::Refused(Refusal::Paused);
    }
    let begun = match items.count() {
        0 => Ok(Vec::new().into()),
        _ => raft.begin(&items.with_ticket(ticket)).await,
    };
    let outcomes = match begun.map(|begun| (begun.wait().filter(|_| is_turn), begun)) {
        Ok((Some(wait), _)) => Ok(vec![Outcome::Wait(wait)]),
        Ok((None, begun)) => {
            if is_turn && !is_of_lock {
                node.replica.blocked.through_log.turn_used.notify_waiters();
            }
            raft.finish(begun).await
        }
        Err(refusal) => Err(refusal),
    };
    // Clients that wait for the pushed keys are served before the client that pushed them.
    if node.replica.blocked.any() && !is_turn && !is_of_program && !raft.runs_ahead() {
        node.replica.blocked.served().await;
    }
    let mut outcomes = match outcomes {
        Ok(outcomes) => outcomes.into_iter(),
        Err(refusal) => return Response::Refused(refusal),
    };
    let told = refused.into_iter().map(|refused| match refused {
        Some(error) => reply(Reply::error(error)),
        None => outcomes.next().unwrap_or_else(|| reply(Reply::Nil)),
    });
    Response::Done(raft.applied().next_index(), told.collect())
}

fn reply(reply: Reply) -> Outcome {
    Outcome::Reply { reply, hits: 0, misses: 0, took_us: 0 }
}

/// Creates a stand-in for a client of another member.
pub(super) fn stand_in(node: &Node, addr: String) -> Arc<Client> {
    let (id, now_us) = (node.next_client_id(), node.clock.monotonic_us());
    Arc::new(Client::new(id, (addr, String::new()), -1, false, now_us))
}

/// Runs a command of the server that only the leader can run, or that names a client of this node.
async fn run(node: &Arc<Node>, raft: &RaftNode, args: &[Vec<u8>]) -> Response {
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let entry = table().resolve(&args);
    if !raft.leads() && !entry.as_ref().is_ok_and(|entry| entry.at == At::NamedClient) {
        return Response::Refused(Refusal::NotLeader);
    }
    let entry = match entry {
        Ok(entry) => entry,
        Err(error) => return Response::Reply(Reply::error(error)),
    };
    let RunBy::Server(run) = entry.run else {
        return Response::Reply(Reply::error(CommandError::known(
            "ERR not a command of the server",
        )));
    };
    if !matches!(entry.at, At::Leader | At::AsksLeaders | At::NamedClient) {
        return Response::Reply(Reply::error(CommandError::known(
            "ERR this command cannot be forwarded to the leader",
        )));
    }
    // The client's own node has checked its permissions.
    let later = {
        let client = stand_in(node, String::new());
        let mut session = Session::new(&node.pubsub, client, &node.acl);
        let mut call =
            Call { node, session: &mut session, args: &args, in_transaction: false, tracked: None };
        match run(&mut call) {
            Answer::Reply(reply) => return Response::Reply(reply),
            Answer::Wait(Waiting::Later(later)) => later,
            _ => return Response::Refused(Refusal::Unknown),
        }
    };
    Response::Reply(later.0.await)
}

/// Sends messages to this node's subscribers and returns the number of receivers of each. First
/// waits until all entries below the index `behind` are applied, because messages that the client
/// published through the log come before these. After 1 s it sends them anyway.
async fn publish_behind(
    node: &Node,
    raft: &RaftNode,
    behind: u64,
    messages: &[Publication],
) -> Vec<u64> {
    let _ = tokio::time::timeout(BEHIND_PATIENCE, raft.applied().delivers(behind)).await;
    publish(node, messages)
}

pub(super) fn publish(node: &Node, messages: &[Publication]) -> Vec<u64> {
    let publish = |message: &Publication| match message.audience {
        Audience::Channel => node.pubsub.publish(&message.channel, &message.payload),
        Audience::Shard => node.pubsub.publish_shard(&message.channel, &message.payload),
    };
    messages.iter().map(|message| publish(message) as u64).collect()
}

/// Returns the channels, counts or patterns that this node's clients are subscribed to.
pub fn look_for_listeners(node: &Node, asked: &Listeners) -> Response {
    let pubsub = &node.pubsub;
    match asked {
        Listeners::Channels(audience, pattern) => {
            let glob = pattern.as_ref().map(|pattern| Glob::new(pattern));
            Response::Names(match audience {
                Audience::Channel => pubsub.channels(glob.as_ref()),
                Audience::Shard => pubsub.shard_channels(glob.as_ref()),
            })
        }
        Listeners::Counts(audience, channels) => {
            let count = |channel: &Bytes| match audience {
                Audience::Channel => pubsub.subscriber_count(channel),
                Audience::Shard => pubsub.shard_subscriber_count(channel),
            };
            Response::Counts(channels.iter().map(|channel| count(channel) as u64).collect())
        }
        Listeners::Patterns => Response::Names(pubsub.patterns()),
    }
}

/// Keeps a command of another member's client in this node's queues until its wait is over.
pub async fn park(node: &Arc<Node>, park: Park, mut turns: Turns) {
    let leads = node.replica.raft().is_some_and(|raft| raft.leads());
    let args: Vec<&[u8]> = park.args.iter().map(Vec::as_slice).collect();
    let entry = table().resolve(&args).ok().filter(|entry| entry.row.flags.has(Flags::BLOCKING));
    let Some(entry) = entry.filter(|_| leads) else {
        turns.refuse(Refusal::NotLeader);
        return;
    };
    let client = stand_in(node, park.addr.clone());
    let (give, mut given) = mpsc::unbounded_channel();
    node.replica.blocked.park_for_member(
        node,
        Arc::clone(&client),
        (entry.row, &args),
        park.db,
        give,
    );
    turns.place();
    let mut turn: Option<oneshot::Sender<Result<Vec<Outcome>, Refusal>>> = None;
    loop {
        tokio::select! {
            Some(told) = given.recv(), if turn.is_none() => {
                turn = Some(told);
                turns.give();
            }
            standing = turns.standing() => match standing {
                Some(wait) => {
                    if let Some(told) = turn.take() {
                        let _ = told.send(Ok(vec![Outcome::Wait(wait)]));
                    }
                }
                None => {
                    if let Some(told) = turn.take() {
                        // The client was served or has disconnected. Either way its place is free.
                        let _ = told.send(Ok(vec![reply(Reply::Nil)]));
                    }
                    break;
                }
            },
            how = unblocked(&client) => {
                if how == Some(Unblock::Moved) {
                    turns.refuse(Refusal::NotLeader);
                }
                break;
            }
            () = tokio::time::sleep(TURN_PATIENCE), if turn.is_some() => {
                turns.refuse(Refusal::Unknown);
                break;
            }
        }
    }
    drop(turn);
    node.replica.blocked.leave(client.id);
    client.end_block();
}

/// Waits until another task unblocks a client.
async fn unblocked(client: &Client) -> Option<Unblock> {
    std::future::poll_fn(|context| {
        client.register(context);
        match client.is_unblocked() {
            true => std::task::Poll::Ready(()),
            false => std::task::Poll::Pending,
        }
    })
    .await;
    client.end_block()
}
