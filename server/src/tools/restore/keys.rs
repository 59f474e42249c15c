//! `--restore-keys`: sends the matching keys of a moment in a backup to a running server, by RESTORE.
//!
//! Invariant: it changes nothing without `--apply`, deletes no key, and neither creates nor replaces a lock.

use std::collections::BTreeMap;

use holdfast_backup::{Archive, Time};
use holdfast_config::{KeyRestore, Moment};
use holdfast_engine::context::Context;
use holdfast_engine::dump::payload;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::{Keyspace, LockMode, Plan, View};
use holdfast_engine::record::{Record, Value, feed_of, is_lock};
use holdfast_engine::time::{Date, DateOffset, DbIndex};
use holdfast_engine::value::glob::Glob;

use super::loader::{Done, Loader, quoted};
use crate::outbound::Reply;
use crate::tools::remote::endpoint::{Endpoint, Side};
use crate::tools::remote::{Remote, printable, report};

/// A batch ends at this many keys or bytes, so that the server's other clients do not wait for long.
const BATCH_KEYS: usize = 256;
const BATCH_LEN: usize = 1 << 20;

/// What becomes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Restored,
    Replaced,
    Exists,
    Expired,
    /// It was a lock or a change feed, or it is a lock now.
    Skipped,
    Failed,
    Unknown,
}

impl Outcome {
    fn text(self, task: &KeyRestore) -> &'static str {
        match self {
            Self::Restored if task.applies => "restored",
            Self::Restored => "to restore",
            Self::Replaced if task.applies => "replaced",
            Self::Replaced => "to replace",
            Self::Exists => "kept",
            Self::Expired => "expired",
            Self::Skipped => "skipped",
            Self::Failed => "FAILED",
            Self::Unknown => "UNKNOWN",
        }
    }
}

/// A key of the backup.
struct Key {
    name: Vec<u8>,
    kind: &'static str,
    /// Its own expiry.
    deadline: Option<Date>,
    /// When nothing of it is left. All fields of a hash may expire before its deadline.
    ends: Option<Date>,
    /// Empty in a dry run.
    payload: Vec<u8>,
}

/// Returns a summary. It is an error if any key has failed.
pub(super) fn restore(archive: &Archive, task: &KeyRestore) -> Done<String> {
    let until = match &task.moment {
        Moment::Until(time) => time.parse()?,
        Moment::Before(time) => Time(time.parse::<Time>()?.0 - 1),
    };
    // A wrong address or password is found before the long part.
    let server = Remote::open(Endpoint::read(Side::Target, &task.server)?)?;
    let mut sender = Sender {
        task,
        server,
        db: DbIndex(0),
        batch: Vec::new(),
        batch_len: 0,
        counts: BTreeMap::new(),
    };
    let sent = archive.choose(task.branch).map_err(Into::into).and_then(|branch| {
        Loader::new(&branch, Some(until))?
            .load(&mut |loader, keyspace| sender.send_all(loader, keyspace))
    });
    let summary = sender.summary(until);
    match sent {
        Err(error) if sender.counts.is_empty() => {
            Err(format!("no key is restored: {error}").into())
        }
        Err(error) => {
            Err(format!("{error}\nThe command has stopped, and can be run again. {summary}").into())
        }
        Ok(()) if sender.counts.contains_key(&Outcome::Failed) => Err(summary.into()),
        Ok(()) => Ok(summary),
    }
}

struct Sender<'a> {
    task: &'a KeyRestore,
    server: Remote,
    /// The database of the batch.
    db: DbIndex,
    batch: Vec<Key>,
    batch_len: usize,
    counts: BTreeMap<Outcome, u64>,
}

impl Sender<'_> {
    /// Sends the matching keys of one group.
    fn send_all(&mut self, loader: &Loader<'_>, keyspace: &Keyspace) -> Done<()> {
        let (glob, now) = (Glob::new(&self.task.pattern), loader.time_in(keyspace));
        for (db, _) in keyspace.sizes(now) {
            if self.task.db.is_some_and(|only| only != db.0) {
                continue;
            }
            let context = Context::in_db(db, now);
            let view = View::lock(keyspace, &Plan::Nothing, LockMode::Read, context, &Alone)?;
            let mut is_selected = false;
            for shard in View::all_shards() {
                let mut added = Ok(());
                view.visit_shard(shard, |record| {
                    if added.is_err() || !glob.matches(record.key()) {
                        return;
                    }
                    if !std::mem::replace(&mut is_selected, true) {
                        added = self.select(db);
                    }
                    if added.is_ok() {
                        added = self.add(record, keyspace.date_offset());
                    }
                })?;
                added?;
                loader.tell(|| format!("looking through database {}", db.0));
            }
            self.flush()?;
        }
        Ok(())
    }

    /// Takes a new connection, because the server may have closed an idle one. Database 0 needs no permission to SELECT.
    fn select(&mut self, db: DbIndex) -> Done<()> {
        self.server = self.server.reopen()?;
        self.db = db;
        if db.0 != 0 {
            self.server.order(&["SELECT", &db.0.to_string()])?;
        }
        Ok(())
    }

    fn add(&mut self, record: &Record, offset: DateOffset) -> Done<()> {
        let mut key = Key {
            name: record.key().to_vec(),
            kind: if let Value::Object(object) = record.value() {
                object.type_name()
            } else {
                "string"
            },
            deadline: record.own_expiry().map(|at| offset.date(at)),
            ends: record.expires_at().map(|at| offset.date(at)),
            payload: Vec::new(),
        };
        if is_lock(record) {
            self.note(&key, Outcome::Skipped, "a lock never comes back");
        } else if feed_of(record).is_some() {
            self.note(&key, Outcome::Skipped, "a change feed never comes back");
        } else {
            if self.task.applies {
                key.payload = payload::dump(record, offset);
            }
            self.batch_len += key.name.len() + key.payload.len();
            self.batch.push(key);
        }
        if self.batch.len() >= BATCH_KEYS || self.batch_len >= BATCH_LEN {
            self.flush()?;
        }
        Ok(())
    }

    /// Looks at the server's keys of these names, and sends those that may be sent.
    fn flush(&mut self) -> Done<()> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_len = 0;
        if batch.is_empty() {
            return Ok(());
        }
        let now = self.server_time()?;
        let questions: Vec<_> = batch.iter().map(|key| vec![&b"TYPE"[..], &key.name]).collect();
        let kinds = self.server.ask_all(&questions).collect::<Result<Vec<_>, _>>()?;
        let mut chosen = Vec::new();
        for (key, kind) in batch.into_iter().zip(kinds) {
            match judge(&key, &kind, now, self.task) {
                (outcome @ (Outcome::Restored | Outcome::Replaced), _) if self.task.applies => {
                    chosen.push((key, outcome));
                }
                (outcome, remark) => self.note(&key, outcome, &remark),
            }
        }
        self.send(&chosen)
    }

    fn server_time(&mut self) -> Done<Date> {
        let time = self.server.query(&["TIME"])?;
        let part = |nth: usize| time.items().get(nth)?.text().parse::<i64>().ok();
        let ms =
            part(0).zip(part(1)).map(|(s, us)| s.saturating_mul(1000).saturating_add(us / 1000));
        Ok(Date(ms.ok_or_else(|| format!("{} does not answer TIME with a time", self.server))?))
    }

    fn send(&mut self, chosen: &[(Key, Outcome)]) -> Done<()> {
        // For RESTORE, 0 means that the key never expires.
        let deadline = |(key, _): &(Key, _)| key.deadline.map_or(0, |date| date.0).to_string();
        let deadlines: Vec<String> = chosen.iter().map(deadline).collect();
        let commands = chosen.iter().zip(&deadlines).map(|((key, _), deadline)| {
            let args = [&b"RESTORE"[..], &key.name, deadline.as_bytes(), &key.payload, b"ABSTTL"];
            args.into_iter().chain(self.task.replaces.then_some(&b"REPLACE"[..])).collect()
        });
        let replies: Vec<_> = self.server.ask_all(&commands.collect::<Vec<_>>()).collect();
        let mut failure = None;
        for ((key, outcome), reply) in chosen.iter().zip(replies) {
            match reply {
                // A client has created it since the look.
                Ok(Reply::Error(error)) if error.starts_with("BUSYKEY") => {
                    self.note(key, Outcome::Exists, EXISTS);
                }
                Ok(Reply::Error(error)) => {
                    let is_unknown = error.starts_with("UNKNOWN");
                    let outcome = if is_unknown { Outcome::Unknown } else { Outcome::Failed };
                    self.note(key, outcome, &printable(&error));
                    failure =
                        failure.or(is_unknown.then(|| format!("{} has lost a reply", self.server)));
                }
                Ok(_) => self.note(key, *outcome, &expiry_remark(key)),
                Err(error) => {
                    self.note(key, Outcome::Unknown, "no reply");
                    failure = failure.or(Some(error.to_string()));
                }
            }
        }
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }

    fn note(&mut self, key: &Key, outcome: Outcome, remark: &str) {
        *self.counts.entry(outcome).or_default() += 1;
        let (text, name) = (outcome.text(self.task), quoted(&key.name));
        report(
            format!("{text:<10}  {:<6}  db {}  {name}  {remark}", key.kind, self.db.0).trim_end(),
        );
    }

    fn summary(&self, until: Time) -> String {
        if self.counts.is_empty() {
            return format!(
                "No key matched {} at {until}. Nothing has changed",
                quoted(&self.task.pattern)
            );
        }
        let counts = self
            .counts
            .iter()
            .map(|(outcome, count)| format!("{count} {}", outcome.text(self.task)));
        let counts = counts.collect::<Vec<_>>().join(", ");
        let end = match self.task.applies {
            true => "",
            false => ". Nothing has changed: add --apply to do it",
        };
        format!("Keys as of {until}: {counts}{end}")
    }
}

const EXISTS: &str = "it exists: --replace overwrites it";

/// What is to become of a key, with a remark. `present` is the server's reply to TYPE.
fn judge(key: &Key, present: &Reply, now: Date, task: &KeyRestore) -> (Outcome, String) {
    match (present, key.ends) {
        (Reply::Error(error), _) => (Outcome::Failed, printable(error)),
        // RESTORE would only delete what has this name now.
        (_, Some(end)) if end.0 <= now.0 => (Outcome::Expired, format!("at {}", Time(end.0))),
        _ => match present.text() {
            "none" => (Outcome::Restored, expiry_remark(key)),
            "lock" => (Outcome::Skipped, "a lock has this name now".to_owned()),
            _ if task.replaces => (Outcome::Replaced, expiry_remark(key)),
            _ => (Outcome::Exists, EXISTS.to_owned()),
        },
    }
}

fn expiry_remark(key: &Key) -> String {
    key.deadline.map(|date| format!("until {}", Time(date.0))).unwrap_or_default()
}
