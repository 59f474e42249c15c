//! The registers that the locks guard, and the record of who has held each lock.
//!
//! A client reads a register and writes back the value plus one. So the number of acknowledged
//! writes equals the value, unless a late write has replaced another one.
//!
//! Clients send lines of `RESOURCE VERB NUMBER…` over a Unix socket, which no fault of a link affects.
//! The reply is the register's value, or `stale` if it has seen a greater token.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Mutant;
use crate::history::{Held, Token, overlaps, tokens_out_of_order};
use crate::timeline::Timeline;

/// Registers whose names begin with this accept any token.
pub(super) const UNFENCED: &str = "control";

/// A lock and its register.
#[derive(Default)]
struct Resource {
    held: Vec<Held>,
    tokens: Vec<Token>,
    newest_token: u64,
    value: u64,
    /// Requests by their verb. Those that were refused count as `stale`.
    counts: BTreeMap<String, u64>,
}

impl Resource {
    fn lost_writes(&self) -> u64 {
        self.counts.get("write").map_or(0, |writes| writes.saturating_sub(self.value))
    }
}

pub(crate) struct Store {
    resources: Mutex<BTreeMap<String, Resource>>,
    mutant: Option<Mutant>,
}

impl Store {
    /// Serves at `path` until the program ends.
    pub(crate) fn start(path: &Path, mutant: Option<Mutant>) -> Arc<Self> {
        let listener = UnixListener::bind(path).expect("a socket for the store");
        let store = Arc::new(Self { resources: Mutex::default(), mutant });
        let shared = Arc::clone(&store);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let store = Arc::clone(&shared);
                std::thread::spawn(move || store.serve(&stream));
            }
        });
        store
    }

    fn serve(&self, mut stream: &UnixStream) -> io::Result<()> {
        let mut tenure = 0;
        for line in BufReader::new(stream).lines() {
            stream.write_all(self.answer(&line?, &mut tenure).as_bytes())?;
        }
        Ok(())
    }

    /// `tenure` is the index of this client's last grant. If the client dies, that ends at its deadline.
    fn answer(&self, line: &str, tenure: &mut usize) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let numbers: Vec<u64> =
            words[2..].iter().map(|word| word.parse().expect("a number")).collect();
        let is_fenced = self.mutant != Some(Mutant::NoFencing) && !words[0].starts_with(UNFENCED);
        let mut resources = self.resources.lock();
        let resource = resources.entry(words[0].to_owned()).or_default();
        match (words[1], &numbers[..]) {
            ("hold", &[token, called, returned, until]) => {
                *tenure = resource.held.len();
                resource.held.push(Held { called, returned, until });
                resource.tokens.push(Token { called, returned, token: token as i64 });
            }
            ("extend", &[until]) => resource.held[*tenure].until = until,
            ("release", &[at]) => {
                resource.held[*tenure].until = at.min(resource.held[*tenure].until)
            }
            ("read" | "write", &[token, ..]) if is_fenced && token < resource.newest_token => {
                *resource.counts.entry("stale".to_owned()).or_default() += 1;
                return "stale\n".to_owned();
            }
            ("read", &[token]) => resource.newest_token = token,
            ("write", &[_, value]) => resource.value = value,
            // Why an attempt has failed.
            (_, []) => {}
            _ => panic!("no client sends {line:?}"),
        }
        *resource.counts.entry(words[1].to_owned()).or_default() += 1;
        format!("{}\n", resource.value)
    }

    pub(crate) fn count(&self, name: &str, verb: &str) -> u64 {
        self.resources.lock().get(name).and_then(|it| it.counts.get(verb)).copied().unwrap_or(0)
    }

    pub(super) fn lost_writes(&self, name: &str) -> u64 {
        self.resources.lock().get(name).map_or(0, Resource::lost_writes)
    }

    pub(super) fn token_max(&self) -> u64 {
        let resources = self.resources.lock();
        resources.values().flat_map(|it| &it.tokens).map(|it| it.token as u64).max().unwrap_or(0)
    }

    /// Judges the holders, the tokens and the register of each lock.
    pub(crate) fn check(&self, timeline: &Timeline) {
        for (name, resource) in self.resources.lock().iter() {
            let lost = resource.lost_writes();
            timeline.note(&format!("{name}: {:?}, {lost} writes lost", resource.counts));
            for overlap in overlaps(&resource.held) {
                timeline.fail(&format!("I1: {name} had {overlap}"));
            }
            let wrong = tokens_out_of_order(&resource.tokens);
            if wrong > 0 {
                timeline.fail(&format!("I2: {wrong} tokens of {name} did not grow"));
            }
            if lost > 0 && !name.starts_with(UNFENCED) {
                timeline.fail(&format!("I3: {name} lost {lost} acknowledged writes"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rules that these requests break.
    fn broken(lines: &[&str], mutant: Option<Mutant>) -> Vec<String> {
        let store = Store { resources: Mutex::default(), mutant };
        let mut tenure = 0;
        for line in lines {
            store.answer(line, &mut tenure);
        }
        let timeline = Timeline::printed();
        store.check(&timeline);
        timeline.failures().iter().map(|failure| failure[..2].to_owned()).collect()
    }

    #[test]
    fn a_tenure_ends_with_its_release_or_its_last_deadline() {
        let between = |line| broken(&["r hold 7 10 20 100", line, "r hold 8 30 90 260"], None);
        assert!(between("r release 50").is_empty());
        assert_eq!(between("r release 95"), ["I1"]);
        let later = |line| broken(&["r hold 7 10 20 100", line, "r hold 8 30 150 260"], None);
        assert!(later("r release 200").is_empty());
        assert_eq!(later("r extend 200"), ["I1"]);
    }

    #[test]
    fn a_token_that_comes_twice_or_falls_behind_is_found() {
        for second in ["r hold 7 15 40 100", "r hold 6 35 40 100"] {
            assert_eq!(broken(&["r hold 7 10 20 30", second], None), ["I2"]);
        }
    }

    #[test]
    fn a_late_write_is_refused_or_found() {
        let lines = ["r read 7", "r read 9", "r write 9 1", "r write 7 1"];
        assert!(broken(&lines, None).is_empty());
        assert_eq!(broken(&lines, Some(Mutant::NoFencing)), ["I3"]);
    }
}
