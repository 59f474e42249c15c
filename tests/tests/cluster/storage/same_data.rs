//! After random commands, the data is the same everywhere: after a restart, at a follower, at replicas, and
//! restored from a backup.
//!
//! `tests/same-data.txt` has the commands. A failure prints the few steps that cause it.
#![allow(clippy::unwrap_used)]

mod contents;
mod trial;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use holdfast_tests::grammar::{Grammar, seeds};
use holdfast_tests::random::Random;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::wait::TIME_LIMIT;

use trial::{Mode, Session, Step, Trials};

const SEEDS: u64 = 5;
const DATABASES: usize = 16;
/// With more, later steps would overwrite most of what earlier ones have got wrong.
const STEPS_PER_DATABASE: usize = 40;
/// Leaves time to print the steps before the test counts as hanging.
const SHRINK_LIMIT: Duration = Duration::from_secs(80);
/// How long a difference must last while steps are shrunk. On a slow machine, too many steps may be dropped.
const SHRINK_TIMEOUT: Duration = Duration::from_millis(400);

fn grammar() -> Grammar {
    Grammar::read(&["differential.txt", "same-data.txt"])
}

/// Each database gets the commands of one subject, so that they meet one another. Those that concern all databases
/// come first, because they erase the others' work.
fn draw(grammar: &Grammar, seed: u64) -> Vec<Step> {
    let mut random = Random::new(seed);
    let subjects = grammar.alternatives("$subject");
    let mut steps = Vec::new();
    for db in 0..DATABASES {
        let nth = seed as usize % subjects.len() * (DATABASES - 1) + db;
        let subject = if db == 0 { "$server" } else { &subjects[nth % subjects.len()] };
        for _ in 0..STEPS_PER_DATABASE {
            let forms = grammar.alternatives("$step");
            let form = forms[random.index(forms.len())].replace("$subject", subject);
            steps.push(Step { db, commands: grammar.expand(&form, &mut random).join(" ") });
        }
    }
    steps
}

/// Drops steps, in ever smaller runs, as long as the rest still fails.
fn shrink(mut steps: Vec<Step>, mut fails: impl FnMut(&[Step]) -> bool) -> Vec<Step> {
    let began = Instant::now();
    let mut run_len = steps.len();
    while run_len > 1 {
        run_len = run_len.min(steps.len()).div_ceil(2);
        let mut end = steps.len();
        while end > 0 && began.elapsed() < SHRINK_LIMIT {
            let start = end.saturating_sub(run_len);
            let rest = [&steps[..start], &steps[end..]].concat();
            if fails(&rest) {
                steps = rest;
            }
            end = start;
        }
    }
    steps
}

fn assert_same_everywhere(mode: Mode) {
    let grammar = grammar();
    let trials = Trials::new(mode);
    for seed in seeds(SEEDS) {
        let mut steps = draw(&grammar, seed);
        let Some(mut difference) = trials.run(&steps, &trials.places(), TIME_LIMIT) else {
            continue;
        };
        let (place, db) = (difference.place, difference.db);
        let mut fails = |steps: &[Step]| {
            let found = trials.run(steps, &[place], SHRINK_TIMEOUT);
            found.map(|found| difference = found).is_some()
        };
        let of_db: Vec<Step> = steps.iter().filter(|step| step.db == db).cloned().collect();
        if fails(&of_db) {
            steps = of_db;
        }
        let steps: Vec<String> = shrink(steps, fails).iter().map(Step::to_string).collect();
        panic!("HOLDFAST_DIFFERENTIAL_SEED={seed}: {difference}\nafter\n{}", steps.join("\n"));
    }
}

#[test]
fn one_server_has_the_same_data_everywhere() {
    assert_same_everywhere(Mode::Single);
}

#[test]
fn a_cluster_has_the_same_data_everywhere() {
    assert_same_everywhere(Mode::Cluster);
}

#[test]
fn every_command_on_data_is_drawn_and_succeeds() {
    const SEEDS_MAX: u64 = 150;
    let server = Server::start(Kind::Ours, &[]);
    let target = Server::start(Kind::Ours, &[]);
    let table = server.client().line("COMMAND");
    let subcommands = table.elements().iter().flat_map(|row| row.elements()[9].elements());
    let mut missing = BTreeSet::new();
    for row in table.elements().iter().chain(subcommands).map(|row| row.elements()) {
        let is_on_data =
            |flag: &String| ["write", "readonly", "may_replicate"].contains(&flag.as_str());
        if row[2].texts().iter().any(is_on_data) || !row[8].elements().is_empty() {
            missing.insert(row[0].text());
        }
    }
    assert!(missing.len() > 200, "{missing:?}");
    // Only their channels and their cursor count as keys.
    missing.retain(|name| !name.ends_with("subscribe") && name != "clusterscan");
    let grammar = grammar();
    let mut session = Session::new(server.client(), &target);
    for step in (0..SEEDS_MAX).flat_map(|seed| draw(&grammar, seed)) {
        for name in session.run(&step) {
            missing.remove(&name);
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("tests/same-data.txt lacks a valid use of {missing:?}");
}
