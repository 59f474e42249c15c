//! Runs openraft's own test suite on our log store and state machine, and applies single entries.

use std::sync::Arc;

use holdfast_commands::{FAMILIES, table};
use holdfast_config::Config;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::engine::Engine;
use holdfast_engine::handler::{Command, CommandTable, Renamed};
use holdfast_engine::time::{ClockMillis, DbIndex};
use holdfast_raft::log::LogStore;
use holdfast_raft::peers::versions::OURS;
use holdfast_raft::sim::TempDir;
use holdfast_raft::types::{Batch, Entry, LeaderId, LogId};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};

use crate::entry::batch::{self, Header, Items, StepArgs};
use crate::entry::config::TypeConfig;
use crate::entry::outcome::Outcome;
use crate::entry::tickets::{Ticket, Tickets, WriteOutcome};
use crate::host::{Environment, Host};
use crate::machine::StateMachine;
use crate::state::applied::Applied;
use crate::state::snapshot::Store;
use crate::testing::StubHost;

/// A node without clients.
struct Bare;

impl StubHost for Bare {}

/// An environment with the default settings.
pub(crate) fn environment(engine: impl Into<Arc<Engine>>, host: Arc<dyn Host>) -> Environment {
    let (waiters, pause) = Default::default();
    Environment {
        engine: engine.into(),
        waiters,
        pause,
        clients: tokio::sync::watch::channel(0).1,
        settings: (&Config::default()).into(),
        counter: None,
        host,
    }
}

pub(crate) fn bare() -> Arc<Environment> {
    Arc::new(environment(Engine::new(table(), 16, 1), Arc::new(Bare)))
}

struct Build;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Build {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new();
        let log = LogStore::open(&dir.path().join("log")).expect("a log");
        let snapshots = Store::open(&dir.path().join("snapshots")).expect("snapshots");
        let machine = StateMachine::new(bare(), Arc::new(Applied::default()), snapshots);
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn openrafts_own_suite_passes() {
    Suite::test_all(Build).await.expect("the suite");
}

/// A node of the next release. It has one command more, which does what INCR does.
fn bare_of_next_release() -> Arc<Environment> {
    let incr = table().find(b"incr").expect("a command");
    let next = Command { name: "next", protocol: NEXT, ..*incr };
    let rows: &'static [Command] = Vec::leak(vec![next]);
    let families = FAMILIES.iter().chain([&rows]);
    let table: &'static CommandTable =
        Box::leak(Box::new(CommandTable::new(families, &Renamed::new())));
    Arc::new(environment(Engine::new(table, 16, 1), Arc::new(Bare)))
}

/// The version of the protocol that the next release speaks, and this one does not.
const NEXT: u8 = OURS.newest + 1;

fn command(index: u64, protocol: u8, fill: impl FnOnce(&mut Items)) -> Entry {
    let mut items = Items::default();
    fill(&mut items);
    let header =
        Header { protocol, stamp: ClockMillis(1), lag_ms: None, seed: 1, instruction_limit: 0 };
    let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
    let batch = Batch(batch::encode(header, [&items].into_iter()));
    Entry { log_id, payload: EntryPayload::Normal(batch) }
}

/// While members of two releases apply one log, a command of the newer one does nothing on any of
/// them, not even inside a script or a transaction.
#[test]
fn members_of_two_releases_stay_alike() {
    let dirs = [TempDir::new(), TempDir::new()];
    let machine = |place: usize, node: Arc<Environment>| {
        let snapshots = Store::open(dirs[place].path()).expect("snapshots");
        StateMachine::new(node, Arc::new(Applied::default()), snapshots)
    };
    let mut ours = machine(0, bare());
    let mut theirs = machine(1, bare_of_next_release()).speaking(NEXT);
    let (db, touch) = (DbIndex(0), Touch::Counts);
    let script = b"local told = redis.pcall('next', 'n') redis.call('set', 'told', told.err)";
    let steps: &[StepArgs<'_>] = &[(db, &[b"set", b"t", b"1"]), (db, &[b"next", b"n"])];
    let entries = [
        command(0, OURS.newest, |items| items.command(db, touch, &[b"next", b"n"])),
        command(1, OURS.newest, |items| items.command(db, touch, &[b"eval", script, b"0"])),
        command(2, OURS.newest, |items| items.transaction(db, touch, steps, &[])),
        command(3, OURS.newest, |items| items.command(db, touch, &[b"set", b"k", b"v"])),
        command(4, OURS.newest, |items| {
            items.command(db, touch, &[b"exists", b"told", b"k", b"t", b"n"]);
        }),
    ];
    let mut last = Vec::new();
    for entry in entries {
        assert_eq!((ours.too_new(&entry), theirs.too_new(&entry)), (None, None));
        let told = ours.apply_entry(entry.clone(), true).expect("applying");
        assert_eq!(told, theirs.apply_entry(entry, true).expect("applying"));
        last = told;
    }
    assert_eq!(integers(last), [2], "the script and SET have written, and nothing else");
    let digest =
        |machine: &StateMachine| machine.node.engine().keyspace().content_digest(ClockMillis(1));
    assert_eq!(digest(&ours), digest(&theirs));
    // Once every member knows it, the command works.
    let entry = command(5, NEXT, |items| items.command(db, touch, &[b"next", b"n"]));
    assert_eq!(ours.too_new(&entry), Some(NEXT));
    assert_eq!(integers(theirs.apply_entry(entry, true).expect("applying")), [1]);
    assert_eq!(theirs.applied.protocol(), NEXT, "later entries have this version, too");
}

/// An entry of `term` with two increments. They come with the ticket `number` for `ticket_term`.
fn increments(index: u64, term: u64, number: u64, ticket_term: u64) -> Entry {
    let mut items = Items::default();
    for _ in 0..2 {
        items.command(DbIndex(0), Touch::Counts, &[b"incr", b"n"]);
    }
    let items = items.with_ticket(Ticket { number, term: ticket_term });
    let header =
        Header { protocol: 1, stamp: ClockMillis(1), lag_ms: None, seed: 1, instruction_limit: 0 };
    let log_id = LogId { leader_id: LeaderId { term, node_id: 1 }, index };
    let batch = Batch(batch::encode(header, [&items].into_iter()));
    Entry { log_id, payload: EntryPayload::Normal(batch) }
}

fn integers(outcomes: Vec<Outcome>) -> Vec<i64> {
    let integer = |outcome| match outcome {
        Outcome::Reply { reply: Reply::Integer(number), .. } => number,
        other => panic!("{other:?}"),
    };
    outcomes.into_iter().map(integer).collect()
}

/// A leader that hung may find a request of its former term in its queue after it was elected
/// again. By then the request may have run through another leader.
#[test]
fn a_group_runs_only_in_the_term_of_its_ticket() {
    let dir = TempDir::new();
    let snapshots = Store::open(dir.path()).expect("snapshots");
    let tickets = Arc::new(Tickets::default());
    let mut machine = StateMachine::new(bare(), Arc::new(Applied::default()), snapshots)
        .telling(Arc::clone(&tickets));
    let mut apply = |entry, answers| machine.apply_entry(entry, answers).expect("applying");
    let (ours, late) = (tickets.open(), tickets.open());
    // Nobody asks for the outcomes of the entry, so they are kept for the client of this node.
    assert_eq!(apply(increments(1, 3, ours.number, 3), false), []);
    let WriteOutcome::Ran(2, outcomes) = ours.outcome() else { panic!("it ran") };
    assert_eq!(integers(outcomes), [1, 2]);
    assert_eq!(apply(increments(2, 5, late.number, 3), true), []);
    assert!(matches!(late.outcome(), WriteOutcome::Open), "it can be proposed again");
    assert_eq!(integers(apply(increments(3, 5, late.number, 5), true)), [3, 4]);
    assert!(matches!(late.outcome(), WriteOutcome::Lost), "the leader's answer has them");
}
