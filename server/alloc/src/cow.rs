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
mod undo;

pub use block::{BlockImage, CowBlock};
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

    fn check_overwriting() {
        let old: Vec<u8> = (0..LEN).map(|at| at as u8).collect();
        let mut live = CowBlock::new(Vec::with_capacity(2 * LEN));
        live.extend_from_slice(&old);
        let address = live.as_ptr();
        let image = live.image();
        live.extend_zeroed(LEN + 100);
        for range in [LEN - 5..LEN + 100, 60..70, 0..200, 999..1000] {
            live.overwrite(range.clone(), |bytes| bytes.fill(7));
            assert!(live[range].iter().all(|byte| *byte == 7));
            assert_eq!(image.to_vec(), old);
        }
        assert_eq!(live.as_ptr(), address);
        assert!((1..1000).contains(&Buffer::Snapshot.bytes()));
        let mut part = [0; 150];
        image.read(63, &mut part);
        assert_eq!(part, old[63..213]);
        assert_eq!(live.image().to_vec(), *live, "a second image has the bytes of its own moment");

        live.extend_zeroed(3 * LEN);
        live.overwrite(2000..2001, |bytes| bytes.fill(7));
        assert_eq!(image.to_vec(), old);
        drop(image);
        assert_eq!(Buffer::Snapshot.bytes(), 0);

        let kept = Frozen::new(|| live.clone());
        live.overwrite(0..1, |bytes| bytes.fill(8));
        assert_eq!(kept[0], 7, "a clone is read without a lock, so its bytes stay");
    }

    /// One test has all kinds, because they share the counter.
    #[test]
    fn a_snapshot_shares_a_part_until_it_changes_and_then_pays_for_it() {
        check(|| CowBlock::new(vec![1u8; LEN]));
        check(|| CowBlock::new(vec![1u8; LEN].into_boxed_slice()));
        check_overwriting();
        assert!(registry::is_empty());
        check(|| CowBytes::concat(&[&[1; LEN - 1], &[], &[1]]));
    }
}
