//! Authentication between nodes: both sides prove that they know a shared secret.
//!
//! `client → hello`, `server → greeting and proof`, `client → proof`, `server → refusal or yes`. A
//! proof is an HMAC-SHA256 over hello and greeting, which contain a nonce of each side, so it is
//! useless in any other handshake. The server answers a wrong proof only by closing. What follows
//! is encrypted only with TLS (`socket`). Without it the ports belong on a private network.
//!
//! Both sides tell the versions of the protocol that they speak, and the newest shared one applies
//! to everything that follows ([`Versions`]). Invariant: the handshake itself never changes,
//! because members of any two releases must be able to tell each other why they cannot work
//! together.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::peers::versions::Versions;
use crate::types::NodeId;
use crate::wire::{Malformed, Reader};

/// Maximum duration of a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The refusal of a node without a replica of the group. It is normal during a split or a move.
pub const NO_GROUP: &str = "there is no such Raft group here";

const MAGIC: &[u8; 4] = b"HFR\x02";
const HELLO_LEN: usize = 4 + 1 + 8 + 4 + 8 + 8 + 2 + NONCE_LEN;
const NONCE_LEN: usize = 32;
/// The server's versions, oldest and newest, and its nonce.
const GREETING_LEN: usize = 2 + NONCE_LEN;
const PROOF_LEN: usize = 32;
const REFUSAL_LEN_MAX: usize = 512;

/// What a connection is for. The order is frozen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Votes and other single requests.
    Control,
    /// A stream of appends, heartbeats among them.
    Append,
    /// A snapshot.
    Snapshot,
    /// A node that wants to become a member.
    Join,
    /// Requests on behalf of the other member's clients.
    Forward,
    /// Channels of several groups, each with one of the other purposes.
    Trunk,
    /// The groups that the other member leads, again and again.
    Pulse,
    /// The byte by which the accepting member tells that it aborts.
    Abort,
}

impl Purpose {
    const ALL: [Self; 8] = [
        Self::Control,
        Self::Append,
        Self::Snapshot,
        Self::Join,
        Self::Forward,
        Self::Trunk,
        Self::Pulse,
        Self::Abort,
    ];

    /// Decodes it.
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::ALL.get(usize::from(from.u8("purpose")?)).copied().ok_or(Malformed("purpose"))
    }

    /// Its number on the wire.
    pub fn number(self) -> u8 {
        self as u8
    }
}

/// The first message of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hello {
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// The id of the cluster; 0 if the node belongs to none yet.
    pub cluster: u64,
    /// The Raft group.
    pub group: u32,
    /// The id of the connecting node; 0 if it has none yet.
    pub from: NodeId,
    /// The id of the node to reach; 0 for the leader.
    pub to: NodeId,
    /// The versions that the connecting node speaks.
    pub versions: Versions,
}

/// The cluster's secret, and a second one while it is being replaced.
///
/// A node that accepts a connection proves and demands only its own secret. The connecting node
/// answers with whichever of its two the other has proved.
#[derive(Clone)]
pub struct Secret {
    text: Vec<u8>,
    alternate: Option<Box<Self>>,
    is_data_public: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    /// Creates a secret. An empty one proves nothing, see [`Secret::is_empty`].
    #[must_use]
    pub fn new(text: &[u8]) -> Self {
        Self { text: text.to_vec(), alternate: None, is_data_public: None }
    }

    /// Also connects to nodes whose secret is `text`, unless that is empty.
    #[must_use]
    pub fn with_alternate(self, text: &[u8]) -> Self {
        Self { alternate: (!text.is_empty()).then(|| Box::new(Self::new(text))), ..self }
    }

    /// If this secret is empty, trusts peers of an unknown user while `is_data_public` says that any client may do
    /// anything.
    #[must_use]
    pub fn waived_while(self, is_data_public: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_data_public: Some(Arc::new(is_data_public)), ..self }
    }

    pub(super) fn is_data_public(&self) -> bool {
        self.is_data_public.as_ref().is_some_and(|is_public| is_public())
    }

    /// This secret, and the alternate one.
    pub fn each(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.alternate.as_deref())
    }

    /// Whether there is no secret. Then a certificate or [`local`](super::local) decides who is a member.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    fn mac(&self, parts: &[&[u8]]) -> Hmac<Sha256> {
        // Infallible: HMAC takes keys of any length.
        let mut mac = match Hmac::<Sha256>::new_from_slice(&self.text) {
            Ok(mac) => mac,
            Err(error) => unreachable!("Invariant: HMAC takes any key: {error}"),
        };
        for part in parts {
            mac.update(part);
        }
        mac
    }

    fn prove(&self, parts: &[&[u8]]) -> [u8; PROOF_LEN] {
        self.mac(parts).finalize().into_bytes().into()
    }

    fn holds(&self, parts: &[&[u8]], proof: &[u8]) -> bool {
        // Compares in constant time.
        self.mac(parts).verify_slice(proof).is_ok()
    }

    /// Derives a number that only those who know the secret can compute.
    #[must_use]
    pub fn derive(&self, label: &[u8]) -> u64 {
        let proof = self.prove(&[label]);
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&proof[..8]);
        u64::from_le_bytes(bytes)
    }
}

fn nonce() -> io::Result<[u8; NONCE_LEN]> {
    let mut nonce = [0; NONCE_LEN];
    // A seed must replay byte for byte. Only tests can run a simulation.
    if crate::runtime::tasks::is_simulated() {
        return Ok(nonce);
    }
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(nonce)
}

fn encode(hello: &Hello, nonce: &[u8; NONCE_LEN]) -> [u8; HELLO_LEN] {
    let mut bytes = Vec::with_capacity(HELLO_LEN);
    bytes.extend_from_slice(MAGIC);
    bytes.push(hello.purpose.number());
    bytes.extend_from_slice(&hello.cluster.to_le_bytes());
    bytes.extend_from_slice(&hello.group.to_le_bytes());
    bytes.extend_from_slice(&hello.from.to_le_bytes());
    bytes.extend_from_slice(&hello.to.to_le_bytes());
    bytes.extend_from_slice(&[hello.versions.oldest, hello.versions.newest]);
    bytes.extend_from_slice(nonce);
    let mut hello = [0; HELLO_LEN];
    hello.copy_from_slice(&bytes);
    hello
}

fn versions(from: &mut Reader<'_>) -> Result<Versions, Malformed> {
    Ok(Versions { oldest: from.u8("version")?, newest: from.u8("version")? })
}

fn decode(bytes: &[u8; HELLO_LEN]) -> Result<Hello, Malformed> {
    let Some(rest) = bytes.strip_prefix(MAGIC) else { return Err(Malformed("hello")) };
    let mut from = Reader::new(rest);
    Ok(Hello {
        purpose: Purpose::read(&mut from)?,
        cluster: from.u64("cluster")?,
        group: from.u32("group")?,
        from: from.u64("from")?,
        to: from.u64("to")?,
        versions: versions(&mut from)?,
    })
}

pub(super) fn refused(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

/// Reads whether the server accepts. An error has the text of its refusal.
async fn read_verdict(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let len = usize::from(stream.read_u16_le().await?);
    if len == 0 {
        return Ok(());
    }
    if len > REFUSAL_LEN_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a refusal that is too long"));
    }
    let mut text = vec![0; len];
    stream.read_exact(&mut text).await?;
    Err(refused(String::from_utf8_lossy(&text).into_owned()))
}

async fn refuse(stream: &mut (impl AsyncWrite + Unpin), text: &str) -> io::Result<()> {
    let text = &text.as_bytes()[..text.len().min(REFUSAL_LEN_MAX)];
    stream.write_u16_le(text.len() as u16).await?;
    stream.write_all(text).await?;
    stream.flush().await
}

/// Performs the handshake on the connecting side. Returns the version of what follows.
///
/// # Errors
/// When the other side refuses (with its text), does not know the secret, or disconnects.
pub async fn connect(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &Hello,
    secret: &Secret,
) -> io::Result<u8> {
    let talk = async {
        let own = hello.versions;
        let hello = encode(hello, &nonce()?);
        stream.write_all(&hello).await?;
        stream.flush().await?;
        let mut theirs = [0; GREETING_LEN + PROOF_LEN];
        stream.read_exact(&mut theirs).await?;
        let (greeting, proof) = theirs.split_at(GREETING_LEN);
        let proved = secret.each().find(|one| one.holds(&[b"server", &hello, greeting], proof));
        let Some(secret) = proved else {
            return Err(refused(
                "the node at the other end does not know this node's raft-secret: it must be the \
                 same on all members"
                    .to_owned(),
            ));
        };
        stream.write_all(&secret.prove(&[b"client", &hello, greeting])).await?;
        stream.flush().await?;
        // Without a shared version the other side refuses, and its text says so.
        read_verdict(stream).await?;
        versions(&mut Reader::new(greeting))?.shared_with(own).map_err(refused)
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, talk)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Reads the first message of a peer.
///
/// # Errors
/// `InvalidData` if the peer sends something else; `UnexpectedEof` if it disconnects without
/// sending anything, as health checks do.
async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; HELLO_LEN]> {
    let mut bytes = [0; HELLO_LEN];
    let mut len = 0;
    while len < HELLO_LEN {
        len += match stream.read(&mut bytes[len..]).await? {
            0 if len == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            0 => return Err(Malformed("hello").into()),
            more => more,
        };
        if !bytes.starts_with(&MAGIC[..len.min(MAGIC.len())]) {
            return Err(Malformed("hello").into());
        }
    }
    Ok(bytes)
}

/// Performs the handshake on the accepting side, which speaks `own` versions. `judge` may refuse a
/// peer that knows the secret. Returns what the peer said, and the version of what follows.
///
/// # Errors
/// When the peer does not know the secret, is refused, or disconnects.
pub async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    secret: &Secret,
    own: Versions,
    judge: impl FnOnce(&Hello) -> Result<(), String>,
) -> io::Result<(Hello, u8)> {
    let talk = async {
        let bytes = read_hello(stream).await?;
        let hello = decode(&bytes)?;
        let greeting = [&[own.oldest, own.newest][..], &nonce()?].concat();
        stream.write_all(&greeting).await?;
        stream.write_all(&secret.prove(&[b"server", &bytes, &greeting])).await?;
        stream.flush().await?;
        let mut proof = [0; PROOF_LEN];
        // A peer that leaves here may just have tired of waiting for this node's start. If its secret
        // differs, each side finds that out for certain when it connects.
        stream.read_exact(&mut proof).await?;
        if !secret.holds(&[b"client", &bytes, &greeting], &proof) {
            return Err(refused("it does not know this node's raft-secret".to_owned()));
        }
        let version = match judge(&hello).and_then(|()| own.shared_with(hello.versions)) {
            Ok(version) => version,
            Err(text) => {
                refuse(stream, &text).await?;
                return Err(refused(text));
            }
        };
        stream.write_u16_le(0).await?;
        stream.flush().await?;
        Ok((hello, version))
    };
    tokio::time::timeout(HANDSHAKE_TIMEOUT, talk)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELLO: Hello = Hello {
        purpose: Purpose::Forward,
        cluster: 0x0102_0304_0506_0708,
        group: 0,
        from: 2,
        to: 3,
        versions: Versions { oldest: 2, newest: 3 },
    };

    /// What both sides get if the accepting one speaks these versions.
    async fn shake(own: Versions) -> (io::Result<u8>, io::Result<(Hello, u8)>) {
        let (mut near, mut far) = tokio::io::duplex(1024);
        let secret = Secret::new(b"a secret");
        tokio::join!(
            connect(&mut near, &HELLO, &secret),
            accept(&mut far, &secret, own, |_| Ok(()))
        )
    }

    #[tokio::test]
    async fn a_release_older_or_newer_is_talked_to_in_the_shared_version() {
        for (own, shared) in [((1, 2), 2), ((2, 3), 3), ((3, 4), 3)] {
            let own = Versions { oldest: own.0, newest: own.1 };
            let (connected, accepted) = shake(own).await;
            assert_eq!(connected.expect("a handshake"), shared);
            assert_eq!(accepted.expect("a handshake"), (HELLO, shared));
        }
    }

    #[tokio::test]
    async fn without_a_shared_version_both_sides_get_the_same_text() {
        for version in [1, 4] {
            let (connected, accepted) = shake(Versions { oldest: version, newest: version }).await;
            let (near, far) = (connected.expect_err("refused"), accepted.expect_err("refused"));
            assert_eq!(near.kind(), io::ErrorKind::PermissionDenied);
            assert_eq!(near.to_string(), far.to_string());
            let named = format!(
                "speaks versions 2 to 3 of the protocol between members, and the \
                                 other one version {version}:"
            );
            assert!(near.to_string().contains(&named), "{near}");
        }
    }

    /// Members of any two releases understand this.
    #[test]
    fn the_hello_is_frozen_for_ever() {
        let bytes = encode(&HELLO, &[0xaa; NONCE_LEN]);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let (head, nonce) = hex.split_at(hex.len() - 2 * NONCE_LEN);
        assert_eq!(head, "4846520204080706050403020100000000020000000000000003000000000000000203");
        assert_eq!(nonce, "aa".repeat(NONCE_LEN));
        assert_eq!(decode(&bytes), Ok(HELLO));
    }
}
