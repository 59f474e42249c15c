//! All the data of a server, as its clients can read it.

use std::collections::BTreeMap;

use holdfast_tests::client::Client;
use holdfast_tests::feeds::run;
use holdfast_tests::transcript::notation::render_line;
use holdfast_tests::wire::Reply;

use super::DATABASES;

/// The only stream that the steps make a change feed.
const FEED: &str = "feed";

/// How much of the data a copy must have.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Detail {
    Whole,
    /// A restore adds an entry to each change feed, which tells its readers.
    Restored,
    /// What Redis 8.8 can store. That leaves out locks, delayed messages and the expiries of members.
    Replicated,
}

/// The replies to reads, by database and command.
pub(super) struct Contents(BTreeMap<(usize, String), Vec<String>>);

impl Contents {
    pub(super) fn read(client: &mut Client, detail: Detail) -> Self {
        let mut replies = BTreeMap::new();
        for db in 0..DATABASES {
            run(client, &format!("SELECT {db}"));
            for key in client.line("KEYS *").texts() {
                for line in reads(client, &key, detail) {
                    let reply = comparable(&line, &client.line(&line));
                    replies.insert((db, line), reply);
                }
            }
        }
        let mut libraries: Vec<String> =
            parts(&client.line("FUNCTION LIST WITHCODE")).iter().map(render_line).collect();
        libraries.sort();
        replies.insert((0, "FUNCTION LIST".to_owned()), libraries);
        Self(replies)
    }

    /// The database and the description of the first difference from a copy.
    pub(super) fn difference(&self, copy: &Self) -> Option<(usize, String)> {
        let mut reads = self.0.keys().chain(copy.0.keys());
        let read @ (db, line) = reads.find(|read| self.0.get(read) != copy.0.get(read))?;
        let [live, copy] = [self, copy]
            .map(|of| of.0.get(read).map_or("no such key".to_owned(), |reply| reply.join(" ")));
        Some((*db, format!("{line}\n  live: {live:.600}\n  copy: {copy:.600}")))
    }
}

/// The commands that read all of a key.
fn reads(client: &mut Client, key: &str, detail: Detail) -> Vec<String> {
    let mut lines = match client.cmd(&["TYPE", key]).text().as_str() {
        "stream" if key == FEED && detail == Detail::Restored => return Vec::new(),
        "string" => vec![format!("GET {key}")],
        "list" => vec![format!("LRANGE {key} 0 -1")],
        "set" => vec![format!("SMEMBERS {key}")],
        "zset" => vec![format!("ZRANGE {key} 0 -1 WITHSCORES")],
        "hash" => {
            let mut fields: Vec<String> =
                parts(&client.cmd(&["HKEYS", key])).iter().map(Reply::text).collect();
            fields.sort();
            let fields = format!("FIELDS {} {}", fields.len(), fields.join(" "));
            vec![format!("HGETALL {key}"), format!("HPEXPIRETIME {key} {fields}")]
        }
        "stream" => {
            let groups = client.cmd(&["XINFO", "GROUPS", key]);
            let names = parts(&groups).iter().map(|group| group.elements()[1].text());
            let pending = names.map(|group| format!("XPENDING {key} {group} - + 1000"));
            [format!("XRANGE {key} - +"), format!("XINFO GROUPS {key}")]
                .into_iter()
                .chain(pending)
                .collect()
        }
        _ if detail == Detail::Replicated => return Vec::new(),
        _ => Vec::new(),
    };
    lines.push(format!("PEXPIRETIME {key}"));
    if detail != Detail::Replicated {
        lines.push(format!("DEBUG DIGEST-VALUE {key}"));
    }
    lines
}

/// The elements of a reply. A key of a replica may change its type between two reads, and then there are none.
fn parts(reply: &Reply) -> &[Reply] {
    if let Reply::Array(parts) = reply { parts } else { &[] }
}

/// A reply without what may differ between copies: the order of a table, the digits of a score, and idle times.
fn comparable(line: &str, reply: &Reply) -> Vec<String> {
    let Reply::Array(parts) = reply else { return vec![render_line(reply)] };
    let pairs = parts.as_chunks().0.iter();
    let fields = |part: &Reply, places: &[usize]| {
        Vec::from_iter(places.iter().map(|place| part.elements()[*place].text())).join(":")
    };
    let sorted = |mut texts: Vec<String>| {
        texts.sort();
        texts
    };
    match line.split(' ').next().unwrap() {
        "SMEMBERS" => sorted(reply.texts()),
        "HGETALL" => sorted(
            pairs.map(|[field, value]| format!("{}={}", field.text(), value.text())).collect(),
        ),
        "ZRANGE" => {
            // Redis's compact encoding has no negative zero, and adding 0 drops the sign.
            let number = |score: &Reply| score.text().parse::<f64>().unwrap() + 0.0;
            pairs.map(|[member, score]| format!("{}={}", member.text(), number(score))).collect()
        }
        // These are the name, the numbers of consumers and of pending entries, and the last delivered id.
        "XINFO" => parts.iter().map(|group| fields(group, &[1, 3, 5, 7])).collect(),
        "XPENDING" => parts.iter().map(|entry| fields(entry, &[0, 1, 3])).collect(),
        _ => parts.iter().map(render_line).collect(),
    }
}
