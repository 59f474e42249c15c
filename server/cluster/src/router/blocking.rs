//! The wait of a blocking command that has found nothing, across changes of leader.
//!
//! It waits in this node's queues if the node leads or the command only reads, and else in those of the leader.
//! Invariant: a wait ends without a reply only if the command has not run.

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

use super::{Router, WaitingClient};
use crate::REQUEST_TARGET;
use crate::client::delegated::{Delegated, News, Queued};
use crate::client::session::{Access, Attempts, Position};
use crate::entry::batch::encode::Items;
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal};
use crate::groups::local::Group;
use crate::leader::LeaderHandle;
use crate::leader::waiter::items_of;
use crate::protocol::delegate::Delegate;
use crate::protocol::requests::{Executed, Origin};
use crate::state::given_up::GIVE_BACK_TIMEOUT;

/// Delay before a command queues again after a change of leader.
const REQUEUE_DELAY: Duration = Duration::from_millis(20);
/// A command that the leader has dismissed waits at most this long until this node has the leader's users.
const USERS_TIMEOUT: Duration = Duration::from_secs(1);

/// After these errors nothing was done, and a later attempt to give something back may succeed.
const PASSING_ERRORS: [&str; 5] = ["CLUSTERDOWN", "TRYAGAIN", "MISCONF", "OOM", "BUSY"];

/// Runs `undo`, which gives back what a client that is gone has taken. See [`BlockingCommand::undoing`].
pub fn give_back(router: &Arc<Router>, undo: BlockingCommand) {
    let (router, began) = (Arc::clone(router), Instant::now());
    tasks::spawn(async move {
        // The write has a tag of RAFT.ONCE, so that it can be repeated if its own outcome is unknown. No user has an
        // empty name.
        let mut name = Some(tasks::random().to_le_bytes());
        let why = loop {
            let mut items = Items::default();
            match &name {
                Some(name) => items.once((undo.db, undo.touch), b"", (name, 1), &undo.arg_slices()),
                None => items.command(undo.db, undo.touch, &undo.arg_slices()),
            }
            let error = match router.run_one(Access::Write, items).await {
                Ok(Outcome::Reply { reply: Reply::Error(error), .. }) => *error,
                Ok(_) => return,
                Err(refusal) => refusal.into(),
            };
            if error.code() == "BUSY" {
                // The tag has remembered this reply.
                name = Some(tasks::random().to_le_bytes());
            }
            let may_retry = match error.code() {
                "UNKNOWN" => name.is_some(),
                // The table of tags is full, so the write goes without one.
                "ERR" if error.text().starts_with("ERR not run") => name.take().is_some(),
                code => PASSING_ERRORS.contains(&code),
            };
            if !may_retry || began.elapsed() > GIVE_BACK_TIMEOUT {
                break error;
            }
            sleep(began.elapsed().clamp(REQUEUE_DELAY, Duration::from_secs(1))).await;
        };
        tracing::warn!(
            "{} could not give back what a client took as it left: {why}",
            undo.row.name
        );
    });
}

/// A client's command, and what its wait needs of the session.
pub struct BlockedCommand {
    /// The command.
    pub command: BlockingCommand,
    /// Its client.
    pub client: Arc<dyn BlockedClient>,
    /// The id of that client.
    pub client_id: u64,
    /// Its address.
    pub addr: String,
    /// The name of its user.
    pub user: Arc<[u8]>,
    /// Whether it uses CLIENT TRACKING.
    pub is_tracking: bool,
    /// What it has written.
    pub position: Position,
    /// Its place in the leader's queues, if its first request has taken one.
    pub queued: Option<Queued>,
}

/// How a wait has ended.
pub struct WaitEnd {
    /// `None` if it was stopped, and the command has not run.
    pub reply: Option<Reply>,
    /// With the position after it, and with ids in the place of `$`.
    pub blocked: BlockedCommand,
    /// Whether it has waited in the queues of another node.
    pub was_remote: bool,
}

/// A wait in progress. It has no timeout of its own.
pub struct KeyWait {
    router: Arc<Router>,
    work: BoxFuture<'static, WaitEnd>,
    stop: watch::Sender<bool>,
}

impl KeyWait {
    /// Begins when it is first awaited.
    #[must_use]
    pub fn new(router: &Arc<Router>, blocked: BlockedCommand) -> Self {
        let (stop, stopped) = watch::channel(false);
        let work = WaitLoop { router: Arc::clone(router), blocked, stopped, was_remote: false }
            .run()
            .boxed();
        Self { router: Arc::clone(router), work, stop }
    }

    /// Waits for its end. It may be cancelled, and called again.
    pub async fn end(&mut self) -> WaitEnd {
        (&mut self.work).await
    }

    /// Lets it end at once, or with the outcome of the command if that is running.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Stops it for a client that has gone. What it gets nevertheless is given back.
    pub fn abandon(mut self) {
        self.stop();
        // Not in the task, or it might be served until that begins.
        let end = tokio::task::unconstrained(self.end()).now_or_never();
        tasks::spawn(async move {
            let WaitEnd { reply, blocked, .. } = match end {
                Some(end) => end,
                None => self.end().await,
            };
            if let Some(undo) = reply.and_then(|reply| blocked.command.undoing(&reply)) {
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
    async fn run(mut self) -> WaitEnd {
        let reply = self.reply().await;
        #[cfg(test)]
        reply.iter().for_each(crate::sim::replies::note_reply);
        WaitEnd { reply, blocked: self.blocked, was_remote: self.was_remote }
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
            // So that CLIENT UNBLOCK finds it while there is no leader.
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
        let (BlockedCommand { command, position, .. }, home) =
            (&self.blocked, self.router.groups.home());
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
            && let Some(Group::Local(local)) =
                router.groups.owner_of_keys(command.row, &command.arg_slices())
            && (local.leads() || command.is_read() && !local.is_stuck())
        {
            return self.queue_here(&local.leader, command).await;
        }
        self.was_remote = true;
        let elsewhere = router.groups.home().env().waiters.elsewhere();
        let _counted = elsewhere.note(self.blocked.client_id, command.clone());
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
        let home = Arc::clone(self.router.groups.home());
        let (user, tracking_id) = (
            Bytes::copy_from_slice(&self.blocked.user),
            self.blocked.is_tracking.then_some(self.blocked.client_id),
        );
        let sending = Delegated::send(&home.client, |ticket| Delegate {
            ticket: ticket.number,
            term: ticket.term,
            node: home.peers().id(),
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
        let home = Arc::clone(self.router.groups.home());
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
            // It may have lost its permissions.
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
        sleep(self.router.groups.peers().wait_timeout()).await;
    }

    /// Runs the command once. `turn` is the group whose leader has given it its turn.
    async fn try_command(&mut self, command: &BlockingCommand, turn: Option<&Group>) -> Outcome {
        if let Err(error) = self.blocked.client.check_permissions(&command.arg_slices()) {
            return error.into();
        }
        self.blocked.client.notify(Progress::Running);
        let items = items_of(&self.waiter(command), self.router.groups.id());
        let position = &mut self.blocked.position;
        let end = match turn.map(Group::client) {
            None => self.router.run(position, Access::Write, &items).await.remove(0),
            Some(client) => {
                let executed = client.write_as(&items, Origin::Turn, Attempts::default()).await;
                executed.map(|Executed { next, mut outcomes }| {
                    client.known().note_answered(next);
                    position.raise(client.group(), next);
                    outcomes.remove(0)
                })
            }
        };
        match end {
            Ok(outcome) => outcome,
            Err(refusal) if refusal.is_passing() => NOT_RUN,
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
        turn: Option<&'a Group>,
    ) -> BoxFuture<'a, Outcome> {
        self.try_command(command, turn).boxed()
    }
}
