//! The feature `metrics`: counters and waiting times reach the program's recorder.
//! A program of its own, because the recorder is global.
#![cfg(feature = "metrics")]
#![allow(clippy::unwrap_used, reason = "clippy does not recognise the helpers as test code")]

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use redlock_client::RedLock;

#[derive(Clone, Default)]
struct Seen(Arc<Mutex<HashMap<String, Arc<AtomicU64>>>>);

impl Seen {
    fn of(&self, name: &str) -> Arc<AtomicU64> {
        Arc::clone(self.0.lock().unwrap().entry(name.to_owned()).or_default())
    }

    fn count(&self, name: &str) -> u64 {
        self.of(name).load(Ordering::SeqCst)
    }
}

/// Counts the values.
struct Values(Arc<AtomicU64>);

impl HistogramFn for Values {
    fn record(&self, _value: f64) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl Recorder for Seen {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.of(key.name()))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(Arc::new(Values(self.of(key.name()))))
    }
}

#[tokio::test]
async fn counters_and_waiting_times_are_reported() {
    let seen = Seen::default();
    metrics::set_global_recorder(seen.clone()).unwrap();
    let redlock = RedLock::builder().in_memory().build().unwrap();
    for _ in 0..3 {
        redlock
            .lock("k", std::time::Duration::from_secs(600))
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
    assert_eq!(seen.count("redlock_acquired_total"), redlock.stats().acquired);
    assert_eq!(seen.count("redlock_released_total"), 3);
    assert_eq!(seen.count("redlock_acquire_seconds"), 3);
}
