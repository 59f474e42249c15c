//! The sizes of blocks that allocators hand out. A value that grows to exactly these has room to spare at no cost.

/// The least size with room for `len` bytes. mimalloc, like jemalloc, has four sizes for each power of two.
#[inline]
pub(super) fn size_class(len: usize) -> usize {
    /// The distance between the smallest sizes.
    const STEP_MIN: usize = 8;
    len.next_multiple_of((len.next_power_of_two() / 8).max(STEP_MIN))
}

#[cfg(test)]
mod tests {
    use super::size_class;
    use crate::value::intset::IntSet;
    use crate::value::listpack::Listpack;

    #[test]
    fn there_are_four_sizes_for_each_power_of_two() {
        let lens = [0, 1, 64, 65, 512, 513, 641, 1024, 1025, 8193];
        assert_eq!(lens.map(size_class), [0, 8, 64, 80, 512, 640, 768, 1024, 1280, 10_240]);
    }

    #[test]
    fn a_value_that_only_grows_has_the_least_block_that_holds_it() {
        let (mut ints, mut pack) = (IntSet::new(), Listpack::new());
        for nth in 0..500 {
            ints.insert(100_000 + nth);
            assert_eq!(ints.memory_len(), size_class(4 * ints.len()));
            pack.push_back(b"sixteen letters.");
            assert_eq!(
                size_class(pack.memory_len()),
                size_class(pack.packed_len().next_multiple_of(16))
            );
        }
    }

    #[test]
    fn a_queue_that_fills_its_block_does_not_move_at_each_push() {
        const ELEMENT: &[u8] = b"fifteen letters";
        let mut pack: Listpack = std::iter::repeat_n(ELEMENT, 256).collect();
        assert_eq!(pack.memory_len(), pack.packed_len());
        let mut moves = 0;
        for _ in 0..1_000 {
            let before = pack.address();
            pack.drop_front();
            pack.push_back(ELEMENT);
            moves += usize::from(pack.address() != before);
        }
        assert!(moves < 100, "{moves}");
    }
}
