//! Tests of a group, with entries in orders that real clusters seldom produce.

use std::sync::Arc;

use holdfast_engine::Reply;
use holdfast_engine::across::Loan;
use holdfast_engine::context::Touch;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_raft::sim::TempDir;
use holdfast_raft::types::{Batch, Entry, LeaderId, LogId};
use openraft::EntryPayload;

use super::StateMachine;
use crate::entry::action::{Action, Answer, Attempt, Commit, Votes};
use crate::entry::batch::{self, Header, Items};
use crate::entry::codec::Wire;
use crate::entry::outcome::{Outcome, RetryReason};
use crate::entry::record::{Kind, Record, RecordRange};
use crate::state::snapshot::Store;
use crate::tests::bare;

/// The slots of the keys `b` and `c`, and those of `a`.
const LOW: SlotRange = SlotRange { first: 0, end: 8192 };
const HIGH: SlotRange = SlotRange { first: 8192, end: 16_384 };

const ATTEMPT: Attempt = Attempt { id: 7, coordinator: 1, epoch: 0, patience_ms: 1 };

struct Group {
    machine: StateMachine,
    now_ms: i64,
    instruction_limit: u64,
    _dir: TempDir,
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

impl Group {
    fn new(slots: SlotRange) -> Self {
        let dir = TempDir::new();
        let machine =
            StateMachine::new(bare(), Arc::default(), Store::open(dir.path()).expect("snapshots"));
        machine.node.engine().keyspace().set_slots(slots);
        Self { machine, now_ms: 1, instruction_limit: 0, _dir: dir }
    }

    fn apply(&mut self, items: &Items) -> Vec<Outcome> {
        let header = Header {
            protocol: 1,
            stamp: ClockMillis(self.now_ms),
            lag_ms: None,
            seed: 1,
            instruction_limit: self.instruction_limit,
        };
        let log_id = LogId {
            leader_id: LeaderId { term: 1, node_id: 1 },
            index: self.machine.applied.next_index(),
        };
        let payload = EntryPayload::Normal(Batch(batch::encode(header, [items].into_iter())));
        self.machine.apply_entry(Entry { log_id, payload }, true).expect("applying")
    }

    /// Runs a pipeline. Returns how its last command ends.
    fn run(&mut self, lines: &[&str]) -> Result<Reply, RetryReason> {
        let mut items = Items::default();
        lines.iter().for_each(|line| items.command(DbIndex(0), Touch::No, &words(line)));
        match self.apply(&items).pop() {
            Some(Outcome::Reply { reply, .. }) => Ok(reply),
            Some(Outcome::NotExecuted(bounce)) => Err(bounce),
            other => panic!("{other:?}"),
        }
    }

    fn act(&mut self, action: &Action, line: &str) -> Answer {
        let mut items = Items::default();
        items.across(Touch::No, &action.encoded(), &[(DbIndex(0), &words(line))], &[]);
        Answer::of(&self.apply(&items)[0]).expect("an answer")
    }

    /// Prepares a command, and lends `b`. Returns the action that decides.
    fn prepare(&mut self, line: &str) -> Action {
        let lends = vec![Loan { db: DbIndex(0), key: "b".into(), record: "".into() }];
        let prepare = Action::Prepare { attempt: ATTEMPT, slots: LOW, lends };
        let Answer::Prepared { loans, token } = self.act(&prepare, line) else {
            panic!("prepared")
        };
        let votes = Votes { groups: vec![(0, LOW)], loans, token, tag: None };
        Action::Decide { attempt: ATTEMPT, slots: HIGH, votes }
    }

    fn ask(&mut self) -> Option<Commit> {
        let ask = Action::Ask { attempt: ATTEMPT, group: 0, offset: 0 };
        let Answer::Decision { commit } = self.act(&ask, "ping") else { panic!("a decision") };
        commit
    }

    fn finish(&mut self, commit: Option<Commit>) -> Answer {
        self.act(&Action::Finish { id: ATTEMPT.id, commit }, "ping")
    }
}

#[test]
fn a_bounced_command_takes_the_rest_of_its_pipeline_along() {
    let mut low = Group::new(LOW);
    assert_eq!(low.run(&["incr b", "mset a 5 b 5", "incr b"]), Err(RetryReason::Moved));
    assert_eq!(low.run(&["flushall"]), Err(RetryReason::Moved));
    assert_eq!(low.run(&["incr b"]), Ok(Reply::Integer(2)));
    low.prepare("ping");
    assert_eq!(low.run(&["incr {b}other"]), Err(RetryReason::Locked));
    assert_eq!(low.run(&["incr c"]), Ok(Reply::Integer(1)));
}

#[test]
fn a_decision_that_comes_after_the_question_does_nothing() {
    let (mut low, mut high) = (Group::new(LOW), Group::new(HIGH));
    let decide = low.prepare("incr c");
    low.finish(high.ask());
    assert_eq!(high.act(&decide, "incr a"), Answer::Outdated { epoch: 1 });
    assert_eq!(low.run(&["exists c"]), Ok(Reply::Integer(0)));
    assert_eq!(high.run(&["exists a"]), Ok(Reply::Integer(0)));
}

#[test]
fn a_late_commit_runs_once_and_at_the_time_of_its_prepare() {
    let (mut low, mut high) = (Group::new(LOW), Group::new(HIGH));
    assert_eq!(low.run(&["set c 1 px 10"]), Ok(Reply::Ok));
    high.act(&low.prepare("persist c"), "incr a");
    low.now_ms += 1000;
    low.apply(&Items::default());
    assert!(matches!(low.finish(high.ask()), Answer::Finished { .. }));
    assert_eq!(low.finish(high.ask()), Answer::Done);
    assert_eq!(low.run(&["incr c"]), Ok(Reply::Integer(2)));
}

#[test]
fn a_key_keeps_its_time_to_live_between_groups_an_hour_apart() {
    let (mut low, mut high) = (Group::new(LOW), Group::new(HIGH));
    high.now_ms += 3_600_000;
    assert_eq!(low.run(&["set b 1 px 500"]), Ok(Reply::Ok));
    high.act(&low.prepare("ping"), "rename b a");
    low.finish(high.ask());
    assert_eq!(high.run(&["pttl a"]), Ok(Reply::Integer(500)));
    assert_eq!(low.run(&["exists b"]), Ok(Reply::Integer(0)));
}

#[test]
fn entries_are_replayed_by_the_rules_of_the_release_that_wrote_them() {
    const GARBAGE: &str =
        "eval for\ti=1,1200\tdo\tlocal\ts=string.rep('x',20000)..i\tend\tredis.call('set','g',1) 0";
    for (instruction_limit, kept) in [(1_000_000_000, 4), (100_000_000, 0)] {
        let mut group = Group { instruction_limit, ..Group::new(SlotRange::ALL) };
        let limits = group.machine.node.engine().keyspace().limits();
        assert!(limits.set("lua_memory_limit", 8 << 20) && limits.set("lua_counts_allocations", 1));
        let by_script = "eval redis.call('delex','b','ifdne','0000000000000000') 0";
        group
            .run(&["mset a 1 b 1 c 1", "delex a ifdne 0000000000000000", by_script, GARBAGE])
            .expect("run");
        let (mut items, step) = (Items::default(), words("delex c ifdne 0000000000000000"));
        items.transaction(DbIndex(0), Touch::No, &[(DbIndex(0), &step[..])], &[]);
        group.apply(&items);
        assert_eq!(group.run(&["exists a b c g"]), Ok(Reply::Integer(kept)));
    }
}

#[test]
fn a_damaged_record_or_one_of_an_unknown_kind_is_named_and_not_skipped() {
    let damaged = Record::encode(Kind::Calls, 1, |out| out.extend(b"no calls at all"));
    let unknown = [&[200], &damaged[1..]].concat();
    for (record, why) in [(damaged, "it is damaged"), (unknown, "unknown to this release")] {
        let mut group = Group::new(SlotRange::ALL);
        let mark = RecordRange { term: 1, first: 0, floor: ClockMillis(1), count: 1 };
        let bytes =
            batch::encode_with(Header::at(ClockMillis(1)), Some((mark, &[record])), [].iter());
        let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index: 0 };
        let entry = Entry { log_id, payload: EntryPayload::Normal(Batch(bytes)) };
        let error = group.machine.apply_entry(entry, false).expect_err("an error").to_string();
        assert!(error.contains("record 1 in entry 0") && error.contains(why), "{error}");
        assert_eq!(group.machine.applied.next_index(), 0);
    }
}

#[test]
fn the_backup_of_a_merged_group_holds_up_no_command() {
    let mut group = Group::new(LOW);
    group.machine.node.engine().keyspace().set_shifted_slots(1, SlotRange::ALL);
    group.apply(&Action::Freeze { attempt: ATTEMPT, slots: SlotRange::ALL }.items());
    assert_eq!(group.machine.applied.ledger().prepared.len(), 1);
    assert_eq!(group.run(&["set a 1"]), Ok(Reply::Ok));
}
