//! What the server itself puts into a backup. Frozen.

use holdfast_raft::wire::{self, Malformed, Reader};

/// What the records of a backup are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Journal = 1,
    Cluster = 2,
}

/// What a restore must know before it loads a snapshot.
#[derive(Debug, Clone, Copy)]
pub(super) struct About {
    pub(super) origin: Origin,
    pub(super) databases: u16,
    pub(super) hash_seed: u64,
}

impl About {
    pub(super) fn encode(self) -> Vec<u8> {
        [&[self.origin as u8][..], &self.databases.to_le_bytes(), &self.hash_seed.to_le_bytes()]
            .concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let origin = match from.u8("origin")? {
            1 => Origin::Journal,
            2 => Origin::Cluster,
            _ => return Err(Malformed("backup: a later release has written it")),
        };
        Ok(Self { origin, databases: from.u16("databases")?, hash_seed: from.u64("seed")? })
    }
}

/// A place in a journal: the bytes since the process with this run began. Digests count, so that they are uploaded.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) run: u64,
    pub(super) offset: u64,
    pub(super) digests: u64,
}

impl Position {
    pub(super) fn encode(self) -> Vec<u8> {
        [self.run, self.offset, self.digests].map(u64::to_le_bytes).concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        Ok(Self {
            run: from.u64("run")?,
            offset: from.u64("offset")?,
            digests: from.u64("digests")?,
        })
    }
}

/// A segment of one server.
pub(super) struct Records<'a> {
    /// Where they begin.
    pub(super) offset: u64,
    /// Of shards, each with the offset at which it was taken.
    pub(super) digests: Vec<(u64, Vec<u8>)>,
    /// As in a frame of the journal.
    pub(super) bytes: &'a [u8],
}

impl<'a> Records<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.offset.to_le_bytes().to_vec();
        wire::put_u32(&mut out, self.digests.len() as u32);
        for (offset, digest) in &self.digests {
            wire::put_u64(&mut out, *offset);
            wire::put_bytes(&mut out, digest);
        }
        out.extend_from_slice(self.bytes);
        out
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let (offset, count) = (from.u64("offset")?, from.count(12, "digests")?);
        let digests = (0..count)
            .map(|_| Ok((from.u64("offset")?, from.bytes("digest")?.to_vec())))
            .collect::<Result<_, _>>()?;
        Ok(Self { offset, digests, bytes: from.rest() })
    }
}
