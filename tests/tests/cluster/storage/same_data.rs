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

const DATABASES: usize = 16;
const ROUNDS: usize = 40;
/// The keys of most subjects.
const KEYS: [&str; 3] = ["a", "b", "c"];
/// Leaves time to print the steps before the test counts as hanging.
const SHRINK_LIMIT: Duration = Duration::from_secs(80);
/// How long a difference must last while steps are shrunk. On a slow machine, too many steps may be dropped.
const SHRINK_TIMEOUT: Duration = Duration::from_millis(400);

fn grammar() -> Grammar {
    Grammar::read(&["differential.txt", "same-data.txt"])
}

/// Draws a command of a subject, with what may come before and after it.
fn draw_round(grammar: &Grammar, subject: &str, round: usize, random: &mut Random) -> Vec<String> {
    let forms = grammar.alternatives("$step");
    let form = forms[random.index(forms.len())].replace("$subject", subject);
    let words = grammar.expand(&form, random);
    let line = words.join(" ");
    let keys: Vec<&String> = words.iter().filter(|word| KEYS.contains(&word.as_str())).collect();
    let mut lines = vec![line.clone()];
    if keys.is_empty() {
        return lines;
    }
    if random.below(4) == 0 {
        lines[0] =
            format!("PEXPIRE {} 1 ; DEBUG SLEEP 0.003 ; {line}", keys[random.index(keys.len())]);
    }
    // Sent again with more arguments, a command often changes nothing, but may cross the limit of an encoding.
    if random.below(3) > 0 && !line.contains(" ; ") {
        lines.push(format!("{line} {last} {last}", last = words[words.len() - 1]));
    }
    // Later steps would overwrite most of what this one has got wrong.
    if random.below(2) == 0 {
        lines.push(format!("COPY {} kept:{round}", keys[random.index(keys.len())]));
    }
    lines
}

/// Each database gets the commands of one subject, so that they meet one another. Database 0 comes first, because
/// its commands may erase the others' work.
fn draw(grammar: &Grammar, seed: u64) -> Vec<Step> {
    let mut random = Random::new(seed);
    let subjects = grammar.alternatives("$subject");
    let first = random.index(subjects.len());
    let rounds_of_first = (0..ROUNDS).map(|round| (round, 0));
    let rounds_of_others = (0..ROUNDS).flat_map(|round| (1..DATABASES).map(move |db| (round, db)));
    let mut steps = Vec::new();
    for (round, db) in rounds_of_first.chain(rounds_of_others) {
        let subject = if db == 0 { "$server" } else { &subjects[(first + db) % subjects.len()] };
        let lines = draw_round(grammar, subject, round, &mut random);
        steps.extend(lines.into_iter().map(|commands| Step { db, commands }));
    }
    // The later records then replay on values that were loaded from a snapshot.
    if seed % 2 == 1 {
        steps.insert(steps.len() / 3, Step { db: 0, commands: "BGREWRITEAOF".to_owned() });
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

fn assert_same_everywhere(mode: Mode, seed_count: u64) {
    let grammar = grammar();
    let trials = Trials::new(mode);
    for seed in seeds(seed_count) {
        let mut steps = draw(&grammar, seed);
        let Some(mut difference) = trials.run(&steps, &trials.places(), TIME_LIMIT) else {
            continue;
        };
        eprintln!("shrinking the steps of seed {seed}: {difference}");
        let (place, db) = (difference.place, difference.db);
        let mut fails = |steps: &[Step]| {
            let found = trials.run(steps, &[place], SHRINK_TIMEOUT);
            found.map(|found| difference = found).is_some()
        };
        // The cause is usually in the same database, or a setting among the steps of database 0.
        for dbs in [[0, db], [db, db]] {
            let fewer: Vec<Step> =
                steps.iter().filter(|step| dbs.contains(&step.db)).cloned().collect();
            if fails(&fewer) {
                steps = fewer;
            }
        }
        let steps: Vec<String> = shrink(steps, fails).iter().map(Step::to_string).collect();
        panic!("HOLDFAST_DIFFERENTIAL_SEED={seed}: {difference}\nafter\n{}", steps.join("\n"));
    }
}

#[test]
fn one_server_has_the_same_data_everywhere() {
    assert_same_everywhere(Mode::Single, 4);
}

#[test]
fn a_cluster_has_the_same_data_everywhere() {
    assert_same_everywhere(Mode::Cluster, 2);
}

#[test]
fn every_command_on_data_is_drawn_and_succeeds() {
    const SEEDS_MAX: u64 = 300;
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
    for seed in 0..SEEDS_MAX {
        let steps = draw(&grammar, seed);
        let names_missing = |step: &&Step| {
            let text = format!(" {} ", step.commands.to_lowercase());
            missing.iter().any(|name| text.contains(&format!(" {} ", name.replace('|', " "))))
        };
        // Running the other databases would only cost time.
        let wanted: BTreeSet<usize> =
            steps.iter().filter(names_missing).map(|step| step.db).collect();
        for step in steps.iter().filter(|step| wanted.contains(&step.db)) {
            for name in session.run(step) {
                missing.remove(&name);
            }
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("tests/same-data.txt lacks a valid use of {missing:?}");
}
