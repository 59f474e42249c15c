//! Blocking commands with several groups. They wait for *turns* in the queues of their keys' leaders.

mod parked;
pub(crate) mod remote;
pub(crate) mod turns;

use futures_util::FutureExt;
use futures_util::future::{select_all, try_join_all};
use holdfast_blocking::{BlockingCommand, Progress, Served};
use holdfast_engine::command::Args;
use holdfast_engine::handler::{Command, Spread};

use self::parked::{Parked, QueueEvent};
use self::turns::wait_for_slot;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::groups::local::Group;
use crate::groups::table::Groups;
use crate::protocol::message::Park;
use crate::request::router::WaitingClient;

/// Where a blocking command on keys of several groups waits: each group that may serve it, with the command
/// for that group's keys. `None` if an owner is not known.
fn queues_of(groups: &Groups, row: &Command, args: Args<'_>) -> Option<Vec<Queue>> {
    let (map, mut keys) = (groups.map(), Vec::new());
    row.each_named_key(args, |key| keys.push(key));
    if row.spread != Spread::AnyKey {
        // A move waits only for its source.
        let (source, mut alone) =
            (keys.first()?, args.iter().map(|arg| arg.to_vec()).collect::<Vec<_>>());
        let _ = row.each_key(args, |index, _| alone[index] = source.to_vec());
        return Some(vec![(map.owner(groups.slot_of(source))?.group.clone(), alone)]);
    }
    let queues = map.routes().iter().filter_map(|route| {
        let owns = |key: &[u8]| route.view.slots.contains(groups.slot_of(key));
        let queue = || (route.group.clone(), row.narrowed(args, |_, key| owns(key)));
        keys.iter().any(|key| owns(key)).then(queue)
    });
    (map.is_complete() && !keys.is_empty()).then(|| queues.collect())
}

/// A group, and the command that waits at its leader.
type Queue = (Group, Vec<Vec<u8>>);

async fn unless_stopped<T>(
    wait: &mut dyn WaitingClient,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = wait.stopped() => None,
        result = work => Some(result),
    }
}

/// Runs a command whenever its turn comes at a leader. `None` if it was stopped, or has lost its place.
pub(super) async fn take_turns(
    groups: &Groups,
    wait: &mut dyn WaitingClient,
    command: &BlockingCommand,
) -> Option<Served> {
    let args = command.arg_slices();
    let queues = match groups.owner_of_keys(command.row, &args) {
        Some(group) => vec![(group, command.args.clone())],
        None => queues_of(groups, command.row, &args)?,
    };
    let placing = queues.iter().map(|(group, args)| {
        let park = Park { db: command.db, addr: wait.addr().to_owned(), args: args.clone() };
        Parked::at_leader(group.client(), groups.peers(), park).boxed()
    });
    let placing = try_join_all(placing);
    let mut places = unless_stopped(wait, placing).await?.ok()?;
    // CLIENT LIST shows the client as blocked from here on. A client that blocks after that must
    // be served after it, so it needs its place in the queue first.
    wait.notify(Progress::Queued);
    loop {
        let events: Vec<_> = places.iter_mut().map(|place| place.next().boxed()).collect();
        let (QueueEvent::Turn, nth, _) = unless_stopped(wait, select_all(events)).await? else {
            return None;
        };
        // For a read, and for a command on keys of several groups, a turn is only a hint.
        let (group, queued) = &queues[nth];
        let turn = (*queued == command.args && !command.is_read()).then_some(group);
        places[nth].waits_on(match wait.send(command, turn.map(|group| group.client())).await {
            Outcome::Reply { reply, took_us, .. } => return Some(Served { reply, took_us }),
            Outcome::Wait(wait) => wait,
            Outcome::NotExecuted(RetryReason::Locked) => wait_for_slot(groups.home().clock()),
            _ => return None,
        });
        wait.notify(Progress::StillWaiting);
    }
}
