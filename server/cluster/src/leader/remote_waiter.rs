//! Keeps the place of a command whose client is on another member.

use std::sync::Arc;
use std::time::Duration;

use holdfast_blocking::{BlockingCommand, Waiter, WaiterOrigin};
use holdfast_engine::command::Flags;
use holdfast_engine::context::Touch;
use holdfast_engine::effects::Wait;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::Leader;
use crate::entry::outcome::Refusal;
use crate::protocol::message::{Park, Response};

/// A member that was told of a turn must answer within this time. Otherwise its client loses its place.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// Queues a command until its wait is over. `send` tells its member of its place and its turns. `reports` brings the
/// result of each turn: how the command goes on waiting, or `None` at any time if it is over.
pub(crate) async fn keep_place(
    leader: Arc<Leader>,
    Park { db, args, .. }: Park,
    send: impl Fn(Response),
    mut reports: mpsc::UnboundedReceiver<Option<Wait>>,
) {
    let (replica, slices) = (leader.replica(), args.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let row = replica
        .engine()
        .table()
        .row_of(&slices)
        .filter(|row| row.accepts(args.len()) && row.flags.has(Flags::BLOCKING));
    let Some(row) = row.filter(|_| replica.leads()) else {
        return send(Response::Refused(Refusal::NotLeader));
    };
    let (command, (sender, mut turns)) =
        (BlockingCommand { row, args, db, touch: Touch::Counts }, mpsc::unbounded_channel());
    let mut place = leader.enqueue(Waiter {
        command,
        client_id: replica.env().new_client_id(),
        origin: WaiterOrigin::Remote(sender),
    });
    send(Response::Placed);
    let mut turn = None::<oneshot::Sender<_>>;
    loop {
        tokio::select! {
            biased;
            report = reports.recv() => {
                let wait = report.flatten();
                if let Some(turn) = turn.take() {
                    let _ = turn.send(wait);
                }
                if wait.is_none() {
                    return;
                }
            }
            reply = &mut place.reply => {
                if reply.is_err() {
                    send(Response::Refused(Refusal::NotLeader));
                }
                return;
            }
            Some(next) = turns.recv(), if turn.is_none() => {
                turn = Some(next);
                send(Response::Turn);
            }
            () = sleep(TURN_TIMEOUT), if turn.is_some() => return send(Response::Refused(Refusal::Unknown)),
        }
    }
}
