//! Channels: many streams of bytes in one connection, which is called their trunk.
//!
//! What the channels have written by the time the trunk's task runs leaves as one frame of
//! `Piece`s. Long writes are cut into pieces and take turns, so that none holds up the others.
//! A channel has no window of its own: its users bound what they have in flight.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::Instant;

use super::gauge::Gauge;
use super::handshake::Purpose;
use crate::types::GroupId;
use crate::wire::{self, Malformed, Reader};

/// Maximum number of bytes in a piece.
const PIECE_LEN_MAX: usize = 64 << 10;
/// Writers wait while this many bytes are not sent.
const UNSENT_LEN_MAX: usize = 4 * PIECE_LEN_MAX;

/// A part of a trunk's frame: `channel u64 | kind u8 | content`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Piece<'a> {
    Open(Purpose, GroupId),
    /// The first one of the accepting side is empty.
    Bytes(&'a [u8]),
    Close,
}

impl<'a> Piece<'a> {
    fn put(self, channel: u64, out: &mut Vec<u8>) {
        wire::put_u64(out, channel);
        match self {
            Self::Open(purpose, group) => {
                out.extend_from_slice(&[0, purpose.number()]);
                wire::put_u32(out, group);
            }
            Self::Bytes(bytes) => {
                out.push(1);
                wire::put_bytes(out, bytes);
            }
            Self::Close => out.push(2),
        }
    }

    fn read(from: &mut Reader<'a>) -> Result<(u64, Self), Malformed> {
        let channel = from.u64("channel")?;
        let piece = match from.u8("piece")? {
            0 => Self::Open(Purpose::read(from)?, from.u32("group")?),
            1 => Self::Bytes(from.bytes("piece")?),
            2 => Self::Close,
            _ => return Err(Malformed("piece")),
        };
        Ok((channel, piece))
    }
}

/// The reading half of a channel.
pub(super) type Incoming = mpsc::UnboundedReceiver<Bytes>;

/// The writing half of a channel. Dropping it closes both halves, on both sides.
#[derive(Debug)]
pub struct Outgoing {
    trunk: Arc<Trunk>,
    id: u64,
}

/// Both halves.
pub type Channel = (Incoming, Outgoing);

#[derive(Debug, Default)]
struct State {
    channels: BTreeMap<u64, mpsc::UnboundedSender<Bytes>>,
    last_id: u64,
    /// The pieces of the next frame, and how much of `room` they have taken.
    unsent: Vec<u8>,
    taken: usize,
    /// When a channel was opened, if nothing has arrived since.
    asked: Option<Checkpoint>,
}

/// A time, and the bytes of the trunk that were acknowledged by then.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checkpoint {
    at: Instant,
    acknowledged_len: u64,
}

/// One side of a trunk. Only the side that has connected opens channels.
#[derive(Debug)]
pub struct Trunk {
    state: Mutex<State>,
    has_unsent: Notify,
    ended: Notify,
    room: Semaphore,
    gauge: Gauge,
    /// The version of the protocol that both sides use.
    pub version: u8,
}

impl Trunk {
    /// A trunk without channels, in this version of the protocol, over the socket of this gauge.
    pub fn new(version: u8, gauge: Gauge) -> Arc<Self> {
        let (has_unsent, ended) = (Notify::new(), Notify::new());
        let room = Semaphore::new(UNSENT_LEN_MAX);
        Arc::new(Self { state: Mutex::default(), has_unsent, ended, room, gauge, version })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn push(&self, state: &mut State, id: u64, piece: Piece<'_>) {
        if state.unsent.is_empty() {
            self.has_unsent.notify_one();
        }
        piece.put(id, &mut state.unsent);
    }

    fn enter(self: &Arc<Self>, state: &mut State, id: u64) -> Channel {
        let (sender, incoming) = mpsc::unbounded_channel();
        if !self.room.is_closed() {
            state.channels.insert(id, sender);
        }
        (incoming, Outgoing { trunk: Arc::clone(self), id })
    }

    /// Opens a channel. `None` if the other side refuses it, or the trunk ends.
    pub async fn open(self: &Arc<Self>, purpose: Purpose, group: GroupId) -> Option<Channel> {
        let mut channel = {
            let mut state = self.state();
            state.last_id += 1;
            state.asked.get_or_insert_with(|| self.checkpoint());
            let id = state.last_id;
            self.push(&mut state, id, Piece::Open(purpose, group));
            self.enter(&mut state, id)
        };
        channel.0.recv().await.map(|_| channel)
    }

    /// Whether it has not ended, and the other side has not been silent for `patience` since a
    /// channel was opened. On a slow link, the answer may wait for longer behind the bytes of other channels.
    pub fn is_alive(&self, patience: Duration) -> bool {
        let mut state = self.state();
        if state.asked.is_some_and(|asked| asked.at.elapsed() >= patience && self.has_moved(asked))
        {
            state.asked = Some(self.checkpoint());
        }
        !self.room.is_closed() && state.asked.is_none_or(|asked| asked.at.elapsed() < patience)
    }

    /// The gauge of its socket, which is closed once the trunk has ended.
    pub(super) fn gauge(&self) -> Gauge {
        if self.room.is_closed() { Gauge::Missing } else { self.gauge.clone() }
    }

    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { at: Instant::now(), acknowledged_len: self.gauge().acknowledged_len() }
    }

    /// Whether it has carried a whole piece since then. Less may be the last bytes before a link has failed.
    pub(super) fn has_moved(&self, since: Checkpoint) -> bool {
        self.gauge().acknowledged_len() >= since.acknowledged_len + PIECE_LEN_MAX as u64
    }

    /// Ends it, and all its channels.
    pub fn end(&self) {
        self.room.close();
        self.state().channels.clear();
        self.ended.notify_one();
    }

    /// Waits for [`Trunk::end`].
    pub async fn ended(&self) {
        self.ended.notified().await;
    }

    /// Waits until there are pieces, and the other tasks have had their turn to add theirs.
    pub(super) async fn wait_for_unsent(&self) {
        self.has_unsent.notified().await;
        tokio::task::yield_now().await;
    }

    /// Moves the unsent pieces to the body of a frame.
    pub(super) fn take_unsent(&self, body: &mut Vec<u8>) {
        let mut state = self.state();
        body.append(&mut state.unsent);
        self.room.add_permits(std::mem::take(&mut state.taken));
    }

    /// Gives the pieces of a frame to their channels. Calls `opened` with each new channel.
    pub fn receive(
        self: &Arc<Self>,
        body: &Bytes,
        opened: &impl Fn(Purpose, GroupId, Channel),
    ) -> Result<(), Malformed> {
        let mut from = Reader::new(body);
        while !from.is_empty() {
            let (id, piece) = Piece::read(&mut from)?;
            let mut state = self.state();
            state.asked = None;
            match (piece, state.channels.get(&id)) {
                (Piece::Open(..), Some(_)) => return Err(Malformed("channel: it is open already")),
                (Piece::Open(purpose, group), None) => {
                    let channel = self.enter(&mut state, id);
                    drop(state);
                    opened(purpose, group, channel);
                }
                (Piece::Bytes(bytes), Some(channel)) => _ = channel.send(body.slice_ref(bytes)),
                // This side has closed it meanwhile.
                (Piece::Bytes(_), None) => {}
                (Piece::Close, _) => _ = state.channels.remove(&id),
            }
        }
        Ok(())
    }
}

impl Outgoing {
    pub(super) fn gauge(&self) -> Gauge {
        self.trunk.gauge()
    }

    /// Tells the other side that the channel is served.
    pub fn accept(&self) {
        self.trunk.push(&mut self.trunk.state(), self.id, Piece::Bytes(&[]));
    }

    /// Not cancel safe: a part may have been written.
    pub async fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        for piece in bytes.chunks(PIECE_LEN_MAX) {
            let room = self.trunk.room.acquire_many(piece.len() as u32).await;
            let mut state = self.trunk.state();
            let room = room.ok().filter(|_| state.channels.contains_key(&self.id));
            room.ok_or(io::ErrorKind::BrokenPipe)?.forget();
            state.taken += piece.len();
            self.trunk.push(&mut state, self.id, Piece::Bytes(piece));
        }
        Ok(())
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        let mut state = self.trunk.state();
        state.channels.remove(&self.id);
        self.trunk.push(&mut state, self.id, Piece::Close);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Carries one frame. Returns the channels that it opens.
    fn carry(from: &Trunk, to: &Arc<Trunk>) -> Vec<Channel> {
        let (mut body, opened) = (Vec::new(), std::cell::RefCell::new(Vec::new()));
        from.take_unsent(&mut body);
        to.receive(&body.into(), &|_, _, channel| opened.borrow_mut().push(channel)).unwrap();
        opened.into_inner()
    }

    fn connect(near: &Arc<Trunk>, far: &Arc<Trunk>) -> (Channel, Channel) {
        let mut opening = near.open(Purpose::Append, 1).boxed();
        assert!((&mut opening).now_or_never().is_none());
        let accepted = carry(near, far).remove(0);
        accepted.1.accept();
        carry(far, near);
        (opening.now_or_never().flatten().unwrap(), accepted)
    }

    #[test]
    fn a_short_write_overtakes_a_long_one_which_stays_whole() {
        let (near, far) = (Trunk::new(1, Gauge::Missing), Trunk::new(1, Gauge::Missing));
        let ((long, mut long_end), (short, mut short_end)) =
            (connect(&near, &far), connect(&near, &far));
        let bytes: Vec<u8> = (0..10 * UNSENT_LEN_MAX).map(|nth| (nth % 251) as u8).collect();
        let both = futures_util::future::join(long.1.write_all(&bytes), short.1.write_all(b"x"));
        let mut both = both.boxed();
        for _ in 0..2 {
            assert!((&mut both).now_or_never().is_none());
            carry(&near, &far);
        }
        assert_eq!(short_end.0.try_recv().unwrap(), "x");
        while (&mut both).now_or_never().is_none() {
            carry(&near, &far);
        }
        carry(&near, &far);
        assert!(std::iter::from_fn(|| long_end.0.try_recv().ok()).flatten().eq(bytes.clone()));
    }

    #[test]
    fn a_channel_ends_alone_and_a_trunk_ends_all() {
        let (near, far) = (Trunk::new(1, Gauge::Missing), Trunk::new(1, Gauge::Missing));
        let ((one, one_end), (other, _other_end)) = (connect(&near, &far), connect(&near, &far));
        let works = |channel: &Channel| {
            let written = channel.1.write_all(b"x").now_or_never().unwrap();
            assert_eq!(written.is_err(), channel.0.is_closed());
            written.is_ok()
        };
        drop(one_end);
        carry(&far, &near);
        assert!(!works(&one) && works(&other));
        near.end();
        assert!(!works(&other));
        assert!(near.open(Purpose::Append, 1).now_or_never().unwrap().is_none());
    }

    #[test]
    fn a_cut_piece_is_refused() {
        for piece in [Piece::Open(Purpose::Control, 7), Piece::Bytes(b"abc"), Piece::Close] {
            let mut bytes = Vec::new();
            piece.put(9, &mut bytes);
            assert_eq!(Piece::read(&mut Reader::new(&bytes)), Ok((9, piece)));
            assert!(
                (0..bytes.len()).all(|len| Piece::read(&mut Reader::new(&bytes[..len])).is_err())
            );
        }
    }
}
