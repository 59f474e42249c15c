//! The bytes of an object. Frozen.
//!
//! `HFBK | version u8 | is encrypted u8 | owner u64 | salt 32? | content | tag 16? | crc32 u32`. The checksum and
//! the tag also cover the object's name. Each object has its own key for AES-256-GCM, which HKDF-SHA256 derives
//! from the operator's key and the salt.

use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use holdfast_alloc::buffers::Buffer;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::error::Error;

const MAGIC: &[u8; 4] = b"HFBK";
pub(crate) const HEAD_LEN: usize = 14;
const SALT_LEN: usize = 32;
/// A shorter key is probably a password, which could be guessed. A longer file is probably the wrong one.
const KEY_LENS: std::ops::RangeInclusive<usize> = 32..=4096;

/// An object has the oldest version that can hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    First = 1,
    /// A segment with its lineage.
    Lineage = 2,
}

/// What an object says about its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) version: Version,
    pub(crate) owner: u64,
}

/// The secret in `backup-key-file`.
#[derive(Clone)]
pub struct Key(Vec<u8>);

impl Key {
    /// Reads a key. What editors and shells put around a text does not count.
    ///
    /// # Errors
    /// If the file cannot be read, or its key is too short or too long.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let refused =
            |why: &str| Error::Refused(format!("backup-key-file {}: {why}", path.display()));
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path)
            .and_then(|file| file.take(2 * *KEY_LENS.end() as u64).read_to_end(&mut bytes));
        read.map_err(|error| refused(&error.to_string()))?;
        // Invariant: this trimming never changes, because it defines the keys of existing backups.
        let key = str::from_utf8(&bytes)
            .map_or(&bytes[..], |text| text.trim_start_matches('\u{feff}').trim().as_bytes());
        match KEY_LENS.contains(&key.len()) {
            true => Ok(Self(key.to_vec())),
            false => Err(refused(
                "a key has 32 to 4096 random bytes: make one with 'openssl rand -hex 32'",
            )),
        }
    }

    /// The key of one object. It is used once, so its nonce can be fixed.
    fn derive(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = secret
            .expand(&[b"holdfast backup"], &AES_256_GCM)
            .expect("Invariant: HKDF yields 32 bytes");
        (LessSafeKey::new(key.into()), Nonce::assume_unique_for_key([0; 12]))
    }
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 4] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(name.as_bytes());
    sum.update(bytes);
    sum.finalize().to_le_bytes()
}

/// Makes an object of these pieces.
pub(crate) fn seal(
    name: &str,
    Head { version, owner }: Head,
    key: Option<&Key>,
    content: &[&[u8]],
) -> Result<Bytes, Error> {
    let growing = Buffer::Backup.growing();
    let mut out =
        [&MAGIC[..], &[version as u8, key.is_some().into()], &owner.to_le_bytes()].concat();
    out.reserve_exact(content.iter().map(|piece| piece.len()).sum::<usize>() + 2 * SALT_LEN);
    out.resize(HEAD_LEN + key.map_or(0, |_| SALT_LEN), 0);
    getrandom::fill(&mut out[HEAD_LEN..]).map_err(|error| Error::Unavailable(error.to_string()))?;
    content.iter().for_each(|piece| out.extend_from_slice(piece));
    if let Some(key) = key {
        let (head, content) = out.split_at_mut(HEAD_LEN + SALT_LEN);
        let (key, nonce) = key.derive(&head[HEAD_LEN..]);
        let tag = key.seal_in_place_separate_tag(
            nonce,
            Aad::from([name.as_bytes(), head].concat()),
            content,
        );
        out.extend_from_slice(tag.expect("Invariant: an object is shorter than 64 GiB").as_ref());
    }
    out.extend(checksum(name, &out));
    let object = Buffer::Backup.vec(|| out);
    drop(growing);
    Ok(Bytes::from_owner(object))
}

/// Checks an object. Returns its head and its content.
pub(crate) fn open(name: &str, key: Option<&Key>, object: Bytes) -> Result<(Head, Bytes), Error> {
    let (damaged, refused) = (
        || Error::Damaged(name.to_owned()),
        |why| Error::Refused(format!("the object {name} {why}")),
    );
    let (body, _) = object
        .split_last_chunk()
        .filter(|(body, sum)| checksum(name, body) == **sum)
        .ok_or_else(damaged)?;
    let head = body.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk::<10>());
    let [version, is_encrypted, owner @ ..] = *head.ok_or_else(damaged)?;
    let version = match version {
        1 => Version::First,
        2 => Version::Lineage,
        _ => return Err(refused("was written by a later release: install that one")),
    };
    let (about, end) = (Head { version, owner: u64::from_le_bytes(owner) }, body.len());
    match (is_encrypted, key) {
        (0, None) => Ok((about, object.slice(HEAD_LEN..end))),
        (0, Some(_)) => {
            Err(refused("is not encrypted: leave backup-key-file out, or use another backup-url"))
        }
        (_, None) => Err(refused("is encrypted: name its key with backup-key-file")),
        (_, Some(key)) => {
            let mut object = Buffer::Backup.vec(|| object.to_vec());
            let start = HEAD_LEN + SALT_LEN;
            let (head, content) = object[..end].split_at_mut_checked(start).ok_or_else(damaged)?;
            let (key, nonce) = key.derive(&head[HEAD_LEN..]);
            let opened =
                key.open_in_place(nonce, Aad::from([name.as_bytes(), head].concat()), content);
            let len = opened
                .map_err(|_| refused("was not written with the key in backup-key-file"))?
                .len();
            Ok((about, Bytes::from_owner(object).slice(start..start + len)))
        }
    }
}
