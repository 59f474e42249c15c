//! Judges the jobs of a library, from the reports that `tests/applications/events.py` describes.
//!
//! A library hides its connections, so an incident of any node counts, if it falls into the life of the job.

use std::collections::BTreeMap;
use std::time::Duration;

use super::excuses::{Excuse, Excuses, Ground, MARGIN, Reason, take_ground};
use super::{Service, Verdict};
use crate::application::incidents::{Incidents, NEVER, Span, Trouble};
use crate::application::{Library, Mode, NODES};

#[derive(Debug, Default)]
struct Job {
    /// From the acknowledgement of the job before it to its own.
    added: Option<Span>,
    runs: Vec<Duration>,
    /// Whether the server has handed it over, and the library has given it up.
    is_dropped: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Jobs {
    jobs: BTreeMap<String, Job>,
    /// When the last two batches of acknowledgements were written. One call can add several jobs.
    last_added: [Duration; 2],
    faults: Vec<(Duration, String)>,
    errors: Vec<(Span, String)>,
}

impl Jobs {
    /// Adds a report that was written within `span`.
    pub(in crate::application) fn add(&mut self, span: Span, line: &str) {
        match line.split_once(' ') {
            Some(("acknowledged", name)) => {
                if self.last_added[1] != span.from {
                    self.last_added = [self.last_added[1], span.from];
                }
                self.job(name).added = Some(Span { from: self.last_added[0], to: span.to });
            }
            Some(("done", name)) => self.job(name).runs.push(span.to),
            Some(("dropped", name)) => self.job(name).is_dropped = true,
            Some(("fault", text)) => self.faults.push((span.to, text.to_owned())),
            _ => self.errors.push((span, line.to_owned())),
        }
    }

    fn job(&mut self, name: &str) -> &mut Job {
        self.jobs.entry(name.to_owned()).or_default()
    }

    pub(crate) fn has_run_one_since(&self, since: Duration) -> bool {
        self.jobs.values().any(|job| job.runs.last() > Some(&since))
    }

    pub(crate) fn are_settled(&self) -> bool {
        self.jobs.values().all(|job| job.is_dropped || !job.runs.is_empty())
    }

    pub(in crate::application) fn judge(
        &self,
        library: Library,
        mode: Mode,
        service: &Service,
        incidents: &Incidents,
        verdict: &mut Verdict,
    ) {
        let library_name = library.name();
        let disruptions = disruptions(service, incidents);
        // Only Celery takes jobs with BRPOP. Its one worker can lose one job in each incident that `redeliver-keys` does
        // not cover, and Redis lacks that setting.
        let mut for_losses = match (library, mode) {
            (Library::Celery, Mode::Calibration) => {
                grounds(service, incidents, Trouble::Dying, Reason::Died)
            }
            (Library::Celery, _) => {
                grounds(service, incidents, Trouble::SeveredWhileHealthy, Reason::Severed)
            }
            _ => Vec::new(),
        };
        let mut jobs: Vec<_> =
            self.jobs.iter().filter_map(|(name, job)| Some((name, job, job.added?))).collect();
        jobs.sort_by_key(|(.., added)| added.to);
        verdict.counts.add(&format!("work: jobs of {library_name}"), jobs.len());
        for (name, job, added) in jobs {
            let until = |to| Span { from: added.from, to };
            let disruption =
                |to| disruptions.iter().find(|it| it.span.overlaps(until(to))).map(|it| it.excuse);
            let taken = || service.all_returned(self.overtaken(added));
            let (what, excuse) = match job.runs[..] {
                [_] => continue,
                [] if job.is_dropped => ("gave up", disruption(taken())),
                [] => ("lost", take_ground(&mut for_losses, until(taken()))),
                [.., before_last, _] => ("repeated", disruption(service.any_settled(before_last))),
            };
            let what = format!("{library_name} {what}");
            match excuse {
                Some(excuse) => verdict.excuse(&what, excuse),
                None => verdict.reject(
                    &what,
                    added.to,
                    &format!("{name}, added {added}, ran at {:.3?}", job.runs),
                ),
            }
        }
        for (at, text) in &self.faults {
            verdict.reject(&format!("wrong result in {library_name}"), *at, text);
        }
        // Under faults any call may fail.
        for (span, text) in self.errors.iter().filter(|_| mode != Mode::Faults) {
            let what = format!("error in {library_name}");
            match disruptions.iter().find(|ground| ground.span.overlaps(*span)) {
                Some(ground) => verdict.excuse(&what, ground.excuse),
                None => verdict.reject(&what, span.to, text),
            }
        }
    }

    /// When the first job ran that was added after this one.
    fn overtaken(&self, added: Span) -> Duration {
        let later = self.jobs.values().filter(|job| job.added.is_some_and(|it| it.to > added.to));
        later.filter_map(|job| job.runs.first().copied()).fold(NEVER, Duration::min)
    }
}

fn ground(service: &Service, excuse: Excuse, span: Span) -> Ground {
    let span = Span { from: span.from.saturating_sub(MARGIN), to: service.any_settled(span.to) };
    Ground { excuse, span }
}

/// Returns one for each time that a node had this trouble.
fn grounds(
    service: &Service,
    incidents: &Incidents,
    trouble: Trouble,
    reason: Reason,
) -> Vec<Ground> {
    let found = (0..NODES).flat_map(|node| incidents.of(node, trouble));
    found.map(|it| ground(service, reason.by(it.cause), it.span)).collect()
}

/// Everything that may have cost a client behind the proxy its connection.
fn disruptions(service: &Service, incidents: &Incidents) -> Vec<Ground> {
    let excuses = Excuses::new(service, incidents);
    let mut all = grounds(service, incidents, Trouble::Dying, Reason::Died);
    all.extend(grounds(service, incidents, Trouble::Severed, Reason::Severed));
    for node in 0..NODES {
        let drops = incidents.of(node, Trouble::Dropped).map(|it| (Reason::Dropped, it.span));
        let effects = drops.chain(service.outages(node).map(|span| (Reason::Outage, span)));
        all.extend(effects.filter_map(|(reason, span)| {
            Some(ground(service, reason.by(excuses.cause(node, span)?), span))
        }));
    }
    all
}
