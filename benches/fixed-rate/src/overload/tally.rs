//! What happened during one order.

use std::time::Duration;

use crate::resp::Reply;

#[derive(Default)]
pub(crate) struct Tally {
    successes: usize,
    errors: usize,
    last_error: String,
    cuts: usize,
    /// One for each pipeline, from when it was due until its last reply.
    latencies: Vec<Duration>,
    longest_lag: Duration,
}

impl Tally {
    pub(crate) fn replies(&self) -> usize {
        self.successes + self.errors
    }

    pub(crate) fn count_reply(&mut self, reply: Reply) {
        match reply {
            Reply::Success => self.successes += 1,
            Reply::Error(message) => {
                self.errors += 1;
                self.last_error = message;
            }
        }
    }

    pub(crate) fn count_latency(&mut self, latency: Duration) {
        self.latencies.push(latency);
    }

    /// Notes how late the generator itself has sent a pipeline.
    pub(crate) fn count_lag(&mut self, lag: Duration) {
        self.longest_lag = self.longest_lag.max(lag);
    }

    pub(crate) fn count_cut(&mut self) {
        self.cuts += 1;
    }

    pub(crate) fn into_json(mut self, elapsed: Duration, unanswered: usize) -> String {
        self.latencies.sort_unstable();
        let ms = |duration: &Duration| duration.as_secs_f64() * 1000.0;
        let percentile = |percent: usize| {
            self.latencies.get(self.latencies.len() * percent / 100).map_or(0.0, ms)
        };
        // Without other characters than these, Rust quotes a string as JSON does.
        self.last_error.retain(|character| character == ' ' || character.is_ascii_graphic());
        let fields = [
            format!(r#""seconds":{}"#, elapsed.as_secs_f64()),
            format!(r#""successes":{}"#, self.successes),
            format!(r#""errors":{}"#, self.errors),
            format!(r#""last_error":{:?}"#, self.last_error),
            format!(r#""unanswered":{unanswered}"#),
            format!(r#""cuts":{}"#, self.cuts),
            format!(r#""p50_ms":{}"#, percentile(50)),
            format!(r#""p99_ms":{}"#, percentile(99)),
            format!(r#""lag_ms":{}"#, ms(&self.longest_lag)),
        ];
        format!("{{{}}}", fields.join(","))
    }
}
