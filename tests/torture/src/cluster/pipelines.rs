//! Clients that keep many commands in flight on one connection, as the tasks of a program that share it do,
//! and a subscriber of their messages. `history.rs` has the rules.

mod connection;
mod history;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Scope, sleep};
use std::time::{Duration, Instant};

use holdfast_tests::client::Received;
use holdfast_tests::random::Random;
use holdfast_tests::wait::wait_until;
use parking_lot::Mutex;

use super::caller::{connect_any, numbers, read_all};
use super::clients::{POLL_INTERVAL, Shared};
use super::{Plan, Report};
use connection::{CHANNEL, Connection, End, Names, keys_of, now_us};
use history::{Key, Outcome, Step, Values, Violation, check, check_messages};

const CLIENTS: usize = 2;
/// A volley has up to this many packets, and a packet up to this many steps.
const PACKETS_MAX: u64 = 12;
const PACKET_STEPS_MAX: u64 = 8;
/// The longest time between the packets of a volley. A commit takes longer, so batches overlap without a fault too.
const PACKET_GAP_US_MAX: u64 = 500;
/// The average time between volleys, without the pause of the plan.
const REST: Duration = Duration::from_millis(120);
/// A volley costs the servers as much as this many single commands.
const VOLLEY_COST: u32 = 10;
/// A client hangs up, with its last volley in flight, after up to this many.
const VOLLEYS_MAX: u64 = 80;
/// How many steps before and after a violation the timeline shows.
const CONTEXT_STEPS: usize = 40;

pub(super) struct Pipelines<'a> {
    plan: &'a Plan,
    shared: &'a Shared,
    next_connection: AtomicUsize,
    depth_max: AtomicUsize,
    /// The steps of each connection that has ended.
    histories: Mutex<BTreeMap<usize, Vec<Step>>>,
    /// For each subscription and publishing connection, the number of the latter and the steps that were heard.
    heard: Mutex<Vec<(usize, Vec<usize>)>>,
}

impl<'a> Pipelines<'a> {
    pub(super) fn new(plan: &'a Plan, shared: &'a Shared) -> Self {
        let (next_connection, depth_max, histories, heard) = Default::default();
        Self { plan, shared, next_connection, depth_max, histories, heard }
    }

    /// Starts the clients. They run until [`Shared::ends`] is set.
    pub(super) fn spawn<'s>(&'s self, scope: &'s Scope<'s, '_>, seeds: &mut Random) {
        for _ in 0..CLIENTS {
            let mut random = seeds.fork();
            scope.spawn(move || self.shared.repeat(|| self.use_connection(&mut random)));
        }
        let mut random = seeds.fork();
        scope.spawn(move || self.shared.repeat(|| self.subscribe(&mut random)));
    }

    fn names(&self, connection: usize) -> Names {
        Names { connection, has_hash_tag: self.plan.groups > 1 }
    }

    fn use_connection(&self, random: &mut Random) {
        let Some(client) = connect_any(&self.shared.addrs, random) else { return };
        let (number, timeline) =
            (self.next_connection.fetch_add(1, Relaxed), &self.shared.timeline);
        let mut connection = Connection::new(client, self.names(number));
        if let Err(End::WrongReplies(text)) = self.send_volleys(&mut connection, random) {
            timeline.fail(&format!("pipeline {number}: {text}"));
        }
        self.histories.lock().insert(number, connection.into_steps());
    }

    fn send_volleys(&self, connection: &mut Connection, random: &mut Random) -> Result<(), End> {
        let rest_us = (REST + VOLLEY_COST * self.plan.pause).as_micros() as u64;
        for _ in 0..random.between(1, VOLLEYS_MAX) {
            let until = Instant::now() + Duration::from_micros(random.between(0, 2 * rest_us));
            connection.receive(until)?;
            sleep(until.saturating_duration_since(Instant::now()));
            if self.shared.ends.load(Relaxed) || self.shared.is_idle.load(Relaxed) {
                break;
            }
            for _ in 0..random.between(1, PACKETS_MAX) {
                connection.send(random.between(1, PACKET_STEPS_MAX) as usize, random)?;
                sleep(Duration::from_micros(random.between(0, PACKET_GAP_US_MAX)));
            }
            self.depth_max.fetch_max(connection.in_flight(), Relaxed);
        }
        Ok(())
    }

    /// Listens at one node, until that disconnects it.
    fn subscribe(&self, random: &mut Random) {
        let Some(mut client) = connect_any(&self.shared.addrs, random) else { return };
        let mut heard = BTreeMap::<usize, Vec<usize>>::new();
        let mut is_open = client.send(&["SUBSCRIBE", CHANNEL]).is_ok();
        let mut confirmed_us = 0;
        while is_open && !self.shared.ends.load(Relaxed) {
            match client.receive(POLL_INTERVAL) {
                Received::Reply(reply) if !reply.is_any_error() => match message(&reply.texts()) {
                    None => confirmed_us = now_us(),
                    // Of these a node that lags delivers only those that are in the log.
                    Some((_, _, sent_us)) if sent_us < confirmed_us => {}
                    Some((connection, step, _)) => heard.entry(connection).or_default().push(step),
                },
                Received::Nothing => {}
                Received::Reply(_) | Received::Closed => is_open = false,
            }
        }
        self.heard.lock().extend(heard);
        // A node that loads its data may refuse at once.
        sleep(POLL_INTERVAL / 10);
    }

    /// Judges what the clients were told by the final values of their keys, and counts it.
    ///
    /// # Panics
    /// If the cluster does not serve.
    pub(super) fn check(&self, report: &mut Report) {
        let (histories, timeline) = (self.histories.lock(), &self.shared.timeline);
        let fail = |number: usize, steps: &[Step], Violation { step, what }| {
            timeline.fail(&format!("pipeline {number}: step {step} {what}"));
            let near =
                steps.iter().enumerate().filter(|(nth, _)| nth.abs_diff(step) <= CONTEXT_STEPS);
            near.for_each(|(nth, step)| timeline.note(&format!("    {nth}: {step:?}")));
        };
        for (number, steps) in histories.iter() {
            let values = self.final_values(self.names(*number), steps);
            if let Err(violation) = check(steps, &values) {
                fail(*number, steps, violation);
                timeline.note(&format!("    in the end: {values:?}"));
            }
        }
        for (number, heard) in self.heard.lock().iter() {
            let steps = histories.get(number).map_or(&[][..], Vec::as_slice);
            if let Err(violation) = check_messages(steps, heard) {
                fail(*number, steps, violation);
                timeline.note(&format!("    heard: {heard:?}"));
            }
            report.pipelines.heard += heard.len();
        }
        for step in histories.values().flatten() {
            match step.outcome {
                Outcome::Done(_) => report.pipelines.answered += 1,
                Outcome::Refused => report.pipelines.refused += 1,
                Outcome::Unknown => report.pipelines.unknown += 1,
            }
        }
        report.pipelines.depth_max = self.depth_max.load(Relaxed);
    }

    fn final_values(&self, names: Names, steps: &[Step]) -> Values {
        let keys = keys_of(steps);
        let line = |key: &Key| match key {
            Key::List(_) => format!("LRANGE {} 0 -1", names.of(*key)),
            Key::Flag(_) => format!("GET {}", names.of(*key)),
        };
        let lines: Vec<_> = keys.iter().map(line).collect();
        // Steps of a client that has hung up may still run. Keys only grow, so two equal readings are of one moment.
        let mut replies = read_all(self.shared.addrs[0], &lines);
        wait_until("the keys of a pipeline come to rest", || {
            std::mem::replace(&mut replies, read_all(self.shared.addrs[0], &lines)) == replies
        });
        keys.into_iter().zip(replies.iter().map(numbers)).collect()
    }
}

/// The connection and the step that have published a message, and when; `None` for the reply to SUBSCRIBE.
fn message(parts: &[String]) -> Option<(usize, usize, u128)> {
    let mut fields = parts.get(2)?.split(':');
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}
