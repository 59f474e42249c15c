//! What the server itself puts into a backup. Frozen.

use holdfast_raft::wire::{self, Malformed, Reader};

/// What the records of a backup are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Journal = 1,
    Cluster = 2,
}

/// What a restore must know before it loads a snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct About {
    pub(crate) origin: Origin,
    pub(crate) databases: u16,
    pub(crate) hash_seed: u64,
}

impl About {
    pub(crate) fn encode(self) -> Vec<u8> {
        [&[self.origin as u8][..], &self.databases.to_le_bytes(), &self.hash_seed.to_le_bytes()]
            .concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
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
pub(crate) struct Position {
    pub(crate) run: u64,
    pub(crate) offset: u64,
    pub(crate) digests: u64,
}

impl Position {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.run, self.offset, self.digests].map(u64::to_le_bytes).concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        Ok(Self {
            run: from.u64("run")?,
            offset: from.u64("offset")?,
            digests: from.u64("digests")?,
        })
    }
}

/// A segment of one server.
pub(crate) struct Records<'a> {
    /// Where they begin.
    pub(crate) offset: u64,
    /// Of shards, each with the offset at which it was taken.
    pub(crate) digests: Vec<(u64, Vec<u8>)>,
    /// As in a frame of the journal.
    pub(crate) bytes: &'a [u8],
}

impl<'a> Records<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.offset.to_le_bytes().to_vec();
        wire::put_u32(&mut out, self.digests.len() as u32);
        for (offset, digest) in &self.digests {
            wire::put_u64(&mut out, *offset);
            wire::put_bytes(&mut out, digest);
        }
        out.extend_from_slice(self.bytes);
        out
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let (offset, count) = (from.u64("offset")?, from.count(12, "digests")?);
        let digests = (0..count)
            .map(|_| Ok((from.u64("offset")?, from.bytes("digest")?.to_vec())))
            .collect::<Result<_, _>>()?;
        Ok(Self { offset, digests, bytes: from.rest() })
    }
}
