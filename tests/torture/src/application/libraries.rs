//! BullMQ, Celery and RQ behind the proxy, with the settings of `docs/using/connect.md`.

use std::time::Duration;

use clap::ValueEnum;

use super::clients::{Clients, Ends, interpreter};
use super::deployment::Deployment;
use super::incidents::Span;
use super::tail::Tail;
use super::verdict::Jobs;
use crate::timeline::Timeline;

/// A job library.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// Flows of BullMQ
    Bullmq,
    /// Tasks of Celery
    Celery,
    /// Jobs of RQ
    Rq,
}

impl Library {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Bullmq => "BullMQ",
            Self::Celery => "Celery",
            Self::Rq => "RQ",
        }
    }

    fn producer(self) -> &'static [&'static str] {
        match self {
            Self::Bullmq => &["queues/bullmq_flows.js", "produce"],
            Self::Celery => &["queues/celery_tasks.py"],
            Self::Rq => &["queues/rq_jobs.py"],
        }
    }

    fn worker(self) -> &'static [&'static str] {
        match self {
            Self::Bullmq => &["queues/bullmq_flows.js", "work"],
            Self::Celery => &["-m", "celery", "-A", "celery_tasks", "worker", "--concurrency=1"],
            Self::Rq => &["queues/rq_worker.py"],
        }
    }
}

/// A library's producer and worker, and what they have reported.
pub(super) struct Queue {
    library: Library,
    events: Tail,
    jobs: Jobs,
}

impl Queue {
    pub(super) fn start(library: Library, deployment: &Deployment, clients: &mut Clients) -> Self {
        let file = clients.file(&format!("{}.events", library.name()));
        let events = Tail::new(&file);
        for (role, args, ends) in [
            ("producer", library.producer(), Ends::WhenTold),
            ("worker", library.worker(), Ends::WithTheRun),
        ] {
            let mut command = deployment.client_command(&interpreter(args));
            command.args(args).env("EVENTS", &file);
            clients.start(&format!("{}-{role}", library.name()), &command, ends);
        }
        Self { library, events, jobs: Jobs::default() }
    }

    pub(super) fn library(&self) -> Library {
        self.library
    }

    pub(super) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Reads the new reports. They have no times, but were all written after `from`.
    pub(super) fn watch(&mut self, from: Duration, timeline: &Timeline) {
        let lines = self.events.read();
        let span = Span { from, to: timeline.elapsed() };
        lines.lines().for_each(|line| self.jobs.add(span, line));
    }
}
