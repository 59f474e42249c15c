//! Keeps the place of a command that its own member sends when its turn comes.

use std::sync::Arc;

use holdfast_blocking::{Waiter, WaiterOrigin};
use holdfast_engine::effects::Wait;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::turns::TURN_TIMEOUT;
use crate::entry::outcome::Refusal;
use crate::leader::LeaderHandle;
use crate::leader::waiter::blocking_command;
use crate::protocol::message::{Park, Response};

/// Queues a command until its wait is over. `send` tells its member of its place and its turns. `reports` brings the
/// result of each turn: how the command goes on waiting, or `None` at any time if it is over.
pub(crate) async fn keep_place(
    leader: Arc<LeaderHandle>,
    Park { db, args, .. }: Park,
    send: impl Fn(Response),
    mut reports: mpsc::UnboundedReceiver<Option<Wait>>,
) {
    let replica = leader.replica();
    let Some(command) = blocking_command(replica, db, args).filter(|_| replica.leads()) else {
        return send(Response::Refused(Refusal::NotLeader));
    };
    let (sender, mut turns) = mpsc::unbounded_channel();
    let mut place = leader.enqueue(Waiter {
        command,
        client_id: replica.env().new_client_id(),
        origin: WaiterOrigin::Parked(sender),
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
