//! The encoding of what groups exchange and store: fields in order, as in [`holdfast_raft::wire`].
//!
//! A collection begins with its length as u32, an enum with its number as u8. Frozen: logs and
//! snapshots contain these bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use holdfast_engine::Reply;
use holdfast_engine::across::Loan;
use holdfast_engine::slots::SlotRange;
use holdfast_engine::time::{ClockMillis, Date, DbIndex};
use holdfast_engine::transaction::Replies;
use holdfast_raft::peers::vitals::{Mark, Reading, Vitals};
use holdfast_raft::types::{LeaderId, LogId};
use holdfast_raft::wire::{self, Malformed, Reader};
use smallvec::SmallVec;

use crate::entry::reply;

/// A value that can be encoded.
pub trait Wire: Sized {
    /// Appends its bytes.
    fn put(&self, out: &mut Vec<u8>);

    /// Reads what [`Self::put`] has written.
    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed>;

    /// Its bytes.
    fn encoded(&self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut out);
        out.into()
    }

    /// Reads a value that takes up all of `bytes`.
    fn decoded(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut from = Reader::new(bytes);
        let value = Self::read(&mut from)?;
        if from.is_empty() { Ok(value) } else { Err(Malformed("end")) }
    }
}

/// Implements [`Wire`] for a struct with these fields.
macro_rules! wire_struct {
    ($name:ty: $($field:tt),*) => {
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(Wire::put(&self.$field, out);)*
            }

            fn read(from: &mut holdfast_raft::wire::Reader<'_>) -> Result<Self, holdfast_raft::wire::Malformed> {
                Ok(Self { $($field: Wire::read(from)?),* })
            }
        }
    };
}

/// Implements [`Wire`] for an enum with these numbers, variants and fields. A field after `;` is the rest of the message:
/// it has no length, and is left empty for the reader to fill without a copy.
macro_rules! wire_enum {
    ($name:ty: $($number:literal => $variant:ident $({ $($field:ident),* })? $(( $($item:ident),* $(; $rest:ident)? ))?,)*) => {
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? $(( $($item,)* $($rest)? ))? => {
                        out.push($number);
                        $($(Wire::put($field, out);)*)?
                        $($(Wire::put($item, out);)* $(out.extend_from_slice($rest);)?)?
                    })*
                }
            }

            fn read(from: &mut holdfast_raft::wire::Reader<'_>) -> Result<Self, holdfast_raft::wire::Malformed> {
                match from.u8(stringify!($name))? {
                    $($number => {
                        $($(let $item = Wire::read(from)?;)* $(let $rest = bytes::Bytes::new();)?)?
                        Ok(Self::$variant $({ $($field: Wire::read(from)?),* })? $(( $($item,)* $($rest)? ))?)
                    })*
                    _ => Err(holdfast_raft::wire::Malformed(stringify!($name))),
                }
            }
        }
    };
}

pub(crate) use {wire_enum, wire_struct};

macro_rules! wire_numbers {
    ($($name:ident by $read:ident),*) => {
        $(impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
                Ok(Self::from_le_bytes(from.$read("number")?.to_le_bytes()))
            }
        })*
    };
}

wire_numbers!(u8 by u8, u16 by u16, u32 by u32, u64 by u64, i64 by u64);
wire_struct!(DbIndex: 0);
wire_struct!(ClockMillis: 0);
wire_struct!(Date: 0);
wire_struct!(SlotRange: first, end);
wire_struct!(LeaderId: term, node_id);
wire_struct!(LogId: leader_id, index);
wire_struct!(Loan: db, key, record);
wire_struct!(Replies: replies, hits, misses);

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(from.u8("yes or no")? != 0)
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_bytes(out, self);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        from.bytes("bytes").map(Self::copy_from_slice)
    }
}

impl<const N: usize> Wire for SmallVec<u8, N> {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_bytes(out, self);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        from.bytes("bytes").map(Self::from)
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_bytes(out, self.as_bytes());
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        from.text("text")
    }
}

impl Wire for Reply {
    fn put(&self, out: &mut Vec<u8>) {
        reply::put_reply(out, self);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        reply::reply(from, 0)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_option(out, self.as_ref(), |out, value| value.put(out));
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        wire::option(from, T::read)
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        T::read(from).map(Self::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok((A::read(from)?, B::read(from)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_u32(out, self.len() as u32);
        self.iter().for_each(|item| item.put(out));
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        (0..from.count(1, "list")?).map(|_| T::read(from)).collect()
    }
}

impl<const N: usize> Wire for SmallVec<u16, N> {
    fn put(&self, out: &mut Vec<u8>) {
        self.to_vec().put(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Vec::read(from).map(Self::from_vec)
    }
}

impl<T: Wire + Ord> Wire for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_u32(out, self.len() as u32);
        self.iter().for_each(|item| item.put(out));
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Vec::read(from).map(Self::from_iter)
    }
}

impl<K: Wire + Ord, V: Wire> Wire for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        wire::put_u32(out, self.len() as u32);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Vec::read(from).map(Self::from_iter)
    }
}

wire_struct!(Reading: leader, unix_us);
wire_struct!(Mark: run, frame);
wire_struct!(
    Vitals: mark, remembered, is_in_doubt, wall_ms, clock, sync_us, unreached, next_index, receives,
    lock_waiters, zone, is_balancing, backed_up_ms, addr
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_probe_are_frozen() {
        let vitals = Vitals {
            mark: Mark { run: 1, frame: 2 },
            remembered: Some(Mark { run: 3, frame: 4 }),
            is_in_doubt: true,
            wall_ms: 5,
            clock: Some(Reading { leader: LeaderId { term: 6, node_id: 7 }, unix_us: 8 }),
            sync_us: 9,
            unreached: [10].into(),
            next_index: 11,
            receives: (12, 13),
            lock_waiters: 14,
            zone: "a".into(),
            is_balancing: true,
            backed_up_ms: 15,
            addr: Some("b".into()),
        };
        let words = |all: &[u64]| all.iter().flat_map(|one| one.to_le_bytes()).collect::<Vec<_>>();
        let parts = [
            words(&[1, 2]),
            vec![1],
            words(&[3, 4]),
            vec![1],
            words(&[5]),
            vec![1],
            words(&[6, 7, 8, 9]),
            vec![1, 0, 0, 0],
            words(&[10, 11, 12, 13, 14]),
            vec![1, 0, 0, 0, b'a', 1],
            words(&[15]),
            vec![1, 1, 0, 0, 0, b'b'],
        ];
        let bytes = parts.concat();
        assert_eq!(vitals.encoded(), bytes);
        assert_eq!(Vitals::decoded(&bytes), Ok(vitals));
        assert!((0..bytes.len()).all(|len| Vitals::decoded(&bytes[..len]).is_err()));
    }
}
