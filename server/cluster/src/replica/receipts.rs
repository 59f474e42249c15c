//! Asks the other members about records that this replica has skipped with a snapshot, see `state::receipts`.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Replica;
use crate::entry::record::Answers;
use crate::entry::tickets::Ticket;
use crate::protocol::requests::{GetLastRecord, GetReceipts};
use crate::protocol::rpc::Rpc;

/// A member that does not answer is asked again for this long, because it may be the only one that knows.
const ASK_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(1);

/// Asks until a member knows something, or all have answered. Returns the replies of the last round.
async fn ask<Q: Rpc>(
    replica: &Replica,
    request: &Q,
    is_found: impl Fn(&Q::Reply) -> bool,
) -> Vec<Q::Reply> {
    let began = Instant::now();
    loop {
        let members = replica.running().map_or(0, |running| running.voters().1.len());
        let replies = replica.call_others(request).await;
        if replies.iter().any(&is_found)
            || replies.len() + 1 >= members
            || began.elapsed() > ASK_TIMEOUT
        {
            return replies;
        }
        sleep(RETRY).await;
    }
}

/// The answers that the other members have for a ticket of this node. Several may have the same.
pub(crate) async fn of_ticket(replica: &Replica, ticket: Ticket) -> Vec<Answers> {
    ask(replica, &GetReceipts { ticket: ticket.number }, |found| !found.is_empty()).await.concat()
}

/// Whether another member has applied the record with this number from this term.
pub(crate) async fn has_survived(replica: &Replica, term: u64, record: u64) -> bool {
    let has_it = |last: &u64| *last >= record;
    ask(replica, &GetLastRecord { term }, has_it).await.iter().any(has_it)
}

/// Forgets the receipts for entries that all other members have applied.
pub(crate) fn forget_unneeded(replica: &Replica) {
    let peers = replica.peers();
    let others = peers.addresses().ids().into_iter().filter(|id| *id != peers.id());
    let applied =
        others.map(|id| peers.reach().vitals(id, |vitals| vitals.next_index).unwrap_or(0));
    let next = applied.min().unwrap_or(u64::MAX);
    replica.applied().receipts().forget_below(next);
}
