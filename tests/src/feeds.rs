//! Reads change feeds in a form that tests can compare.

use crate::client::Client;
use crate::wire::Reply;

/// The events in a list of entries, each with its key and its value, as in `set k=v`. Their numbers must be
/// consecutive.
///
/// # Panics
/// If they are not, or the reply is no list of entries.
#[must_use]
pub fn events_in(entries: &Reply) -> Vec<String> {
    let mut last_seq = None;
    let event = |entry: &Reply| {
        let fields = entry.elements()[1].elements();
        let seq = fields[1].int();
        assert!(last_seq.replace(seq).is_none_or(|last| seq == last + 1), "a gap before {entry:?}");
        let value = if fields[6].text() == "value" {
            format!("={}", fields[7].text())
        } else {
            String::new()
        };
        format!("{} {}{value}", fields[3].text(), fields[5].text()).trim_end().to_owned()
    };
    entries.elements().iter().map(event).collect()
}

/// [`events_in`] all entries of a feed.
///
/// # Panics
/// As that.
pub fn events(client: &mut Client, feed: &str) -> Vec<String> {
    events_in(&client.line(&format!("XRANGE {feed} - +")))
}

/// [`events_in`] the next reply of a client that has sent XREAD or XREADGROUP for one feed.
///
/// # Panics
/// As that.
pub fn next_events(client: &mut Client) -> Vec<String> {
    events_in(&client.read().elements()[0].elements()[1])
}

/// Runs commands that are separated by `;`.
///
/// # Panics
/// If one of them fails.
#[track_caller]
pub fn run(client: &mut Client, lines: &str) {
    for line in lines.split(';') {
        let reply = client.line(line);
        assert!(!reply.is_any_error(), "{line}: {reply:?}");
    }
}
