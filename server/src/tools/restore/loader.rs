//! Brings a moment of a continuous backup into memory, and shows its progress.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_backup::{Archive, Restore, Time};
use holdfast_cluster::Applied;
use holdfast_cluster::archive::Passes;
use holdfast_cluster::digest::Digest;
use holdfast_config::{Config, Request};
use holdfast_engine::context::Context;
use holdfast_engine::dump::journal::Reader;
use holdfast_engine::effects::{Effects, EventClass};
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Alone;
use holdfast_engine::keyspace::Keyspace;
use holdfast_engine::time::{ClockMillis, Date};
use holdfast_raft::types::GroupId;
use holdfast_store::claim::Claims;
use holdfast_store::journal::{self, Player};
use holdfast_store::rdb::{self, ReadOptions};

use crate::backup::format::{About, Origin, Position, Records};
use crate::lifecycle::node_with_seed;
use crate::member::factory::NodeFactory;
use crate::member::host::ReplicaHost;
use crate::node::Node;

pub(super) const TELL_EVERY: Duration = Duration::from_secs(2);

/// Every error of these tools is only shown.
pub(super) type Done<T> = Result<T, Box<dyn std::error::Error>>;

/// A key as redis-cli quotes it, so that none of its bytes can act on a terminal.
pub(super) fn quoted(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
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
pub(super) type Visit<'v> = &'v mut dyn FnMut(&Loader<'_>, &Keyspace) -> Done<()>;

/// Gets the empty engine of a group before each pass over its records. A cluster's has the position in its log.
pub(super) type Prepare<'p> = &'p dyn Fn(&Engine, Option<(GroupId, Arc<Applied>)>);

/// Brings a backup into memory, one group at a time.
pub(super) struct Loader<'a> {
    pub(super) restore: Restore<'a>,
    pub(super) until: Time,
    /// The time of what is loaded so far, and its users and settings.
    pub(super) time: Time,
    pub(super) profile: Vec<u8>,
    pub(super) keys: usize,
    /// The number of digests that have matched; `None` if they are skipped.
    pub(super) compared: Option<u64>,
    pub(super) prepare: Option<Prepare<'a>>,
    told: Cell<Instant>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(archive: &'a Archive, until: Option<Time>) -> Done<Self> {
        let restore = archive.restore(until)?;
        let (time, profile) = (restore.snapshot_time(), restore.manifest.profile.clone());
        Ok(Self {
            restore,
            until: until.unwrap_or(Time(i64::MAX)),
            time,
            profile,
            keys: 0,
            compared: None,
            prepare: None,
            told: Instant::now().into(),
        })
    }

    pub(super) fn tell(&self, text: impl FnOnce() -> String) {
        if self.told.get().elapsed() > TELL_EVERY {
            self.told.set(Instant::now());
            let _ = writeln!(io::stderr(), "{}", text());
        }
    }

    fn tell_objects(&self) {
        let (read, all) = self.restore.progress();
        self.tell(|| format!("read {read} of {all} objects, at {}", self.time));
    }

    pub(super) fn load(&mut self, visit: Visit<'_>) -> Done<()> {
        let about = About::decode(&self.restore.manifest.about)?;
        if about.origin == Origin::Cluster {
            return self.load_cluster(&about, visit);
        }
        let node = empty_node(&about)?;
        if let Some(prepare) = self.prepare {
            prepare(&node.replica.engine, None);
        }
        self.load_journal(&node)?;
        self.hand_over(node.replica.engine.keyspace(), visit)
    }

    /// The time of what is loaded, by the clock of that data.
    pub(super) fn time_in(&self, keyspace: &Keyspace) -> ClockMillis {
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
            let prepare = self.prepare;
            let new_group = |group, applied: Arc<Applied>| {
                let node = match group {
                    0 => Arc::clone(&factory.0),
                    _ => factory.empty(Arc::clone(&applied)),
                };
                if let Some(prepare) = prepare {
                    prepare(&node.replica.engine, Some((group, applied)));
                }
                ReplicaHost::environment(&node)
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
