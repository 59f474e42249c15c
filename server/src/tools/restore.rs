//! `--restore URL`, `--verify-backup`, `--list-backups` and `--retire-branch`.
//!
//! Invariant: the directory gets no data unless every object has been read and applied.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_backup::{Archive, Restore, Store, Time};
use holdfast_cluster::archive::Passes;
use holdfast_cluster::digest::Digest;
use holdfast_config::{BackupTask, Config, Request, Target};
use holdfast_engine::context::Context;
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::journal::Reader;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Keyspace;
use holdfast_engine::time::{ClockMillis, Date};
use holdfast_store::claim::Claims;
use holdfast_store::files;
use holdfast_store::journal::{self, Player};
use holdfast_store::rdb::{self, Joined, ReadOptions};
use parking_lot::Mutex;

use super::recovery;
use crate::backup::format::{About, Origin, Position, Records};
use crate::lifecycle::node_with_seed;
use crate::member::factory::NodeFactory;
use crate::member::host::ReplicaHost;
use crate::node::{Node, tokens};
use crate::persistence::lost_locks;
use crate::settings::backup::{key, location};
use crate::settings::profile;

const TELL_EVERY: Duration = Duration::from_secs(2);
const PIECE_LEN: usize = 256 << 10;

/// Every error here is only shown.
type Done<T> = Result<T, Box<dyn std::error::Error>>;

/// Does a task on the backup at `url`. Returns a text for the operator.
///
/// # Errors
/// Such a text, which names the cause.
pub fn run(config: Config, url: &str, task: &BackupTask) -> Result<String, String> {
    let settings = config.settings();
    let archive = Store::retrying_at(&location(settings, url), tell_retry)
        .and_then(|store| Ok(Archive::new(store, key(settings)?)))
        .map_err(|error| error.to_string())?;
    let chosen = |Target { until, branch }: &Target| -> Done<_> {
        let until = until.as_deref().map(str::parse::<Time>).transpose()?;
        Ok((archive.choose(*branch)?, until))
    };
    let failed = |error| format!("{url} cannot be restored: {error}");
    match task {
        BackupTask::List => {
            list(&archive).map_err(|error| format!("{url} cannot be listed: {error}"))
        }
        BackupTask::Verify(target) => {
            chosen(target).and_then(|(branch, until)| verify(&branch, until)).map_err(failed)
        }
        BackupTask::Restore(target) => {
            let node = recovery::vacant(config)?;
            chosen(target)
                .and_then(|(branch, until)| restore(&branch, until, &node))
                .map_err(failed)
        }
        BackupTask::Retire(number) => match archive.retire(*number) {
            Ok(()) => Ok(format!(
                "branch {number} is retired, unless its writer still runs. --branch {number} restores it until \
                 backup-retention has passed"
            )),
            Err(error) => Err(format!("no branch of {url} is retired: {error}")),
        },
    }
}

fn tell_retry(why: &str) {
    static TOLD: Mutex<Option<Instant>> = Mutex::new(None);
    let mut told = TOLD.lock();
    if told.is_none_or(|at| at.elapsed() > TELL_EVERY) {
        *told = Some(Instant::now());
        let _ = writeln!(io::stderr(), "the store fails, and is asked again: {why}");
    }
}

fn list(archive: &Archive) -> Done<String> {
    let (forks, mut lines) = (archive.forks()?, Vec::new());
    if forks.is_empty() {
        lines = lines_of(archive)?;
    }
    for branch in forks {
        lines.push(branch.to_string());
        let own =
            lines_of(&branch.archive).unwrap_or_else(|error| vec![format!("warning: {error}")]);
        lines.extend(own.iter().map(|line| format!("  {line}")));
    }
    Ok(lines.join("\n"))
}

/// The ranges of one branch, and then its flushes.
fn lines_of(archive: &Archive) -> Done<Vec<String>> {
    // Says why, if there are none or the end is missing.
    let (ranges, warning) = (archive.ranges()?, archive.restore(None).err());
    if ranges.is_empty() {
        return Err(warning.map_or("no snapshot is whole: see --verify-backup".into(), Into::into));
    }
    let flushes = archive.flushes()?.into_iter().filter_map(|flush| {
        let earlier = ranges.iter().filter(|range| range.from < flush.time);
        let covering = earlier.clone().filter(|range| flush.before() <= range.until);
        if covering.clone().count() > 1 {
            return Some(format!(
                "{flush}: two ranges have that time, and --until takes the later one"
            ));
        }
        let until = covering.chain(earlier.rev()).next()?.until.min(flush.before());
        Some(format!("{flush}: the last moment before it is --until {until}"))
    });
    let lines = ranges
        .iter()
        .map(|range| format!("{} to {}, snapshots: {}", range.from, range.until, range.snapshots));
    Ok(lines.chain(flushes).chain(warning.map(|error| format!("warning: {error}"))).collect())
}

/// Restores in memory, and compares the digests. Returns a text for the operator.
///
/// # Errors
/// If the backup cannot be restored, or the data differs.
pub fn verify(archive: &Archive, until: Option<Time>) -> Done<String> {
    let mut loader = Loader::new(archive, until)?;
    loader.compared = Some(0);
    loader.load(&mut |_, _| Ok(()))?;
    let digests = match loader.compared.unwrap_or(0) {
        0 => "no digest follows its snapshot yet".to_owned(),
        count => format!("{count} digests of shards match"),
    };
    Ok(format!(
        "the backup restores {} keys as of {}: {} objects are whole, and {digests}",
        loader.keys,
        loader.time,
        loader.restore.progress().0
    ))
}

fn restore(archive: &Archive, until: Option<Time>, node: &Node) -> Done<String> {
    let mut loader = Loader::new(archive, until)?;
    let dir = node.settings.dir();
    let notes = files::replace(&node.persist.rdb_path(), |file| {
        write_rdb(&mut loader, node, file).map_err(|error| io::Error::other(error.to_string()))?;
        // The end of the backup counts, also if an earlier moment is restored.
        let wait = lost_locks::note_restore(node, loader.restore.ends.0.unsigned_abs())?;
        Ok(wait + &profile::write(&dir, &loader.profile)?)
    })?;
    Ok(format!(
        "restored {} keys as of {}{notes}{}. Give it a new backup-url",
        loader.keys,
        loader.time,
        recovery::next_step(&dir)
    ))
}

fn write_rdb(loader: &mut Loader<'_>, node: &Node, out: &mut File) -> Done<()> {
    let failed =
        |error| format!("{} cannot be written: {error}", node.persist.rdb_path().display());
    let mut file = Joined::begin(out, &[], 0).map_err(failed)?;
    let mut token = loader.restore.last_token;
    let mut len = 0;
    loader.load(&mut |loader, keyspace| {
        token = token.max(keyspace.locks().token());
        let snapshot = keyspace
            .begin_snapshot(Detail::Plain, Sink::plain(), &Alone, || {})
            .expect("Invariant: nothing else uses this data");
        rdb::write_part(snapshot, keyspace.slots(), PIECE_LEN, |piece| {
            len += piece.len();
            loader.tell(|| format!("written {len} bytes"));
            Ok(file.put(piece).map_err(failed)?)
        })
    })?;
    // Not the end of the backup, which moves on while its source runs.
    let since = Date(loader.restore.begins.0);
    file.raise_token(tokens::after_loss(token, since, node.clock.date())).map_err(failed)?;
    file.end().map_err(failed)?;
    Ok(())
}

/// A node without data, which is configured like the writer of a backup.
fn empty_node(about: &About) -> Done<Arc<Node>> {
    let raft = if about.origin == Origin::Cluster { "yes" } else { "no" };
    let args = ["", "--raft", raft, "--databases", &about.databases.to_string()];
    let Request::Serve(config) = Config::from_args(args)? else {
        unreachable!("Invariant: these are directives")
    };
    Ok(node_with_seed(*config, Claims::default(), about.hash_seed))
}

/// Takes the data of each group, which is freed afterwards.
type Visit<'v> = &'v mut dyn FnMut(&Loader<'_>, &Keyspace) -> Done<()>;

/// Brings a backup into memory, one group at a time.
struct Loader<'a> {
    restore: Restore<'a>,
    until: Time,
    /// The time of what is loaded so far, and its users and settings.
    time: Time,
    profile: Vec<u8>,
    keys: usize,
    /// The number of digests that have matched; `None` if they are skipped.
    compared: Option<u64>,
    told: Cell<Instant>,
}

impl<'a> Loader<'a> {
    fn new(archive: &'a Archive, until: Option<Time>) -> Done<Self> {
        let restore = archive.restore(until)?;
        let (time, profile) = (restore.snapshot_time(), restore.manifest.profile.clone());
        Ok(Self {
            restore,
            until: until.unwrap_or(Time(i64::MAX)),
            time,
            profile,
            keys: 0,
            compared: None,
            told: Instant::now().into(),
        })
    }

    fn tell(&self, text: impl FnOnce() -> String) {
        if self.told.get().elapsed() > TELL_EVERY {
            self.told.set(Instant::now());
            let _ = writeln!(io::stderr(), "{}", text());
        }
    }

    fn tell_objects(&self) {
        let (read, all) = self.restore.progress();
        self.tell(|| format!("read {read} of {all} objects, at {}", self.time));
    }

    fn load(&mut self, visit: Visit<'_>) -> Done<()> {
        let about = About::decode(&self.restore.manifest.about)?;
        if about.origin == Origin::Cluster {
            return self.load_cluster(&about, visit);
        }
        let node = empty_node(&about)?;
        self.load_journal(&node)?;
        self.hand_over(node.replica.engine.keyspace(), visit)
    }

    /// The time of what is loaded, by the clock of that data.
    fn time_in(&self, keyspace: &Keyspace) -> ClockMillis {
        keyspace.date_offset().time(Date(self.time.0))
    }

    fn hand_over(&mut self, keyspace: &Keyspace, visit: Visit<'_>) -> Done<()> {
        let sizes = keyspace.sizes(self.time_in(keyspace));
        self.keys += sizes.iter().map(|(_, size)| size.keys).sum::<usize>();
        visit(self, keyspace)
    }

    /// Gives `apply` the records of each segment that is needed.
    fn play(&mut self, mut apply: impl FnMut(&[u8]) -> Done<()>) -> Done<()> {
        self.time = self.restore.snapshot_time();
        let mut segments = self.restore.segments();
        while self.time < self.until
            && let Some(segment) = segments.next().transpose()?
        {
            apply(&segment.records)?;
            let times = self.restore.snapshot_time()..=self.until;
            if let Some((_, profile)) =
                segment.profiles.into_iter().rfind(|(time, _)| times.contains(time))
            {
                self.profile = profile;
            }
            self.time = segment.time.clamp(self.time, self.until);
            self.tell_objects();
        }
        Ok(())
    }

    fn load_cluster(&mut self, about: &About, visit: Visit<'_>) -> Done<()> {
        let until = Date(self.until.0);
        let mut passes = Passes::new(&self.restore.manifest.position)?;
        while !passes.is_done() {
            // The allocator would keep the pages of earlier groups for a while, beside those of this one.
            holdfast_alloc::purge();
            let factory = NodeFactory(empty_node(about)?);
            let new_group = |group, applied| match group {
                0 => ReplicaHost::environment(&factory.0),
                _ => ReplicaHost::environment(&factory.empty(applied)),
            };
            let mut replay = passes.begin(
                &mut self
                    .restore
                    .files(&|| self.tell_objects())
                    .map(|file| Box::new(file) as Box<dyn Read>),
                &new_group,
            )?;
            replay.compares = self.compared.is_some();
            self.play(|records| Ok(replay.take(records, until)?))?;
            let group = passes.end(replay)?;
            self.time =
                passes.left_out().map_or(self.time, |first| self.time.min(Time(first.0 - 1)));
            if let Some(group) = group {
                let context = Context::at(self.time_in(group.engine().keyspace()), 0);
                for what in group.engine().return_all_jobs(
                    context,
                    &Alone,
                    &mut Effects::new(EventClass::NONE),
                ) {
                    let _ = writeln!(io::stderr(), "the backup is restored without {what}");
                }
                self.hand_over(group.engine().keyspace(), visit)?;
            }
        }
        self.compared = self.compared.map(|_| passes.compared());
        Ok(())
    }

    fn load_journal(&mut self, node: &Node) -> Done<()> {
        let (engine, mut compared) = (&node.replica.engine, self.compared);
        let options = ReadOptions::before_records(ClockMillis(i64::MIN));
        rdb::read(
            engine.keyspace(),
            self.restore.files(&|| self.tell_objects()).next().ok_or("its snapshot has no file")?,
            options,
            |_, _| {},
        )?;
        let until = node.date_offset().time(Date(self.until.0));
        // `None` from the first record on that is too late.
        let (mut player, mut next) =
            (Player::new(engine), Some(Position::decode(&self.restore.manifest.position)?.offset));
        self.play(|bytes| {
            let Records { offset, digests, bytes } = Records::decode(bytes)?;
            let Some(first) = next else { return Ok(()) };
            let known =
                first.checked_sub(offset).ok_or("records are missing between two segments")?;
            let mut records = journal::records(bytes.get(known as usize..).unwrap_or_default());
            let mut digests = digests.iter().filter(|(at, _)| *at >= first).peekable();
            while let Some(at) = next {
                while let Some(count) = &mut compared
                    && let Some((_, digest)) = digests.next_if(|of| of.0 == at)
                {
                    match Digest::check(digest, engine)? {
                        Some((_, false)) => {
                            return Err(format!(
                                "the data differs from the digest at byte {at} of the journal"
                            )
                            .into());
                        }
                        checked => *count += u64::from(checked.is_some()),
                    }
                }
                let Some(record) =
                    records.next().map(|record| record.ok_or("a record is cut")).transpose()?
                else {
                    break;
                };
                next = Reader::new(record)
                    .is_none_or(|of| of.now() <= until)
                    .then(|| at.saturating_add(4 + record.len() as u64));
                next.map_or(Ok(()), |_| player.play(record))?;
            }
            Ok(())
        })?;
        self.compared = compared;
        Ok(())
    }
}
