//! The size of many parts, in bounded time. UNLINK asks for the size of a value, and must not visit each of its parts.

const SAMPLES: usize = 1024;

/// The sum of `lens`. If they are many, the first ones stand for all.
pub(super) fn estimated_sum(lens: impl ExactSizeIterator<Item = usize>) -> usize {
    let count = lens.len();
    let sampled: usize = lens.take(SAMPLES).sum();
    if count <= SAMPLES { sampled } else { sampled.div_ceil(SAMPLES).saturating_mul(count) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_parts_are_added_and_many_are_not_all_visited() {
        assert_eq!(estimated_sum([1, 20, 300].into_iter()), 321);
        let mut visited = 0;
        let lens = std::iter::repeat_n(70, 1_000_000).inspect(|_| visited += 1);
        assert_eq!(estimated_sum(lens), 70_000_000);
        assert_eq!(visited, SAMPLES);
    }
}
