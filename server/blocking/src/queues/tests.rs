//! At which of its keys a command waits.

use holdfast_engine::context::Touch;
use tokio::sync::mpsc;
use tokio::sync::oneshot::error::TryRecvError;

use super::*;
use crate::waiter::WaiterOrigin;

const NOW: ClockMillis = ClockMillis(1_000);
/// Each move, and a command that creates its destination.
const MOVES: [(&str, &str); 4] = [
    ("blmove from to left left 0", "rpush to x"),
    ("brpoplpush from to 0", "rpush to x"),
    ("blmovem from to left left 0 count 2 bulk", "rpush to x"),
    ("bzmove from to min 0", "zadd to 1 x"),
];

fn key(name: &str) -> Key {
    (DbIndex(0), name.into())
}

fn command(line: &str) -> BlockingCommand {
    let args: Vec<Vec<u8>> = line.split(' ').map(Vec::from).collect();
    let row = table().find(&args[0]).expect("a command");
    BlockingCommand { row, args, db: DbIndex(0), touch: Touch::Counts }
}

fn engine_after(line: &str) -> Engine {
    let engine = Engine::new(table(), 1, 0);
    let fill = command(line);
    let mut effects = Effects::new(EventClass::NONE);
    engine.run(fill.row, &fill.arg_slices(), Context::at(NOW, 1), &Alone, &mut effects);
    engine
}

fn waiter(line: &str) -> Waiter {
    let origin = WaiterOrigin::Parked(mpsc::unbounded_channel().0);
    Waiter { command: command(line), client_id: 1, origin }
}

/// How many waiters run when this key becomes ready.
fn attempts(queues: &Queues, engine: &Engine, ready: Key) -> usize {
    let mut count = 0;
    queues.serve(vec![ready], (engine, &|| NOW), &mut |_, _, _| {
        count += 1;
        Attempt::Waits(Wait::for_key(None))
    });
    count
}

#[test]
fn a_move_does_not_wait_for_its_destination() {
    for (line, fill) in MOVES {
        let (queues, engine) = (Queues::default(), engine_after(fill));
        let (place, ready) = queues.park(waiter(line), &engine, NOW);
        assert!(ready.is_empty(), "{line}");
        assert_eq!(attempts(&queues, &engine, key("to")), 0, "{line}");
        assert!(queues.waiters_of(&key("to")).is_empty(), "{line}");
        assert!(!queues.is_value_awaited(&key("to")), "{line}");
        let pop = command("blpop to 0");
        let wait = queues.queue_behind(pop.db, pop.row, &pop.arg_slices(), &engine, NOW);
        assert_eq!(wait, None, "{line}");
        drop(place);
        assert!(queues.keys().is_empty(), "{line}");
    }
}

#[test]
fn every_key_from_which_a_command_takes_serves_it() {
    for (line, fill) in [
        ("blpop other jobs 0", "rpush jobs x"),
        ("brpop other jobs 0", "rpush jobs x"),
        ("blmpop 0 2 other jobs left", "rpush jobs x"),
        ("blmove jobs other left left 0", "rpush jobs x"),
        ("blmove jobs jobs left right 0", "rpush jobs x"),
        ("bzpopmin other jobs 0", "zadd jobs 1 x"),
        ("bzpopmax other jobs 0", "zadd jobs 1 x"),
        ("bzmpop 0 2 other jobs min", "zadd jobs 1 x"),
        ("bzmove jobs other min 0", "zadd jobs 1 x"),
        ("xread block 0 streams other jobs 0 0", "xadd jobs 1-1 f v"),
        ("xreadgroup group g c block 0 streams other jobs > >", "xadd jobs 1-1 f v"),
    ] {
        let (queues, engine) = (Queues::default(), engine_after(fill));
        let (_place, ready) = queues.park(waiter(line), &engine, NOW);
        assert!(ready.contains(&key("jobs")), "{line}");
        assert_eq!(attempts(&queues, &engine, key("jobs")), 1, "{line}");
    }
}

#[test]
fn a_move_queues_anew_if_another_group_takes_its_destination() {
    for (line, fill) in MOVES {
        let (queues, engine) = (Queues::default(), engine_after(fill));
        let (mut place, _) = queues.park(waiter(line), &engine, NOW);
        assert!(queues.keys().contains(&key("to")), "{line}");
        queues.dismiss_key(&key("to"));
        assert_eq!(place.reply.try_recv().err(), Some(TryRecvError::Closed), "{line}");
    }
}
