//! Copy-on-write parts of large values, which let a snapshot keep a value without a second copy of it.
//!
//! Inside [`Frozen::new`], cloning a part shares its memory. Anywhere else it copies, so two keys never share a
//! part, and deleting a key frees what it seems to hold.
//!
//! Invariant: a part that only the snapshot still needs counts as `Buffer::Snapshot`. Otherwise popping or
//! evicting during a snapshot would free nothing that `maxmemory` can see.

mod block;
mod bytes;
mod registry;
mod scope;

pub use block::CowBlock;
pub use bytes::CowBytes;
pub use scope::Frozen;

#[cfg(test)]
mod tests {
    use std::ops::DerefMut;

    use super::*;
    use crate::buffers::Buffer;

    const LEN: usize = 4000;

    fn check<P: Clone + Send + DerefMut<Target: AsRef<[u8]> + AsMut<[u8]>>>(new: fn() -> P) {
        let address = |part: &P| part.as_ref().as_ptr();
        let mut live = new();
        assert_ne!(address(&live.clone()), address(&live));
        let kept = Frozen::new(|| live.clone());
        assert_eq!((address(&kept), Buffer::Snapshot.bytes()), (address(&live), 0));

        live.as_mut()[0] = 2;
        assert_eq!((&live.as_ref()[..2], &kept.as_ref()[..2]), (&[2, 1][..], &[1, 1][..]));
        assert_eq!(Buffer::Snapshot.bytes(), 4096);
        drop(kept);
        assert_eq!(Buffer::Snapshot.bytes(), 0);

        let before = address(&live);
        drop(Frozen::new(|| live.clone()));
        live.as_mut()[0] = 3;
        assert_eq!(address(&live), before, "a part is changed in place once the snapshot is over");

        let live: Vec<P> = (0..5000).map(|_| new()).collect();
        let kept: Vec<_> = live.iter().map(|part| Frozen::new(|| part.clone())).collect();
        std::thread::scope(|scope| {
            scope.spawn(|| drop(live));
            assert!(kept.into_iter().all(|part| part.as_ref()[LEN - 1] == 1));
        });
        assert_eq!(Buffer::Snapshot.bytes(), 0);
    }

    /// One test has all kinds, because they share the counter.
    #[test]
    fn a_snapshot_shares_a_part_until_it_changes_and_then_pays_for_it() {
        check(|| CowBlock::new(vec![1u8; LEN]));
        check(|| CowBlock::new(vec![1u8; LEN].into_boxed_slice()));
        assert!(registry::is_empty());
        check(|| CowBytes::concat(&[&[1; LEN - 1], &[], &[1]]));
    }
}
