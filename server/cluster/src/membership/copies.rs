//! Keeps a copy of a member's directory from acting in the name of that member.
//!
//! Nothing in the files tells a copy from a member that has moved. So a process that starts from them visits the
//! member's address, directly and through each other member. It takes the seat only if it finds itself, or if another
//! member has looked and nobody is there.
//!
//! A copy marks its directory and ends. If it waited instead, it would take the seat at the original's next restart.
//!
//! Invariant: a process that another member calls is not taken for a copy.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use holdfast_raft::types::{Member, NodeId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::visit::Visit;
use crate::error::{OperationError, StartError, refused};
use crate::peers::{Peers, REPLY_TIMEOUT};
use crate::state::marks;

/// An address that is silent for this long has nobody. A member's move takes at most so much longer.
const SILENCE_MAX: Duration = Duration::from_millis(1200);
/// A member that has missed this many probes of all others, although they answer its own, looks for its seat again.
const UNCALLED_PROBES: u32 = 10;
/// A new attempt to reach a member begins after the time of this many probes.
const ATTEMPT_PROBES: u32 = 3;

/// Who answers in the name of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupant {
    Nobody,
    ThisProcess,
    AnotherProcess,
}

/// What one way to the member's address has shown.
struct Finding {
    occupant: Occupant,
    /// The other ways may take until then.
    deadline: Instant,
}

/// Refuses a directory that an earlier start has found to be a copy.
pub(crate) fn refuse_copy(dir: &Path, id: NodeId) -> Result<(), StartError> {
    match marks::copy_mark(dir).exists() {
        true => Err(StartError::Refused(advice(dir, id))),
        false => Ok(()),
    }
}

fn advice(dir: &Path, id: NodeId) -> String {
    format!(
        "{} is a copy of node {id} of a running cluster: another process has answered at that member's \
         address, so this one serves nothing. To make a separate cluster from it, give it its own \
         raft-secret, raft-announce and raft-peers, remove backup-url, and run holdfast-server once with \
         --force-new-cluster yes: see 'A copy of the disks' in docs/operating/backup.md. If it is meant to replace \
         that member, stop the other process for good, delete {} and start again",
        dir.display(),
        marks::copy_mark(dir).display()
    )
}

/// Decides whether this process is its member: at its start, and whenever the members answer it but do not call it.
pub(crate) async fn guard_seat(peers: Arc<Peers>) {
    let seat = &peers.reach().seat;
    let mut addresses = peers.addresses().changes();
    loop {
        let began = Instant::now();
        if !seat.is_in_question() {
            sleep(peers.until_tick(peers.probe_period()) + UNCALLED_PROBES * peers.probe_period())
                .await;
            let reaches_any =
                peers.addresses().ids().into_iter().any(|id| peers.answers_probes(id));
            if seat.was_called_since(began) || !reaches_any {
                continue;
            }
        }
        addresses.mark_unchanged();
        let occupant = tokio::select! {
            biased;
            () = seat.confirmed(), if seat.is_in_question() => continue,
            _ = addresses.changed() => continue,
            occupant = find_occupant(&peers) => occupant,
        };
        if occupant == Occupant::AnotherProcess && !seat.was_called_since(began) {
            break;
        }
        seat.confirm();
    }
    let dir = &peers.options().dir;
    if let Err(error) = marks::note_copy(dir) {
        tracing::warn!("{} could not be marked as a copy: {error}", dir.display());
    }
    seat.lose(advice(dir, peers.id()));
}

/// Waits for as long as no other member can be reached.
async fn find_occupant(peers: &Peers) -> Occupant {
    let ids = peers.addresses().ids();
    if ids == [peers.id()] {
        // The copy of a cluster's only member has nobody to harm.
        return Occupant::Nobody;
    }
    let has_finding = AtomicBool::new(false);
    let look = |id| match id == peers.id() {
        true => look_directly(peers).boxed(),
        false => look_through(peers, id, &has_finding).boxed(),
    };
    let ways: FuturesUnordered<_> = ids.into_iter().map(look).collect();
    let mut findings = ways.filter_map(std::future::ready);
    let Some(Finding { mut occupant, deadline }) = findings.next().await else {
        // Raft has not told the members yet.
        return std::future::pending().await;
    };
    has_finding.store(true, Relaxed);
    while occupant != Occupant::ThisProcess
        && let Ok(Some(finding)) = timeout_at(deadline, findings.next()).await
    {
        if finding.occupant != Occupant::Nobody {
            occupant = finding.occupant;
        }
    }
    occupant
}

/// Reports only another process, because the member's name may stand for this machine here and for another elsewhere.
async fn look_directly(peers: &Peers) -> Option<Finding> {
    let run = run_at(peers, peers.id(), &peers.addresses().of(peers.id())?).await?;
    let deadline = Instant::now() + SILENCE_MAX;
    (run != peers.doubt().run()).then_some(Finding { occupant: Occupant::AnotherProcess, deadline })
}

/// Asks the member `id` until it has looked. If it is down, it is given up once another way `has_finding`.
async fn look_through(peers: &Peers, id: NodeId, has_finding: &AtomicBool) -> Option<Finding> {
    let mut attempts = FuturesUnordered::new();
    loop {
        // Attempts overlap, because one whose first packet was lost takes a second.
        attempts.push(try_through(peers, id));
        match timeout(ATTEMPT_PROBES * peers.probe_period(), attempts.next()).await {
            Ok(Some(Ok(finding))) => return Some(finding),
            Ok(_) if has_finding.load(Relaxed) => return None,
            Ok(_) => sleep(peers.probe_period()).await,
            Err(_) => {}
        }
    }
}

async fn try_through(peers: &Peers, id: NodeId) -> io::Result<Finding> {
    let mut visit = Visit::through(peers, &peers.address_of(id)?).await?;
    let deadline = Instant::now() + SILENCE_MAX;
    peers.reach().seat.expect_answer(deadline);
    let occupant = match timeout_at(deadline, visit.relay()).await {
        Ok(Ok(())) => {
            match timeout(REPLY_TIMEOUT, visit.ask_for_run()).await?? == peers.doubt().run() {
                true => Occupant::ThisProcess,
                false => Occupant::AnotherProcess,
            }
        }
        // An error of any other kind is one of the connection, and not the member's answer.
        Ok(Err(error)) if error.kind() != io::ErrorKind::Other => return Err(error),
        Ok(Err(_)) | Err(_) => Occupant::Nobody,
    };
    Ok(Finding { occupant, deadline })
}

/// The random number of the process that answers at `addr` as the member `id`, if one does.
async fn run_at(peers: &Peers, id: NodeId, addr: &str) -> Option<u64> {
    let visit = Visit::direct(peers, id, addr).await.ok()?;
    timeout(REPLY_TIMEOUT, visit.ask_for_run()).await.ok()?.ok()
}

/// For the leader: refuses to move a member away from an address at which it still answers, unless the same process
/// is at the new one. A copy asks for that if its original was silent while the copy looked for it.
pub(super) async fn check_move(
    peers: &Peers,
    id: NodeId,
    to: &Member,
) -> Result<(), OperationError> {
    let Some(known) = peers.addresses().of(id) else { return Ok(()) };
    if (id == peers.id() || peers.answers_probes(id))
        && let Some(run) = run_at(peers, id, &known).await
        && run_at(peers, id, &to.raft_addr).await != Some(run)
    {
        return Err(refused(format!(
            "node {id} still answers at {known}, and the same process does not answer at {}. If that is a \
             copy, stop it, and do not run RAFT.NODE UPDATE: see 'A copy of the disks' in docs/operating/backup.md",
            to.raft_addr
        )));
    }
    Ok(())
}
