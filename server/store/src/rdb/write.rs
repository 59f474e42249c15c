//! Writing a snapshot as an RDB file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, Write};
use std::os::unix::fs::FileExt;

use holdfast_engine::dump::payload::write_libraries;
use holdfast_engine::dump::record::{Detail, opcode};
use holdfast_engine::dump::{RDB_VERSION_FIELD_EXPIRY, RDB_VERSION_WRITTEN, Sink, crc64};
use holdfast_engine::keyspace::{Keyspace, Locks, Snapshot};
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::DateOffset;

use super::fields::{
    AUX_DATE_OFFSET, AUX_GROUP_LOCKS, AUX_HIGHEST_DATE_OFFSET, AUX_JOB_DEADLINES, AUX_LOCKS,
    AUX_MARKS, AUX_PLACEMENT, AUX_UNCONFIRMED, MAGIC,
};

/// Size of a written snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Written {
    /// Bytes.
    pub len: u64,
    /// Keys.
    pub keys: u64,
}

/// Counts the bytes written and computes their checksum.
struct Output<W> {
    inner: W,
    len: u64,
    crc: Option<u64>,
}

impl<W: Write> Output<W> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.len += bytes.len() as u64;
        if let Some(crc) = &mut self.crc {
            *crc = crc64(*crc, bytes);
        }
        self.inner.write_all(bytes)
    }

    fn end(mut self) -> io::Result<u64> {
        self.put(&[opcode::END])?;
        let crc = self.crc.take().unwrap_or(0);
        self.put(&crc.to_le_bytes())?;
        self.inner.flush()?;
        Ok(self.len)
    }

    fn flush_sink(&mut self, sink: &mut Sink) -> io::Result<()> {
        self.put(&sink.bytes)?;
        sink.bytes.clear();
        Ok(())
    }
}

fn push_aux(sink: &mut Sink, name: &[u8], value: &[u8]) {
    sink.byte(opcode::AUX);
    sink.string(name);
    sink.string(value);
}

fn version_digits(version: u16) -> String {
    format!("{version:04}")
}

/// The field [`AUX_LOCKS`] without leases.
fn only_token(token: u64) -> Vec<u8> {
    let locks = Locks::default();
    locks.raise_token(token);
    locks.save(DateOffset::NONE)
}

fn head(aux: &[(&[u8], &[u8])], offset: DateOffset, locks: &[u8]) -> Sink {
    let mut sink = Sink::plain();
    sink.raw(MAGIC);
    sink.raw(version_digits(RDB_VERSION_WRITTEN).as_bytes());
    for (name, value) in aux {
        push_aux(&mut sink, name, value);
    }
    if offset != DateOffset::NONE {
        push_aux(&mut sink, AUX_DATE_OFFSET, offset.0.to_string().as_bytes());
    }
    push_aux(&mut sink, AUX_LOCKS, locks);
    sink
}

/// Writes a whole snapshot, with `aux` among the fields at its beginning. `progress` is called with
/// the number of keys written so far; an error from it aborts the snapshot.
///
/// # Errors
/// Errors of `out` and of `progress`.
pub fn write<W: Write>(
    keyspace: &Keyspace,
    snapshot: &mut Snapshot<'_>,
    aux: &[(&[u8], &[u8])],
    checksum: bool,
    out: W,
    mut progress: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<Written> {
    let mut out = Output { inner: out, len: 0, crc: checksum.then_some(0) };
    let mut sink = head(aux, snapshot.date_offset(), snapshot.locks());
    // It only grows, so a value from after the cut does no harm.
    let highest_ms = keyspace.highest_date_offset().0;
    if highest_ms > snapshot.date_offset().0.max(0) {
        push_aux(&mut sink, AUX_HIGHEST_DATE_OFFSET, highest_ms.to_string().as_bytes());
    }
    if !snapshot.unconfirmed().is_empty() {
        push_aux(&mut sink, AUX_UNCONFIRMED, snapshot.unconfirmed());
    }
    if !snapshot.job_deadlines().is_empty() {
        push_aux(&mut sink, AUX_JOB_DEADLINES, snapshot.job_deadlines());
    }
    if snapshot.detail() == Detail::Replica {
        push_aux(&mut sink, AUX_PLACEMENT, &keyspace.placement().to_le_bytes());
        for marks in snapshot.marks() {
            let mut value = Vec::with_capacity(4 + 8 * marks.marks.len());
            value.extend_from_slice(&marks.db.0.to_le_bytes());
            value.extend_from_slice(&marks.shard.to_le_bytes());
            marks.marks.iter().for_each(|mark| value.extend_from_slice(&mark.to_le_bytes()));
            push_aux(&mut sink, AUX_MARKS, &value);
        }
    }
    out.flush_sink(&mut sink)?;
    write_libraries(snapshot.libraries().codes(), &mut sink);
    out.flush_sink(&mut sink)?;
    let sizes = snapshot.sizes().to_vec();
    let (mut keys, mut selected, mut sized) = (0u64, None, BTreeSet::new());
    while let Some(run) = snapshot.next_run() {
        if selected != Some(run.db()) {
            selected = Some(run.db());
            sink.byte(opcode::SELECT_DB);
            sink.len(run.db().0.into());
            if sized.insert(run.db())
                && let Some(size) = sizes.iter().find(|size| size.db == run.db())
            {
                sink.byte(opcode::RESIZE_DB);
                sink.len(size.keys as u64);
                sink.len(size.expires as u64);
            }
        }
        out.flush_sink(&mut sink)?;
        let count = run.key_count() as u64;
        run.write(|piece| out.put(piece).and_then(|()| progress(keys)))?;
        keys += count;
        progress(keys)?;
    }
    Ok(Written { len: out.end()?, keys })
}

/// Gives a finished file of `len` bytes the version of Redis 7.4, so that older releases refuse it with the
/// reason. Whether it needs that is known only once all keys are written.
pub(crate) fn mark_field_expiries(file: &File, len: u64) -> io::Result<()> {
    static ZEROS: [u8; 16 << 10] = [0; 16 << 10];
    let [old, new] = [RDB_VERSION_WRITTEN, RDB_VERSION_FIELD_EXPIRY].map(version_digits);
    file.write_all_at(new.as_bytes(), MAGIC.len() as u64)?;
    let mut sum = [0; 8];
    let sum_at = len - sum.len() as u64;
    file.read_exact_at(&mut sum, sum_at)?;
    if sum == [0; 8] {
        return Ok(());
    }
    // This checksum is linear, so it changes by the checksum of the difference, and no byte is read again.
    let difference: Vec<u8> = old.bytes().zip(new.bytes()).map(|(old, new)| old ^ new).collect();
    let rest = (MAGIC.len() + new.len()) as u64..sum_at;
    let change = rest.step_by(ZEROS.len()).fold(crc64(0, &difference), |crc, at| {
        crc64(crc, &ZEROS[..(sum_at - at).min(ZEROS.len() as u64) as usize])
    });
    file.write_all_at(&(u64::from_le_bytes(sum) ^ change).to_le_bytes(), sum_at)
}

/// Writes a file that has only the function libraries with this source code.
///
/// # Errors
/// Errors of `out`.
pub fn write_functions<'a>(
    codes: impl Iterator<Item = &'a [u8]>,
    out: impl Write,
) -> io::Result<()> {
    let mut out = Output { inner: out, len: 0, crc: Some(0) };
    let mut sink = head(&[], DateOffset::NONE, &only_token(0));
    write_libraries(codes, &mut sink);
    out.flush_sink(&mut sink)?;
    out.end().map(drop)
}

/// Gives `put` what [`Joined`] needs of the Raft group with these slots, in pieces of about `piece_len` bytes.
///
/// # Errors
/// Those of `put`.
pub fn write_part<E>(
    mut snapshot: Snapshot<'_>,
    slots: SlotRange,
    piece_len: usize,
    mut put: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let mut sink = Sink::plain();
    push_aux(&mut sink, AUX_GROUP_LOCKS, snapshot.locks());
    if slots.contains(0) {
        write_libraries(snapshot.libraries().codes(), &mut sink);
    }
    for size in snapshot.sizes() {
        sink.byte(opcode::SELECT_DB);
        sink.len(size.db.0.into());
        sink.byte(opcode::RESIZE_DB);
        [size.keys, size.expires].into_iter().for_each(|count| sink.len(count as u64));
    }
    while let Some(run) = snapshot.next_run() {
        sink.byte(opcode::SELECT_DB);
        sink.len(run.db().0.into());
        run.write(|piece| {
            sink.raw(piece);
            if sink.bytes.len() >= piece_len {
                put(&sink.bytes)?;
                sink.bytes.clear();
            }
            Ok(())
        })?;
    }
    drop(snapshot);
    put(&sink.bytes)
}

/// Writes one file from the snapshots of several keyspaces that have no key in common.
pub struct Joined<W>(Output<W>);

impl<W: Write> Joined<W> {
    /// Writes the beginning of the file. `token` is the counter of fencing tokens.
    ///
    /// # Errors
    /// Errors of `out`.
    pub fn begin(out: W, aux: &[(&[u8], &[u8])], token: u64) -> io::Result<Self> {
        let mut out = Output { inner: out, len: 0, crc: Some(0) };
        out.flush_sink(&mut head(aux, DateOffset::NONE, &only_token(token)))?;
        Ok(Self(out))
    }

    /// Begins with all that precedes the end mark of another such file.
    ///
    /// # Errors
    /// Errors of both.
    pub fn begin_with(out: W, mut body: impl BufRead) -> io::Result<Self> {
        let mut out = Output { inner: out, len: 0, crc: Some(0) };
        while let piece @ [_, ..] = body.fill_buf()? {
            let len = piece.len();
            out.put(piece)?;
            body.consume(len);
        }
        Ok(Self(out))
    }

    /// Raises the token counter of whoever loads the file.
    ///
    /// # Errors
    /// Errors of the output.
    pub fn raise_token(&mut self, token: u64) -> io::Result<()> {
        let mut sink = Sink::plain();
        push_aux(&mut sink, AUX_LOCKS, &only_token(token));
        self.0.flush_sink(&mut sink)
    }

    /// Appends libraries or keys in the format of the file.
    ///
    /// # Errors
    /// Errors of the output.
    pub fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.put(bytes)
    }

    /// Writes the end of the file. Returns its length.
    ///
    /// # Errors
    /// Errors of the output.
    pub fn end(self) -> io::Result<u64> {
        self.0.end()
    }
}
