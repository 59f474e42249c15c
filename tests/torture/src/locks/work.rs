//! Judges the work that runs under `holdfast-lock`, on hosts with delay between them.
//!
//! In each round a job holds the lock, a second one waits on another host, and a fault is inflicted.
//! W1: no process of the first job lives when the second begins. W2: neither a failover nor a burst
//! stops a job. W3: a burst gets all its locks, and its client loses none.

pub(crate) mod burst;
mod job;
mod zones;

use std::thread::sleep;
use std::time::{Duration, Instant};

use holdfast_tests::random::Random;
use holdfast_tests::skip;
use holdfast_tests::wait::is_true_within;

use super::Options;
use super::servers::{self, Storage};
use crate::conditions::Life;
use crate::faults::Needs;
use crate::machines::Machines;
use crate::timeline::Timeline;
use job::{Job, LOCK, TIMEOUT};
use zones::{Client, Zones};

/// The default of `holdfast-lock`, with which a failover must go unnoticed.
const DEFAULT_TTL: Duration = Duration::from_secs(10);
const SHORT_TTL: Duration = Duration::from_secs(3);

struct Fault {
    name: &'static str,
    ttl: Duration,
    inflict: fn(&mut Zones, &mut Job) -> Result<(), String>,
}

const FAULTS: &[Fault] = &[
    Fault { name: "the holder's link is cut", ttl: SHORT_TTL, inflict: cut_link },
    Fault { name: "SIGTERM to holdfast-lock", ttl: SHORT_TTL, inflict: terminate },
    Fault { name: "kill -9 of holdfast-lock", ttl: SHORT_TTL, inflict: kill },
    Fault { name: "SIGSTOP of holdfast-lock", ttl: SHORT_TTL, inflict: stop },
    Fault { name: "the command ends before its workers", ttl: SHORT_TTL, inflict: end_command },
    Fault { name: "failover after kill -9 of a server", ttl: DEFAULT_TTL, inflict: kill_server },
    Fault { name: "failover after SIGSTOP of a server", ttl: DEFAULT_TTL, inflict: stop_server },
    Fault { name: "a burst of acquisitions", ttl: DEFAULT_TTL, inflict: run_burst },
];

/// Returns the machines, for their logs.
pub(super) fn run(options: &Options, mut random: Random, timeline: &Timeline) -> Machines {
    let (mut machines, _) = servers::start(options, &[Needs::Disks], &mut random);
    if machines.allows.contains(&Needs::Links) {
        timeline.catch(|| {
            run_rounds(&mut Zones { options, timeline, machines: &mut machines, random })
        });
    } else {
        skip::unsupported("overlaps of the work, which need faults of links");
    }
    machines
}

/// Inflicts every fault once, and then random ones until the time is over.
fn run_rounds(zones: &mut Zones) {
    let faults: Vec<_> = FAULTS.iter().filter(|fault| zones.options.wants(fault.name)).collect();
    assert!(!faults.is_empty(), "there is no such fault of the work");
    zones.heal();
    let end = Instant::now() + Duration::from_secs(zones.options.seconds);
    let mut random = zones.random.fork();
    let further = std::iter::repeat_with(|| &faults[random.index(faults.len())]);
    for fault in faults.iter().chain(further.take_while(|_| Instant::now() < end)) {
        zones.timeline.note(fault.name);
        if let Err(error) = round(zones, fault) {
            zones.timeline.fail(&format!("{}: {error}", fault.name));
        }
        zones.heal();
    }
}

fn round(zones: &mut Zones, fault: &Fault) -> Result<(), String> {
    let mut job = Job::start(zones, fault.ttl)?;
    let inflicted = (fault.inflict)(zones, &mut job);
    inflicted.and(job.judge_successor())
}

fn cut_link(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    let host = usize::from(zones.options.nodes) + Client::Holder as usize;
    zones.impose(|all| all.isolate(host));
    job.wait_for_sigterm()
}

fn terminate(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.signal("TERM");
    job.wait_for_sigterm()?;
    job.end_workers_slowly()
}

fn kill(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.signal("KILL");
    Ok(())
}

fn stop(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.signal("STOP");
    job.wait_for_sigterm()
}

fn end_command(_: &mut Zones, job: &mut Job) -> Result<(), String> {
    job.end_command()?;
    job.end_workers_slowly()
}

fn kill_server(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    fail_over(zones, job, Life::Killed)
}

fn stop_server(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    fail_over(zones, job, Life::Paused)
}

/// Takes a server away at the worst moment, just before a renewal.
fn fail_over(zones: &mut Zones, job: &mut Job, life: Life) -> Result<(), String> {
    let count = usize::from(zones.options.nodes);
    if count < 3 {
        // No majority would remain.
        return job.finish();
    }
    let cluster = &mut zones.machines.cluster;
    let victim = if zones.options.servers == Storage::Raft { cluster.leader() } else { 0 };
    let mut client = cluster.nodes[(victim + 1) % count].client();
    let mut left =
        || Duration::from_millis(client.cmd(&["PTTL", LOCK]).text().parse().unwrap_or(0));
    sleep(left().saturating_sub(DEFAULT_TTL * 2 / 3 + Duration::from_millis(50)));
    zones.impose(|all| all.nodes[victim].life = life);
    let began = Instant::now();
    if is_true_within(TIMEOUT, || job.got_sigterm() || left() > DEFAULT_TTL * 3 / 4)
        && !job.got_sigterm()
    {
        zones.timeline.note(&format!("    renewed after {:.2?}", began.elapsed()));
    }
    job.finish()
}

fn run_burst(zones: &mut Zones, job: &mut Job) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let args = ["locks", "burst", "--tasks", &zones.options.burst.to_string()];
    let mut command = zones.command(Client::Holder, &program, &args);
    let output = command.output().map_err(|error| error.to_string())?;
    job.finish()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!(
            "W3: {}",
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim()
        )),
    }
}
