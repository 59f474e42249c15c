//! Takes a lock away from its holders on one node, over a connection of its own.
//!
//! A plain DEL that arrived late would remove a later holder's lock. So the client first looks at the
//! key, and then sends a request that is void unless the key is still what it saw.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::timeout;

use crate::net::connection::link::Link;
use crate::net::connection::locate;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::LinkError;
use crate::net::protocol::{
    Answer, Cause, Dialect, Form, Outcome, Reply, encode, script, sightings,
};
use crate::net::transport::Closing;

/// What a node has at the key.
#[derive(Clone, PartialEq, Debug)]
enum Found {
    /// No key, or one that is no lock.
    Nothing,
    /// A native lock with these owners.
    Holders(Vec<Bytes>),
    /// A string, with a TTL, as `SET NX PX` makes it.
    Value(Bytes),
    /// A native lock of which only the delay is left.
    Delay,
}

impl Found {
    /// Interprets the reply to LOCK.INFO or GET.
    fn of(reply: Reply) -> Result<Self, Cause> {
        Ok(match reply {
            Reply::Nil => Self::Nothing,
            Reply::Text(value) => Self::Value(value),
            Reply::List(fields) => {
                let owners: Vec<_> = sightings(&fields).into_iter().map(|one| one.owner).collect();
                if owners.is_empty() { Self::Delay } else { Self::Holders(owners) }
            }
            other => return Err(failure(other)),
        })
    }
}

/// A removal that has changed nothing yet.
pub(crate) struct Removal<'a> {
    config: &'a NodeConfig,
    link: Link,
    key: Bytes,
    /// The time limit for each round trip.
    timeout: Duration,
    found: Found,
    /// Whether the key is watched, and MULTI has been accepted.
    is_in_transaction: bool,
}

impl<'a> Removal<'a> {
    /// Connects, and looks at the key.
    pub(crate) async fn prepare(
        config: &'a NodeConfig,
        key: &[u8],
        timeout: Duration,
    ) -> Result<Self, Cause> {
        // The main connection's server comes second, because it may no longer accept writes. But it
        // can be reached while the name server or the Sentinels are down.
        let link = match locate::connect(config).await {
            Ok(link) => link,
            Err(error) => {
                locate::join_main(config).await.and_then(Result::ok).ok_or(Cause::Connect(error))?
            }
        };
        config
            .peers
            .check(config.place, link.identity)
            .map_err(|why| Cause::Connect(why.into()))?;
        let key = Bytes::from([config.kind.key_tag().as_bytes(), key].concat());
        let found = Found::Nothing;
        let mut this =
            Self { config, link, key: key.clone(), timeout, found, is_in_transaction: false };
        // twemproxy would close the connection at WATCH.
        let is_watched = !this.link.is_proxy && is_accepted(&this.ask(&[b"WATCH", &key]).await?);
        this.found = this.look().await?;
        // MULTI is answered before DEL is sent, because DEL would run at once after a refusal.
        this.is_in_transaction = is_watched && is_accepted(&this.ask(&[b"MULTI"]).await?);
        Ok(this)
    }

    /// Finds out which kind of lock the key is. Fails if the user may not ask, because the key could
    /// then hold data.
    async fn look(&mut self) -> Result<Found, Cause> {
        let commands: &[&[u8]] = match self.link.dialect {
            _ if self.link.is_proxy => &[b"GET"],
            Dialect::Native => &[b"LOCK.INFO", b"GET"],
            Dialect::Plain => &[b"GET", b"LOCK.INFO"],
        };
        let key = self.key.clone();
        let mut found = Ok(Found::Nothing);
        for command in commands {
            match self.ask(&[command, &key]).await? {
                Reply::Error(text) if text.starts_with("NOPERM") => {
                    found = Err(Cause::Refused(text));
                }
                Reply::Error(text)
                    if text.starts_with("WRONGTYPE") || text.contains("nknown command") => {}
                Reply::Text(_) if !self.has_ttl().await? => return Ok(Found::Nothing),
                reply => return Found::of(reply),
            }
        }
        found
    }

    /// Whether the key expires. A string that does not is data.
    async fn has_ttl(&mut self) -> Result<bool, Cause> {
        let key = self.key.clone();
        match self.ask(&[b"PTTL", &key]).await? {
            Reply::Int(left_ms) => Ok(left_ms >= 0),
            other => Err(failure(other)),
        }
    }

    /// Removes what was found.
    pub(crate) async fn execute(mut self) -> Outcome {
        if self.found == Found::Nothing {
            return Ok(Answer::Missing);
        }
        let key = self.key.clone();
        let mut has_changed = false;
        if self.is_in_transaction {
            // With full memory Redis queues no command, although it would run DEL by itself.
            let is_queued = match self.ask(&[b"DEL", &key]).await? {
                Reply::Error(text) if text.starts_with("OOM") => false,
                Reply::Error(text) => return Err(Cause::Refused(text)),
                _ => true,
            };
            match self.ask(&[b"EXEC"]).await? {
                Reply::List(replies) => return outcome_of(replies),
                // A renewal counts as a change too, so the holders may still be there.
                Reply::Nil => has_changed = true,
                // The transaction is discarded. `@fast` permits WATCH and MULTI, but not EXEC.
                Reply::Error(text) if !is_queued || text.contains("NOPERM") => {}
                other => return Err(failure(other)),
            }
        }
        if let Some(outcome) = self.release_by_owner().await
            && !outcome.as_ref().is_err_and(Cause::is_denial)
        {
            return outcome;
        }
        if has_changed {
            return Err(Cause::Refused("the key has changed meanwhile".to_owned()));
        }
        tracing::warn!(
            node = %self.config.label,
            "a proxy could deliver this DEL late: let the user run WATCH, MULTI and EXEC"
        );
        outcome_of(vec![self.ask(&[b"DEL", &key]).await?])
    }

    /// Releases the lock in the name of each owner. `None` if no owner is known.
    async fn release_by_owner(&mut self) -> Option<Outcome> {
        let mut output = BytesMut::new();
        let count = match &self.found {
            Found::Holders(owners) => {
                for owner in owners {
                    encode(&mut output, &[b"LOCK.RELEASE", &self.key, owner]);
                }
                owners.len()
            }
            Found::Value(owner) => {
                let keys = std::slice::from_ref(&self.key);
                script::RELEASE.write(&mut output, Form::Source, keys, &[owner]);
                1
            }
            Found::Nothing | Found::Delay => return None,
        };
        Some(self.exchange(output, count).await.and_then(outcome_of))
    }

    async fn ask(&mut self, command: &[&[u8]]) -> Result<Reply, Cause> {
        let mut output = BytesMut::new();
        encode(&mut output, command);
        Ok(self.exchange(output, 1).await?.remove(0))
    }

    /// Sends `count` commands, and returns their replies.
    async fn exchange(&mut self, mut output: BytesMut, count: usize) -> Result<Vec<Reply>, Cause> {
        let link = &mut self.link;
        let exchange = async {
            link.set_closing(Closing::Reset);
            link.send(&mut output).await?;
            let mut replies = Vec::new();
            for _ in 0..count {
                replies.push(link.reply().await?);
            }
            link.set_closing(Closing::Deliver);
            Ok(replies)
        };
        let answered = timeout(self.timeout, exchange).await.map_err(|_| Cause::Timeout)?;
        answered.map_err(|error: LinkError| Cause::Disconnected(error.to_string()))
    }
}

fn is_accepted(reply: &Reply) -> bool {
    matches!(reply, Reply::Text(_))
}

/// Merges the replies of commands that each answer how many locks they have removed.
fn outcome_of(replies: Vec<Reply>) -> Outcome {
    let mut answer = Answer::Missing;
    for reply in replies {
        match reply {
            Reply::Int(0) => {}
            Reply::Int(_) => answer = Answer::Done,
            other => return Err(failure(other)),
        }
    }
    Ok(answer)
}

fn failure(reply: Reply) -> Cause {
    match reply {
        Reply::Error(text) => Cause::Refused(text),
        other => Cause::Protocol(format!("{other:?}")),
    }
}
