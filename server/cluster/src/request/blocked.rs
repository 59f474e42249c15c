//! The wait of a blocking command that has found nothing, across changes of leader.
//!
//! It waits in this node's queues if the node leads or the command only reads, and else in those of the leader.
//! Invariant: a wait ends without a reply only if the command has not run.

pub(crate) mod delegated;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_blocking::{BlockedClient, BlockingCommand, Progress, Waiter, WaiterOrigin};
use holdfast_commands::lock::acquire::aged;
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::runtime::tasks;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::delegated::{Delegated, News, Queued};
use super::client::LeaderClient;
use super::deliveries::DeliveryEnd;
use super::give_back::give_back;
use super::retry::{self, Attempts};
use super::router::{Router, WaitingClient};
use super::session::{Access, Position};
use crate::REQUEST_TARGET;
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal};
use crate::leader::LeaderHandle;
use crate::leader::waiter::items_of;
use crate::protocol::delegate::Delegate;
use crate::protocol::requests::{Executed, Origin};

/// Delay before a command queues again after a change of leader.
const REQUEUE_DELAY: Duration = Duration::from_millis(20);
/// A command that the leader has dismissed waits at most this long until this node has the leader's users.
const USERS_TIMEOUT: Duration = Duration::from_secs(1);

/// A client's command, and what its wait needs of the session.
pub struct BlockedCommand {
    /// The command.
    pub command: BlockingCommand,
    /// Its client.
    pub client: Arc<dyn BlockedClient>,
    /// The id of that client.
    pub client_id: u64,
    /// The client's address.
    pub addr: String,
    /// The name of the client's user.
    pub user: Arc<[u8]>,
    /// Whether the client uses CLIENT TRACKING.
    pub is_tracking: bool,
    /// Where the client's writes are in the log.
    pub position: Position,
    /// The command's place in the leader's queues, if its first request has taken one.
    pub queued: Option<Queued>,
}

/// How a wait has ended.
pub struct WaitResult {
    /// The reply is `None` if the wait was stopped, and the command has not run.
    pub reply: Option<Reply>,
    /// The command, with the session's new position and with ids in the place of `$`.
    pub blocked: BlockedCommand,
    /// Whether it has waited in the queues of another node.
    pub was_remote: bool,
}

/// A wait in progress. It has no timeout of its own.
pub struct KeyWait {
    router: Arc<Router>,
    work: BoxFuture<'static, WaitResult>,
    stop: watch::Sender<bool>,
}

impl KeyWait {
    /// Creates a wait, which begins when [`Self::end`] is first awaited.
    #[must_use]
    pub fn new(router: &Arc<Router>, blocked: BlockedCommand) -> Self {
        let (stop, stopped) = watch::channel(false);
        let work = WaitLoop { router: Arc::clone(router), blocked, stopped, was_remote: false }
            .run()
            .boxed();
        Self { router: Arc::clone(router), work, stop }
    }

    /// Waits for its end. It may be cancelled, and called again.
    pub async fn end(&mut self) -> WaitResult {
        (&mut self.work).await
    }

    /// Lets the wait end at once, or with the outcome of the command if that is running.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Stops the wait of a client that has gone. What its command takes nevertheless is given back.
    pub fn abandon(mut self) {
        self.stop();
        // The command leaves its queues now, because it could still be served before the task below begins.
        let end = tokio::task::unconstrained(self.end()).now_or_never();
        tasks::spawn(async move {
            let WaitResult { reply, blocked, .. } = match end {
                Some(end) => end,
                None => self.end().await,
            };
            let Some(mut reply) = reply else { return };
            if let Some(delivery) = self.router.deliveries.begin(&mut reply) {
                delivery.end(DeliveryEnd::Failed);
            } else if let Some(undo) = blocked.command.undoing(&reply) {
                give_back(&self.router, undo);
            }
        });
    }
}

/// Queues a command again and again, until it has a reply or is stopped.
struct WaitLoop {
    router: Arc<Router>,
    blocked: BlockedCommand,
    stopped: watch::Receiver<bool>,
    was_remote: bool,
}

impl WaitLoop {
    #[tracing::instrument(name = "wait", target = REQUEST_TARGET, level = "debug", skip_all, fields(client = self.blocked.client_id))]
    async fn run(mut self) -> WaitResult {
        let reply = self.reply().await;
        #[cfg(test)]
        reply.iter().for_each(crate::sim::replies::note_reply);
        WaitResult { reply, blocked: self.blocked, was_remote: self.was_remote }
    }

    async fn reply(&mut self) -> Option<Reply> {
        let (began, needs_barrier) = (Instant::now(), self.needs_barrier());
        let command = &mut self.blocked.command;
        if needs_barrier {
            // The wait may begin anew, or on a replica that is behind, and `$` must keep its meaning.
            let fixed = self.router.arguments_of_wait(command.db, &command.arg_slices()).await;
            match fixed {
                Ok(args) => command.args = args,
                Err(error) => return Some(Reply::error(error)),
            }
        }
        loop {
            self.unless_stopped(async {}).await?;
            let (mut command, waited_ms) =
                (self.blocked.command.clone(), began.elapsed().as_millis() as u64);
            if waited_ms > 0
                && let Some(args) = aged(&command.arg_slices(), waited_ms)
            {
                command.args = args;
            }
            tracing::debug!(target: REQUEST_TARGET, waited_ms, "queues");
            if let Some(reply) = self.queue(&command).await {
                return Some(reply);
            }
            self.blocked.client.notify(Progress::StillWaiting);
            self.unless_stopped(async {}).await?;
            // CLIENT UNBLOCK must find the client even while there is no leader.
            self.blocked.client.notify(Progress::Queued);
            self.unless_stopped(sleep(REQUEUE_DELAY)).await?;
            // A key may have appeared while it was in no queue. A value of another type wakes no waiter: if another of
            // its keys is ready, its turn there brings the error.
            match self.try_command(&command, None).await {
                Outcome::Reply { reply, took_us, .. }
                    if command.wakes_on_any_change()
                        || reply != Reply::error(CommandError::WRONG_TYPE) =>
                {
                    return self.served(reply, took_us);
                }
                _ => self.blocked.client.notify(Progress::StillWaiting),
            }
        }
    }

    /// Whether it is a read that has a `$`, or whose replica may lack what the leader had when it found nothing.
    fn needs_barrier(&self) -> bool {
        let BlockedCommand { command, position, .. } = &self.blocked;
        let home = &self.router.replica;
        let is_current = || {
            self.router.several().is_none()
                && (1..=home.applied().next_index()).contains(&position.of(home.group()))
        };
        command.is_read() && (command.args.iter().any(|arg| arg == b"$") || !is_current())
    }

    fn served(&self, reply: Reply, took_us: u64) -> Option<Reply> {
        self.blocked
            .client
            .notify(Progress::Served { command: &self.blocked.command, took_us: Some(took_us) });
        Some(reply)
    }

    async fn unless_stopped<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.stopped.wait_for(|is_stopped| *is_stopped) => None,
            result = work => Some(result),
        }
    }

    fn waiter(&self, command: &BlockingCommand) -> Waiter {
        let BlockedCommand { ref client, client_id, is_tracking, .. } = self.blocked;
        Waiter {
            command: command.clone(),
            client_id,
            origin: WaiterOrigin::Local { client: Arc::clone(client), is_tracking },
        }
    }

    /// Waits in the queues of the present leaders. `None` if it was stopped, or has lost its place.
    async fn queue(&mut self, command: &BlockingCommand) -> Option<Reply> {
        let router = Arc::clone(&self.router);
        let queued = self.blocked.queued.take();
        if queued.is_none()
            && let Some(local) = router.groups.local_owner(command)
            && (local.replica().leads() || command.is_read() && !local.replica().is_stuck())
        {
            return self.queue_here(&local, command).await;
        }
        self.was_remote = true;
        let elsewhere = router.replica.env().waiters.elsewhere();
        let _counted = elsewhere.note(command.clone());
        match (queued, router.several()) {
            (Some(queued), _) => self.follow(queued.adopt(), command).await,
            (None, Some(several)) => {
                let served = several.wait(self, command).await?;
                self.served(served.reply, served.took_us)
            }
            (None, None) => self.delegate(command).await,
        }
    }

    async fn queue_here(
        &mut self,
        leader: &LeaderHandle,
        command: &BlockingCommand,
    ) -> Option<Reply> {
        let mut place = leader.enqueue(self.waiter(command));
        let served = match self.unless_stopped(&mut place.reply).await {
            Some(served) => served.ok(),
            None => place.leave().await,
        };
        served.map(|served| served.reply)
    }

    /// Leaves it to the leader of the only group to run the command.
    async fn delegate(&mut self, command: &BlockingCommand) -> Option<Reply> {
        let client = Arc::clone(&self.router.client);
        let user = Bytes::copy_from_slice(&self.blocked.user);
        let tracking_id = self.blocked.is_tracking.then_some(self.blocked.client_id);
        let sending = Delegated::send(&client, |ticket| Delegate {
            ticket: ticket.number,
            term: ticket.term,
            node: client.peers.id(),
            tracking_id,
            user,
            db: command.db,
            touch: command.touch,
            args: command.args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect(),
        });
        let delegated = self.unless_stopped(sending).await??;
        self.follow(delegated, command).await
    }

    /// Waits for the end of a command in the leader's queues.
    async fn follow(
        &mut self,
        mut delegated: Delegated,
        command: &BlockingCommand,
    ) -> Option<Reply> {
        let home = Arc::clone(&self.router.replica);
        let client = Arc::clone(&self.blocked.client);
        let (ticket, note_record) = delegated.record_listener();
        // The record may arrive before the reply, which its messages must not overtake.
        let on_change = move || {
            client.notify(Progress::Running);
            note_record();
        };
        let _followed = home.env().waiters.elsewhere().follow(ticket, Box::new(on_change));
        let answer = loop {
            match self.unless_stopped(delegated.next()).await {
                Some(News::Placed) => self.blocked.client.notify(Progress::Queued),
                Some(News::Ended(executed)) => break Some(executed),
                Some(News::Lost) => break None,
                None | Some(News::Declined) => break delegated.cancel().await,
            }
        };
        let executed = match answer {
            Some(executed) => Ok(executed),
            None if command.is_read() => return None,
            None => tokio::select! {
                biased;
                recovered = delegated.recover() => recovered,
                () = self.gives_up() => Err(Refusal::Unknown),
            },
        };
        let Executed { next, mut outcomes } = match executed {
            Ok(executed) => executed,
            Err(refusal) => {
                delegated.give_up(command.clone());
                self.blocked.position.note_unknown();
                return self.served(Reply::error(refusal.into()), 0);
            }
        };
        let Some(Outcome::Reply { reply, took_us, .. }) = outcomes.pop() else {
            // The user may have lost its permissions. This node then gives the error, once it has applied that change.
            self.unless_stopped(timeout(USERS_TIMEOUT, home.applied().reaches(next))).await;
            return None;
        };
        home.known().note_answered(next);
        self.blocked.position.raise(home.group(), next);
        self.served(reply, took_us)
    }

    /// Ends once a wait that was stopped has waited long enough to learn whether its command has run.
    async fn gives_up(&mut self) {
        self.stopped().await;
        let peers = self.router.replica.peers();
        peers.time_up(Instant::now() + peers.wait_timeout()).await;
    }

    /// Runs the command once. `turn` leads to the leader that has given the command its turn.
    async fn try_command(
        &mut self,
        command: &BlockingCommand,
        turn: Option<&Arc<LeaderClient>>,
    ) -> Outcome {
        if let Err(error) = self.blocked.client.check_permissions(&command.arg_slices()) {
            return error.into();
        }
        self.blocked.client.notify(Progress::Running);
        let items = items_of(&self.waiter(command), self.router.replica.peers().id());
        let position = &mut self.blocked.position;
        let answer = match turn {
            None => self.router.run(position, Access::Write, &items).await.remove(0).into_outcome(),
            Some(client) => {
                let executed = client.write_as(&items, Origin::Turn, Attempts::default()).await;
                executed.map(|Executed { next, mut outcomes }| {
                    client.known().note_answered(next);
                    position.raise(client.group(), next);
                    outcomes.remove(0)
                })
            }
        };
        match answer {
            Ok(outcome) => outcome,
            Err(refusal) if retry::may_resend(&refusal) => NOT_RUN,
            Err(refusal) => {
                position.note_unknown();
                CommandError::from(refusal).into()
            }
        }
    }
}

impl WaitingClient for WaitLoop {
    fn addr(&self) -> &str {
        &self.blocked.addr
    }

    fn notify(&self, progress: Progress<'_>) {
        self.blocked.client.notify(progress);
    }

    fn stopped(&mut self) -> BoxFuture<'_, ()> {
        self.unless_stopped(std::future::pending::<()>()).map(drop).boxed()
    }

    fn send<'a>(
        &'a mut self,
        command: &'a BlockingCommand,
        turn: Option<&'a Arc<LeaderClient>>,
    ) -> BoxFuture<'a, Outcome> {
        self.try_command(command, turn).boxed()
    }
}
