//! Saves a snapshot to a file while commands keep running.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::Path;
use std::sync::atomic::Ordering::Acquire;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use holdfast_alloc::buffers::Buffer;
use holdfast_engine::dump::Sink;
use holdfast_engine::dump::record::Detail;
use holdfast_engine::engine::Engine;
use holdfast_engine::host::Host;
use holdfast_engine::keyspace::SnapshotError;
use holdfast_engine::time::ClockMillis;

use super::dumps::{self, Fingerprint, KnownFiles, Relation};
use super::files::{self, InSteps};
use super::persist::Persist;
use super::rdb::{self, Written};

/// Size of the write buffer in bytes.
const BUFFER_LEN: usize = 256 * 1024;

/// Whether an RDB file gets a checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum {
    /// It does. A journal's base snapshot must have one.
    Yes,
    /// It ends in zeros instead: `rdbchecksum no`.
    No,
}

/// The file that a snapshot is written to.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotPath<'a> {
    /// Its path.
    pub path: &'a Path,
    /// Whether it gets a checksum.
    pub checksum: Checksum,
    /// Names and values of AUX fields about the moment that is saved.
    pub about: &'a [(&'static str, String)],
    /// Who will load it.
    pub detail: Detail,
}

impl<'a> SnapshotPath<'a> {
    /// The base of a journal.
    pub(super) fn base(path: &'a Path) -> Self {
        Self { path, checksum: Checksum::Yes, about: &[], detail: Detail::Plain }
    }
}

fn begin_failed(error: SnapshotError) -> io::Error {
    match error {
        SnapshotError::InProgress => {
            io::Error::new(io::ErrorKind::ResourceBusy, "another snapshot is being taken")
        }
        SnapshotError::Busy(error) => {
            io::Error::new(io::ErrorKind::ResourceBusy, error.text().to_owned())
        }
    }
}

impl Persist {
    /// Fails once a shutdown has cancelled the running job.
    ///
    /// # Errors
    /// `Interrupted`.
    pub fn check_cancelled(&self) -> io::Result<()> {
        if self.cancelled.load(Acquire) {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "cancelled by a shutdown"));
        }
        Ok(())
    }

    /// Writes a snapshot of all keys to `file`, atomically. `at_cut` is called at the moment whose
    /// state is saved.
    ///
    /// # Errors
    /// I/O errors; `ResourceBusy` while another snapshot is being taken or a script holds keys for
    /// too long; `Interrupted` after `cancel`.
    pub fn write_snapshot(
        &self,
        engine: &Engine,
        host: &dyn Host,
        file: SnapshotPath<'_>,
        at_cut: impl FnOnce(),
    ) -> io::Result<Written> {
        self.write_and_then(engine, host, file, at_cut, |_| Ok(()))
    }

    /// As [`Persist::write_snapshot`], for the dump of a single server, which the next start may load.
    ///
    /// # Errors
    /// As that.
    pub fn write_dump(
        &self,
        engine: &Engine,
        host: &dyn Host,
        file: SnapshotPath<'_>,
        at_cut: impl FnOnce(),
    ) -> io::Result<Written> {
        let name = self.dump_name();
        let relation = Cell::new(Relation::Ahead);
        let at_cut = || {
            if self.journal.is_on() {
                relation.set(Relation::Covered);
            }
            at_cut();
        };
        let own_journal = |known: &KnownFiles| {
            let is_own = known.has_journal(&self.journal_name());
            is_own.then(|| self.location()).filter(|location| location.dir.is_dir())
        };
        let written = self.write_and_then(engine, host, file, at_cut, |dump| {
            let mut known = self.known.lock();
            known.add(&name, file.path, (relation.get(), Fingerprint::of(dump)?))?;
            if let Some(location) = own_journal(&known) {
                dumps::warn_if_unlisted(known.write_list(&location));
            }
            Ok(())
        })?;
        let mut known = self.known.lock();
        known.forget_replaced(&name);
        if let Some(location) = own_journal(&known) {
            if relation.get() == Relation::Ahead && known.is_start_dump(&name) {
                dumps::warn_if_unlisted(dumps::supersede(&location));
                known.forget_journal();
            } else {
                dumps::warn_if_unlisted(known.write_list(&location));
            }
        }
        Ok(written)
    }

    /// Calls `before_rename` with the complete file, before that has its name.
    fn write_and_then(
        &self,
        engine: &Engine,
        host: &dyn Host,
        file: SnapshotPath<'_>,
        at_cut: impl FnOnce(),
        before_rename: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<Written> {
        let SnapshotPath { path, checksum, about, detail } = file;
        let keyspace = engine.keyspace();
        let compress = self.settings.rdbcompression();
        let sink = if compress { Sink::compressing() } else { Sink::plain() };
        let created =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().to_string();
        let memory = holdfast_alloc::used_memory().to_string();
        let of_server: [(&[u8], &[u8]); 5] = [
            (b"redis-ver", holdfast_config::REDIS_VERSION.as_bytes()),
            (b"redis-bits", b"64"),
            (b"ctime", created.as_bytes()),
            (b"used-mem", memory.as_bytes()),
            (b"holdfast-ver", env!("CARGO_PKG_VERSION").as_bytes()),
        ];
        let mut aux = of_server.to_vec();
        let date = host.time_us().map(|us| keyspace.date_offset().date(ClockMillis(us / 1000)));
        let date = date.map(|date| date.0.to_string());
        aux.extend(date.as_ref().map(|date| (rdb::AUX_DATE, date.as_bytes())));
        aux.extend(about.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        let written = files::replace(path, |file: &mut File| {
            let began = Instant::now();
            let mut snapshot =
                keyspace.begin_snapshot(detail, sink, host, at_cut).map_err(begin_failed)?;
            self.cuts.note(began.elapsed());
            let total = snapshot.sizes().iter().map(|size| size.keys as u64).sum();
            self.saving.set(0, total);
            let _charge = Buffer::Snapshot.charge(BUFFER_LEN);
            let out = BufWriter::with_capacity(BUFFER_LEN, InSteps::new(&*file));
            let written = rdb::write(
                keyspace,
                &mut snapshot,
                &aux,
                checksum == Checksum::Yes,
                out,
                |keys| {
                    self.saving.set(keys, total);
                    self.check_cancelled()
                },
            )?;
            if snapshot.has_field_expiries() {
                rdb::mark_field_expiries(file, written.len)?;
            }
            drop(snapshot);
            before_rename(file)?;
            Ok(written)
        });
        self.saving.set(0, 0);
        written
    }
}
