//! One node reports to another, over a link that can fail.

use std::cell::{Cell, RefCell};
use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use holdfast_engine::effects::Audience;

use super::{Elsewhere, Report, Reporter, Unsent};
use crate::pubsub::name::Name;
use crate::pubsub::{PushMessage, PushSink, Registry, Subscriptions};

const PATIENCE: Duration = Duration::from_secs(1);

struct Deaf;

impl PushSink for Deaf {
    fn push(&self, _: Arc<PushMessage>) {}
}

struct Link {
    registry: Arc<Registry>,
    unsent: Arc<Unsent>,
    other: Elsewhere,
    /// How many more reports arrive.
    passes: Cell<usize>,
    sent: RefCell<Vec<Report>>,
}

impl Link {
    fn new() -> Self {
        let registry = Arc::new(Registry::new());
        let unsent = registry.changes().for_node(2, drop);
        let (other, sent) = Default::default();
        Self { registry, unsent, other, passes: Cell::new(usize::MAX), sent }
    }

    fn client(&self, id: u64) -> Subscriptions {
        Subscriptions::new(Arc::clone(&self.registry), id, Arc::new(Deaf))
    }

    fn deliver(&self, report: Report) -> Ready<bool> {
        let args: Vec<Vec<u8>> = report.to_args().collect();
        self.sent.borrow_mut().push(report);
        let passes = self.passes.replace(self.passes.get().saturating_sub(1)) > 0;
        ready(passes && self.other.accept(Report::from_args(&args).unwrap(), 10))
    }

    /// Each call of the result reports once.
    fn reporter(&self, seed: u64) -> impl FnMut() {
        let send = |report| self.deliver(report);
        let mut reporter = Reporter::new(&self.registry, &self.unsent, (1, seed), send);
        move || reporter.report().now_or_never().unwrap()
    }

    fn counted(&self, channel: &str) -> [u64; 2] {
        [Audience::Channel, Audience::Shard].map(|of| self.other.receivers(of, channel.as_bytes()))
    }
}

#[tokio::test]
async fn channels_patterns_and_shard_channels_are_counted_as_they_change() {
    let link = Link::new();
    let (mut report, mut one, mut two) = (link.reporter(7), link.client(1), link.client(2));
    one.subscribe(b"news");
    one.subscribe(b"other");
    report();
    assert_eq!(link.counted("news"), [1, 0]);
    two.subscribe(b"news");
    two.subscribe_pattern(b"n*");
    two.subscribe_shard(b"news");
    let mut settled = Box::pin(link.unsent.settled(PATIENCE));
    assert_eq!(settled.as_mut().now_or_never(), None);
    report();
    assert_eq!(settled.now_or_never(), Some(()));
    assert_eq!((link.counted("news"), link.counted("n")), ([3, 1], [1, 0]));
    assert_eq!(link.sent.borrow().last().unwrap().counts.len(), 3, "only the changes");
    one.unsubscribe(b"news");
    report();
    assert_eq!(link.counted("news"), [2, 1]);
    drop(two);
    report();
    assert_eq!((link.counted("news"), link.counted("other")), ([0, 0], [1, 0]));
}

#[test]
fn after_a_failure_the_old_counts_stay_until_all_new_ones_are_there() {
    let link = Link::new();
    let (mut report, mut client) = (link.reporter(7), link.client(1));
    client.subscribe(b"old");
    report();
    link.passes.set(0);
    client.unsubscribe(b"old");
    report();
    assert!(link.unsent.has_failed());
    assert_eq!(link.unsent.settled(PATIENCE).now_or_never(), Some(()), "nobody waits for it");
    let names = || (0..3000).map(|n| n.to_string());
    let counted = || names().map(|name| link.counted(&name)[0]).sum::<u64>();
    names().for_each(|name| assert!(client.subscribe(name.as_bytes())));
    link.passes.set(2);
    report();
    assert_eq!((link.counted("old"), counted()), ([1, 0], 0));
    link.passes.set(usize::MAX);
    report();
    assert_eq!((link.counted("old"), counted()), ([0, 0], 3000));
    assert!(!link.unsent.has_failed());
}

#[test]
fn a_silent_node_counts_nothing_until_it_reports_again() {
    let link = Link::new();
    let (mut report, mut client) = (link.reporter(7), link.client(1));
    client.subscribe(b"news");
    report();
    link.other.forget_silent(10);
    assert_eq!(link.counted("news"), [1, 0]);
    link.other.forget_silent(11);
    assert_eq!(link.counted("news"), [0, 0]);
    report();
    assert_eq!(link.counted("news"), [1, 0]);
}

#[test]
fn a_restart_replaces_all_counts_and_late_reports_change_nothing() {
    let link = Link::new();
    let mut client = link.client(1);
    client.subscribe(b"news");
    link.reporter(7)();
    let late = link.sent.take().pop().unwrap();
    drop(client);
    let mut report = link.reporter(70);
    report();
    assert!(!link.other.accept(late, 10));
    assert_eq!(link.counted("news"), [0, 0]);
    link.sent.take();
    report();
    assert_eq!(link.sent.take(), [], "a node without subscribers is quiet");
}

#[test]
fn the_bytes_of_a_report_are_frozen() {
    let names =
        [Name::Channel("a".into()), Name::ShardChannel("".into()), Name::Pattern("*".into())];
    let counts = names.into_iter().zip([4, 5, 0]).collect();
    let report = Report { from: 1, series: 2, number: 3, is_complete: true, counts };
    let args = [
        &b"\x01\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0"[..],
        b"c\x04\0\0\0\0\0\0\0a",
        b"s\x05\0\0\0\0\0\0\0",
        b"p\0\0\0\0\0\0\0\0*",
    ]
    .map(<[u8]>::to_vec);
    assert_eq!(report.to_args().collect::<Vec<_>>(), args);
    assert_eq!(Report::from_args(&args), Some(report));
    for at in 0..args.len() {
        let (mut cut, mut unknown) = (args.clone(), args.clone());
        cut[at].truncate(8);
        unknown[at][0] = 2;
        assert_eq!([Report::from_args(&cut), Report::from_args(&unknown)], [None, None]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_lasts_as_long_as_the_node_accepts_reports() {
    for (round_trip, counted) in [(PATIENCE / 2, 5000), (PATIENCE * 2, 0)] {
        let link = Link::new();
        let mut client = link.client(1);
        let names = || (0..5000).map(|n| n.to_string());
        names().for_each(|name| assert!(client.subscribe(name.as_bytes())));
        let link = &link;
        let send = |report| async move {
            tokio::time::sleep(round_trip).await;
            link.deliver(report).await
        };
        let mut reporter = Reporter::new(&link.registry, &link.unsent, (1, 7), send);
        tokio::select! {
            () = link.unsent.settled(PATIENCE) => {}
            () = reporter.report() => {}
        }
        assert_eq!(names().map(|name| link.counted(&name)[0]).sum::<u64>(), counted);
    }
}
