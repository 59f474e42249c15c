//! The production [`Leader`] alone, over a log in memory.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use holdfast_blocking::{BlockedClient, BlockingCommand, Progress, Waiter, WaiterOrigin};
use holdfast_engine::command::Args;
use holdfast_engine::context::Touch;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_engine::{CommandError, Reply};
use holdfast_raft::sim::TempDir;
use holdfast_raft::types::LeaderId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::active::{Leader, WouldBlock};
use super::admission::LogRoom;
use super::log::{Confirmation, Log};
use super::uncommitted::Uncommitted;
use crate::entry::batch::{DecodedBatch, Items};
use crate::entry::outcome::{NOT_RUN, Outcome, Refusal};
use crate::entry::tickets::SequenceState;
use crate::protocol::requests::Origin;
use crate::state::applied::Applied;
use crate::state::commits::Rest;
use crate::state::snapshot::Store;
use crate::state::tenure::{Size, Tenure};
use crate::tests::bare;

const NOW: ClockMillis = ClockMillis(1000);
const A_WHILE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct MemoryLog {
    unconfirmed: Mutex<Vec<oneshot::Sender<()>>>,
}

impl Log for MemoryLog {
    fn room(&self) -> Result<LogRoom, Refusal> {
        Ok(LogRoom::Enough)
    }

    fn confirm(self: Arc<Self>, _: u64) -> Confirmation {
        let (confirm, confirmed) = oneshot::channel();
        self.unconfirmed.lock().push(confirm);
        confirmed.map(|confirmed| confirmed.map_err(|_| Refusal::NotLeader)).boxed()
    }

    fn has_survived(&self, _: u64, _: u64) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

struct Rig {
    leader: Leader,
    log: Arc<MemoryLog>,
    _dir: TempDir,
}

impl Rig {
    fn new() -> Self {
        let id = LeaderId { term: 2, node_id: 1 };
        let applied = Arc::<Applied>::default();
        applied.role.elect(id);
        applied.clock.take_over(id, NOW, 0);
        let log = Arc::<MemoryLog>::default();
        let dir = TempDir::new();
        let leader = Leader {
            env: bare(),
            access: Arc::clone(&applied.access),
            snapshots: Store::open(dir.path()).expect("snapshots"),
            tickets: Arc::default(),
            given_up: Arc::default(),
            brake: Arc::default(),
            tenure: Arc::new(Tenure::new(id, Arc::clone(&applied.role), (0, 0), NOW)),
            log: Arc::clone(&log) as _,
            applied,
        };
        leader.env.engine.keyspace().use_log();
        Self { leader, log, _dir: dir }
    }

    fn try_run(&self, lines: &[&str]) -> Result<Uncommitted, WouldBlock> {
        self.run_in(&mut None, lines)
    }

    fn run_in(
        &self,
        sequence: &mut Option<SequenceState>,
        lines: &[&str],
    ) -> Result<Uncommitted, WouldBlock> {
        let mut items = Items::default();
        for line in lines {
            items.command(
                DbIndex(0),
                Touch::Counts,
                &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
            );
        }
        let mut batch = DecodedBatch::new(items.bytes(), None).expect("a batch");
        batch.sequence = sequence.take();
        let ran = self.leader.run(&mut batch, Origin::Client, None);
        *sequence = batch.sequence;
        ran
    }

    fn run(&self, lines: &[&str]) -> Uncommitted {
        self.try_run(lines).expect("no would_block")
    }

    /// Commits an entry with the next `count` records.
    fn commit(&self, count: usize) {
        let cut = self.leader.tenure.cut(NOW, Size { count, len: usize::MAX });
        assert_eq!(cut.records.len(), count);
        self.leader.tenure.commit(cut.mark.first + count as u64);
    }

    fn confirm(&self) {
        self.log.unconfirmed.lock().drain(..).for_each(|confirm| _ = confirm.send(()));
    }
}

async fn is_held(reply: impl Future) -> bool {
    timeout(A_WHILE, reply).await.is_err()
}

/// The outcomes without their statistics.
async fn released(ran: Uncommitted) -> Result<Vec<Outcome>, Refusal> {
    let plain = |outcome| match outcome {
        Outcome::Reply { reply, .. } => reply.into(),
        other => other,
    };
    Ok(timeout(A_WHILE, ran).await.expect("no wait")?.into_iter().map(plain).collect())
}

#[tokio::test(start_paused = true)]
async fn a_write_is_answered_at_its_own_commit_or_is_unknown() {
    let rig = Rig::new();
    let began = Instant::now();
    let [mut first, mut second] = ["set a 1", "set b 2"].map(|line| rig.run(&[line]));
    assert!(is_held(&mut first).await);
    rig.commit(1);
    assert_eq!(released(first).await, Ok(vec![Reply::Ok.into()]));
    assert!(is_held(&mut second).await);
    let limit = rig.leader.env.settings.wait_timeout();
    assert_eq!(timeout(2 * limit, second).await, Ok(Err(Refusal::Unknown)));
    assert_eq!(began.elapsed().as_secs(), limit.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_read_needs_what_it_has_seen_and_a_later_confirmation() {
    let rig = Rig::new();
    let one = || Ok(vec![Reply::bulk(b"1").into()]);
    rig.run(&["set a 1"]);
    let mut confirmed = rig.run(&["get a"]);
    rig.confirm();
    let mut unconfirmed = rig.run(&["get a"]);
    assert!(is_held(&mut confirmed).await);
    rig.commit(1);
    assert_eq!(released(confirmed).await, one());
    assert!(is_held(&mut unconfirmed).await, "that record is older than the read");
    rig.run(&["set a 2"]);
    rig.commit(1);
    assert_eq!(released(unconfirmed).await, one());
}

#[tokio::test(start_paused = true)]
async fn what_changes_nothing_waits_for_its_keys_and_its_script() {
    const SCRIPT: &str = "eval return(redis.call('exists',ARGV[1])) 0";
    let rig = Rig::new();
    rig.run(&[&format!("{SCRIPT} b")]);
    rig.run(&["set a 1"]);
    let [mut own, mut other] = ["a", "b"].map(|key| rig.run(&[&format!("{SCRIPT} {key}")]));
    let unrelated = rig.run(&["del b"]);
    rig.confirm();
    assert_eq!(released(unrelated).await, Ok(vec![Reply::Integer(0).into()]));
    assert!(is_held(&mut other).await, "other members lack the script");
    rig.commit(1);
    assert_eq!(released(other).await, Ok(vec![Reply::Integer(0).into()]));
    assert!(is_held(&mut own).await);
    rig.commit(1);
    assert_eq!(released(own).await, Ok(vec![Reply::Integer(1).into()]));
}

#[tokio::test(start_paused = true)]
async fn what_changes_nothing_is_not_confirmed_by_an_older_record() {
    let rig = Rig::new();
    rig.run(&["set a 1"]);
    let mut unconfirmed = rig.run(&["del b"]);
    rig.commit(1);
    assert!(is_held(&mut unconfirmed).await);
}

#[tokio::test(start_paused = true)]
async fn what_changes_nothing_runs_again_with_a_lost_write_of_its_sequence() {
    let rig = Rig::new();
    let sequence = &mut Some(SequenceState::new(rig.leader.tenure.leader.term));
    let batches = ["set a 1", "del b"].map(|line| rig.run_in(sequence, &[line]).expect("it runs"));
    rig.confirm();
    rig.leader.tenure.end(Rest::Lost);
    for batch in batches {
        assert_eq!(released(batch).await, Err(Refusal::NotLeader));
    }
}

struct Patient;

impl BlockedClient for Patient {
    fn is_waiting(&self) -> bool {
        true
    }

    fn check_permissions(&self, _: Args<'_>) -> Result<(), CommandError> {
        Ok(())
    }

    fn notify(&self, _: Progress<'_>) {}
}

#[tokio::test(start_paused = true)]
async fn a_waiter_is_served_within_the_push_and_answered_at_its_commit() {
    let rig = Rig::new();
    let env = &rig.leader.env;
    assert!(rig.run(&["blpop jobs 0"]).wait().is_some());
    let row = env.engine.table().find(b"blpop").expect("a command");
    let args = ["blpop", "jobs", "0"].map(Vec::from).into();
    let command = BlockingCommand { row, args, db: DbIndex(0), touch: Touch::Counts };
    let origin = WaiterOrigin::Local { client: Arc::new(Patient), is_tracking: false };
    let (mut place, _) =
        env.waiters.park(Waiter { command, client_id: 1, origin }, &env.engine, NOW);

    let pushed = rig.run(&["rpush jobs first", "llen jobs"]);
    rig.commit(1);
    assert!(is_held(&mut place.reply).await);
    rig.commit(1);
    assert_eq!(released(pushed).await, Ok([1, 0].map(|len| Reply::Integer(len).into()).into()));
    let served = (&mut place.reply).await.expect("a reply");
    assert_eq!(served.reply, Reply::Array(vec![Reply::bulk(b"jobs"), Reply::bulk(b"first")]));
}

/// Every pipeline of five reads and writes, in every division into batches, with every prefix of its records surviving.
#[tokio::test(start_paused = true)]
async fn a_deposal_cuts_the_replies_behind_the_last_record_that_survives() {
    const LEN: usize = 5;
    for (writes, breaks) in (0u32..1 << LEN)
        .flat_map(|writes| (0u32..1 << (LEN - 1)).map(move |breaks| (writes, breaks)))
    {
        let places: Vec<usize> = (0..LEN).collect();
        let is_write = |nth: usize| writes >> nth & 1 == 1;
        let count_after = |nth: usize| (0..=nth).filter(|nth| is_write(*nth)).count();
        for kept in 0..=count_after(LEN - 1) {
            let rig = Rig::new();
            let run = |batch: &[usize]| {
                let lines: Vec<_> = batch
                    .iter()
                    .map(|nth| if is_write(*nth) { "rpush n x" } else { "llen n" })
                    .collect();
                (batch.len(), rig.run(&lines))
            };
            let batches: Vec<_> =
                places.chunk_by(|nth, _| breaks >> nth & 1 == 0).map(run).collect();
            rig.commit(kept);
            rig.leader.tenure.end(Rest::Lost);
            rig.log.unconfirmed.lock().clear();
            let mut outcomes = Vec::new();
            for (count, ran) in batches {
                outcomes.extend(released(ran).await.unwrap_or_else(|refusal| {
                    assert_eq!(refusal, Refusal::NotLeader);
                    vec![NOT_RUN; count]
                }));
            }
            let answered = outcomes.iter().take_while(|outcome| outcome.is_over()).count();
            let expected = |nth| {
                if nth < answered {
                    Reply::Integer(count_after(nth) as i64).into()
                } else {
                    NOT_RUN
                }
            };
            let case = format!("writes {writes:b}, breaks {breaks:b}, {kept} kept");
            assert_eq!(outcomes, (0..LEN).map(expected).collect::<Vec<_>>(), "{case}");
            assert_eq!(answered.checked_sub(1).map_or(0, count_after), kept, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_leaves_the_outcome_unknown_and_nothing_runs_after_it() {
    let rig = Rig::new();
    let ran = rig.run(&["set a 1"]);
    rig.leader.tenure.end(Rest::Unknown);
    assert_eq!(released(ran).await, Err(Refusal::Unknown));
    assert_eq!(rig.try_run(&["set a 2"]).err(), Some(Refusal::NotLeader.into()));
}

#[tokio::test(start_paused = true)]
async fn nothing_runs_beside_a_barrier() {
    let rig = Rig::new();
    let barrier = rig.leader.access.exclude().await;
    assert_eq!(rig.try_run(&["set a 1"]).err(), Some(WouldBlock::Barrier));
    drop(barrier);
    assert!(rig.try_run(&["set a 1"]).is_ok());
}
