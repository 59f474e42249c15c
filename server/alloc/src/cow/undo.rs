//! The old bytes of a block that is overwritten in place while a snapshot needs it.

use std::ops::Range;

use crate::block_len;
use crate::buffers::{Buffer, Charge};

/// Bytes are saved in lines of this length. Shorter ones would spend too much on their index.
const LINE_LEN: usize = 64;

/// The lines of one block that have changed, each as it was before its first change.
#[derive(Default)]
pub(super) struct Undo {
    /// Sorted by line. It is apart from the bytes, so that an insertion moves little.
    index: Vec<Saved>,
    lines: Vec<[u8; LINE_LEN]>,
    charge: Charge,
}

struct Saved {
    line: u32,
    place: u32,
}

fn lines_of(range: &Range<usize>) -> Range<u32> {
    let number = |line| u32::try_from(line).expect("Invariant: a block has less than 256 GiB");
    number(range.start / LINE_LEN)..number(range.end.div_ceil(LINE_LEN))
}

impl Undo {
    /// Saves a range of `block` that is about to change.
    pub(super) fn save(&mut self, block: &[u8], range: &Range<usize>) {
        for line in lines_of(range) {
            let Err(at) = self.index.binary_search_by_key(&line, |saved| saved.line) else {
                continue;
            };
            if self.lines.len() == self.lines.capacity() {
                self.grow();
            }
            let rest = &block[line as usize * LINE_LEN..];
            let len = rest.len().min(LINE_LEN);
            let mut old = [0; LINE_LEN];
            old[..len].copy_from_slice(&rest[..len]);
            self.index.insert(at, Saved { line, place: self.lines.len() as u32 });
            self.lines.push(old);
        }
    }

    /// Grows by a quarter, because doubling would waste much of what saving lines has gained.
    fn grow(&mut self) {
        let more = self.lines.len() / 4 + 1;
        self.lines.reserve_exact(more);
        self.index.reserve_exact(more);
        let count = self.lines.capacity();
        let len = block_len(count * LINE_LEN) + block_len(count * size_of::<Saved>());
        self.charge.set(Buffer::Snapshot, len);
    }

    /// Undoes the changes in `copy`, which has the block's present bytes from the offset `start` on.
    pub(super) fn restore(&self, start: usize, copy: &mut [u8]) {
        let end = start + copy.len();
        let lines = lines_of(&(start..end));
        let first = self.index.partition_point(|saved| saved.line < lines.start);
        for saved in self.index[first..].iter().take_while(|saved| saved.line < lines.end) {
            let line_start = saved.line as usize * LINE_LEN;
            let from = start.max(line_start);
            let to = end.min(line_start + LINE_LEN);
            let old = &self.lines[saved.place as usize][from - line_start..to - line_start];
            copy[from - start..to - start].copy_from_slice(old);
        }
    }
}
