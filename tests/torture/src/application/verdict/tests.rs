//! Each rule of the verdict on a small history: without its excuse, with it, and beyond its bound.

mod covered;
mod habits;

use std::ops::Range;

use super::*;
use crate::application::causes::Cause;
use crate::application::incidents::{Span, Trouble};
use crate::application::{Library, Mode, NODES};

const RUN_S: u32 = 100;

fn span(seconds: Range<f64>) -> Span {
    Span { from: Duration::from_secs_f64(seconds.start), to: Duration::from_secs_f64(seconds.end) }
}

/// Reports are separated by semicolons, and begin with their time in seconds.
fn timed(reports: &str) -> impl Iterator<Item = (f64, &str)> {
    let reports = reports.split(';').map(|report| report.trim().split_once(' ').unwrap());
    reports.map(|(time, rest)| (time.parse().unwrap(), rest))
}

/// What has happened in a run. All nodes serve unless it says otherwise.
#[derive(Default)]
struct Run {
    incidents: Incidents,
    outage: Range<f64>,
}

impl Run {
    fn calm() -> Self {
        Self::default()
    }

    fn outage(seconds: Range<f64>) -> Self {
        Self { outage: seconds, ..Self::default() }
    }

    /// A fault gives one node this trouble, and hinders all.
    fn with(self, node: usize, trouble: Trouble, seconds: Range<f64>) -> Self {
        let mut troubles: Vec<_> = (0..NODES).map(|node| (node, Trouble::Hindered)).collect();
        troubles.extend((trouble != Trouble::Hindered).then_some((node - 1, trouble)));
        self.caused(Cause { name: "fault", troubles }, seconds)
    }

    fn hindered(self, seconds: Range<f64>) -> Self {
        self.with(1, Trouble::Hindered, seconds)
    }

    fn severed_while_healthy(self, node: usize, seconds: Range<f64>) -> Self {
        self.with(node, Trouble::Severed, seconds.clone()).with(
            node,
            Trouble::SeveredWhileHealthy,
            seconds,
        )
    }

    fn stopped(self, node: usize, seconds: Range<f64>) -> Self {
        self.caused(Cause::planned_stop(node - 1), seconds)
    }

    fn caused(mut self, cause: Cause, seconds: Range<f64>) -> Self {
        let Span { from, to } = span(seconds);
        self.incidents.change(&[cause], Span::at(from));
        self.incidents.change(&[], Span::at(to));
        self
    }

    fn dropped(mut self, node: usize, at: f64) -> Self {
        self.incidents.add_drop(node - 1, span(at..at + 0.1));
        self
    }

    fn history(&self) -> History {
        let mut history = History::default();
        let times = (0..4 * RUN_S).map(|probe| f64::from(probe) / 4.0);
        for at in times.filter(|at| !self.outage.contains(at)) {
            (0..NODES).for_each(|node| history.service.add(node, span(at..at + 0.01)));
        }
        history
    }

    fn history_of(&self, reports: &str) -> History {
        let mut history = self.history();
        timed(reports).for_each(|(at, rest)| history.add(&format!("{} {rest}", (at * 1e9) as u64)));
        history
    }

    fn judge(&self, reports: &str, lists: &str) -> String {
        let end = EndState::new(Duration::from_secs(RUN_S.into()), lists);
        findings(judge(&self.history_of(reports), &self.incidents, &end))
    }

    fn judge_mishaps(&self, reports: &str) -> String {
        let mut verdict = Verdict::default();
        mishaps::judge(&self.history_of(reports), &self.incidents, Duration::ZERO, &mut verdict);
        findings(verdict)
    }

    fn judge_jobs(&self, library: Library, reports: &str) -> String {
        self.judge_jobs_in(Mode::Faults, library, reports)
    }

    fn judge_jobs_in(&self, mode: Mode, library: Library, reports: &str) -> String {
        let mut jobs = Jobs::default();
        timed(reports).for_each(|(at, rest)| jobs.add(span(at..at + 0.1), rest));
        let mut verdict = Verdict::default();
        jobs.judge(library, mode, &self.history().service, &self.incidents, &mut verdict);
        findings(verdict)
    }
}

fn findings(verdict: Verdict) -> String {
    let lines: Vec<_> =
        verdict.counts.0.into_keys().filter(|line| !line.starts_with("work")).collect();
    assert_eq!(verdict.violations.is_empty(), !lines.concat().contains("VIOLATION"));
    lines.join("; ")
}

const LOST: &str = "VIOLATION: lost";
const REPEATED: &str = "VIOLATION: repeated";
const LATE: &str = "VIOLATION: late";

/// A worker at node 1 loses its connection while job `a` arrives.
const POP: &str = "1 w@proxy open 1; 1 p@2 open 2; 9 w@proxy pop q; 10 p@2 write q a plain; 10.1 p@2 ok; 15 w@proxy close peer";

#[test]
fn a_job_is_delivered_or_still_there() {
    assert_eq!(Run::calm().judge(POP, "q a"), "");
    let delivered = format!("{POP}; 16 w@proxy open 2; 17 w@proxy ok a");
    assert_eq!(Run::calm().judge(&delivered, "q"), "");
    assert_eq!(Run::calm().judge(&delivered, "q a"), REPEATED);
    assert_eq!(Run::calm().judge(POP, "q"), LOST);
    assert_eq!(Run::calm().judge(POP, "q a z"), "VIOLATION: invented");
}

#[test]
fn an_outage_excuses_no_loss() {
    let outage = || Run::outage(10.0..27.0).hindered(10.0..27.0);
    assert_eq!(outage().judge(POP, "q"), LOST);
    assert_eq!(outage().dropped(1, 15.0).judge(POP, "q"), LOST);
    assert!(Run::calm().hindered(13.0..16.0).dropped(1, 15.0).judge(POP, "q").contains("crossed"));
    assert_eq!(Run::calm().dropped(1, 15.0).judge(POP, "q"), LOST);
}

#[test]
fn a_death_excuses_a_loss_only_while_that_node_may_have_the_job() {
    let death =
        |run: Run, node, at: f64| run.with(node, Trouble::Dying, at..at + 0.1).judge(POP, "q");
    assert_eq!(death(Run::calm(), 1, 15.0), "excused: lost, its node died (fault)");
    assert_eq!(death(Run::calm(), 2, 15.0), LOST);
    assert_eq!(death(Run::calm(), 1, 8.0), LOST);
    assert_eq!(death(Run::calm(), 1, 20.0), LOST);
    assert_eq!(death(Run::outage(10.0..27.0), 1, 20.0), "excused: lost, its node died (fault)");
}

#[test]
fn a_pop_excuses_one_job_of_its_queue_and_its_time() {
    let run = Run::calm().with(1, Trouble::Dying, 15.0..15.1);
    let second = |at, list| format!("{POP}; {at} p@2 write {list} b plain; {at} p@2 ok");
    assert_eq!(
        run.judge(&second(15, "q"), "q"),
        "VIOLATION: lost; excused: lost, its node died (fault)"
    );
    assert_eq!(run.judge(&second(15, "other"), "q a"), LOST);
    assert_eq!(run.judge(&second(20, "q"), "q a"), LOST);
    assert_eq!(run.judge(&POP.replace("pop", "move"), "q"), LOST);
    let overtaken = "1 x@2 open 2; 1 x@2 write q y plain; 1 x@2 ok; 2 x@2 write q z plain; 2 x@2 ok; 3 x@2 pop q; 3 x@2 ok z";
    assert_eq!(run.judge(&format!("{overtaken}; {POP}"), "q a"), LOST);
}

#[test]
fn a_write_repeats_once_for_each_attempt_with_an_excuse() {
    let resent =
        "1 p@1 open 1; 10 p@1 write q a plain; 11 p@1 close peer; 12 p@1 open 1; 17 p@1 ok";
    let twice = |run: Run| run.judge(resent, "q a a");
    let outage = || Run::outage(10.0..16.0);
    let excused = "excused: repeated, its node could not serve (fault)";
    assert_eq!(twice(outage().hindered(10.0..16.0)), excused);
    // An outage is no excuse without a cause, with one that is long over, or with one that comes later.
    for run in [outage(), outage().hindered(2.0..4.0), outage().hindered(14.0..16.0)] {
        assert_eq!(twice(run), REPEATED);
    }
    assert_eq!(twice(outage().stopped(2, 10.0..16.0)), REPEATED);
    assert_eq!(
        twice(Run::calm().with(1, Trouble::Dying, 10.5..10.6)),
        "excused: repeated, its node died (fault)"
    );
    // An election after the death of another node is no excuse.
    assert_eq!(twice(Run::outage(10.0..10.8).with(2, Trouble::Dying, 10.0..10.1)), REPEATED);
    assert_eq!(twice(Run::outage(12.0..17.0).hindered(12.0..17.0)), REPEATED);
    let dropped = Run::calm().hindered(9.0..12.0).dropped(1, 11.0);
    assert_eq!(dropped.judge(resent, "q a a"), REPEATED);
    assert!(dropped.judge(&resent.replace("@1", "@proxy"), "q a a").contains("the proxy dropped"));
    let timed_out = resent.replace("peer", "timeout");
    let slow = Run::calm().hindered(9.0..12.0);
    assert_eq!(slow.judge(&timed_out, "q a a"), "excused: repeated, its client timed out (fault)");
    assert_eq!(slow.judge(&timed_out, "q a a a"), REPEATED);
    assert_eq!(Run::calm().judge(&timed_out, "q a a"), REPEATED);
}

#[test]
fn an_error_is_a_known_one_and_means_what_it_says() {
    let answer = |code| format!("1 p@1 open 1; 2 p@1 write q a plain; 3 p@1 error {code}");
    assert_eq!(Run::calm().judge(&answer("OOM"), "q"), "");
    assert_eq!(Run::calm().judge(&answer("OOM"), "q a"), "VIOLATION: ran although refused");
    assert_eq!(Run::calm().judge(&answer("UNKNOWN"), "q a"), "");
    assert_eq!(Run::calm().judge(&answer("READONLY"), "q"), "VIOLATION: wrong reply");
}

#[test]
fn an_abandoned_write_lands_soon_or_never() {
    let newer = |at| {
        let old =
            "1 p@1 open 1; 10 p@1 write ledger old plain; 11 p@1 close timeout; 11 p@1 unanswered";
        format!("{old}; 1 n@2 open 2; {at} n@2 write ledger new plain; {at} n@2 ok")
    };
    assert_eq!(Run::calm().judge(&newer(14), "ledger old new"), "");
    assert_eq!(Run::calm().judge(&newer(14), "ledger new"), "");
    assert_eq!(Run::calm().judge(&newer(14), "ledger new old"), LATE);
    // A crowd excuses nothing once its node serves again.
    let crowd = Cause { name: "crowd", troubles: vec![(0, Trouble::Crowded)] };
    let crowded = Run::calm().caused(crowd, 9.0..20.0);
    assert_eq!(crowded.judge(&newer(14), "ledger new old"), LATE);
    assert_eq!(Run::calm().judge(&newer(12), "ledger new old"), "");
    let lossy = Run::calm().hindered(9.0..20.0);
    let excused = "excused: late, stuck in the network (fault)";
    assert_eq!(lossy.judge(&newer(17), "ledger new old"), excused);
    assert_eq!(lossy.judge(&newer(19), "ledger new old"), LATE);
    let cut = Run::calm().with(1, Trouble::Severed, 9.0..20.0);
    assert!(cut.judge(&newer(25), "ledger new old").contains("direct client"));
    assert_eq!(cut.judge(&newer(40), "ledger new old"), LATE);
    assert_eq!(cut.judge(&newer(25).replace("@1", "@proxy"), "ledger new old"), LATE);
}

#[test]
fn acknowledged_writes_keep_their_order() {
    let writes = "1 p@1 open 1; 2 p@1 write ledger a plain; 2.1 p@1 ok; 2.2 p@1 write ledger b plain; 2.3 p@1 ok";
    assert_eq!(Run::calm().judge(writes, "ledger a b"), "");
    assert_eq!(Run::calm().judge(writes, "ledger b a"), LATE);
}

#[test]
fn a_subscriber_misses_a_message_only_between_two_connections() {
    let published = "1 p@1 open 1; 2 p@1 publish news a; 2 p@1 ok; 4 p@1 publish news b; 4 p@1 ok; 6 p@1 publish news c; 6 p@1 ok";
    let between = |events| {
        let heard = format!(
            "1 s@2 open 2; 1 s@2 subscribed news; 2 s@2 heard news a; {events} 6 s@2 heard news c"
        );
        Run::calm().judge(&format!("{published}; {heard}"), "")
    };
    assert_eq!(between("4 s@2 heard news b;"), "");
    assert_eq!(between("3 s@2 close peer; 5 s@2 open 2; 5 s@2 subscribed news;"), "");
    assert_eq!(between(""), "VIOLATION: message missed");
    assert_eq!(
        between("4 s@2 heard news b; 4 s@2 heard news b;"),
        "VIOLATION: message out of turn"
    );
}

#[test]
fn of_the_libraries_only_celery_may_lose_a_job_and_none_repeats_one_in_calm() {
    let lost = "9 acknowledged a; 9 done a; 10 acknowledged b; 11 acknowledged c; 12 done c";
    let death = |at: f64| Run::calm().with(1, Trouble::Dying, at..at + 0.1);
    let cut = |at: f64| Run::calm().severed_while_healthy(1, at..at + 0.1);
    let stop = || Run::calm().stopped(1, 10.0..10.1);
    assert!(cut(10.0).judge_jobs(Library::Celery, lost).starts_with("excused: Celery lost"));
    assert!(stop().judge_jobs_in(Mode::Calibration, Library::Celery, lost).starts_with("excused"));
    assert_eq!(cut(10.0).judge_jobs(Library::Bullmq, lost), "VIOLATION: BullMQ lost");
    let isolation = Run::outage(10.0..20.0).with(1, Trouble::Severed, 10.0..20.0).dropped(1, 12.0);
    for run in [cut(2.0), cut(30.0), death(10.0), stop(), isolation] {
        assert_eq!(run.judge_jobs(Library::Celery, lost), "VIOLATION: Celery lost");
    }
    let repeated = format!("{lost}; 12 done b; 60 done b");
    assert_eq!(
        death(12.0).judge_jobs(Library::Rq, &repeated),
        "excused: RQ repeated, its node died (fault)"
    );
    assert_eq!(death(30.0).judge_jobs(Library::Rq, &repeated), "VIOLATION: RQ repeated");
    assert_eq!(
        Run::outage(10.0..14.0).judge_jobs(Library::Rq, &repeated),
        "VIOLATION: RQ repeated"
    );
}
