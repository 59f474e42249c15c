//! LCS: the longest common subsequence of two strings.
//!
//! The whole table of lengths is never stored: one bit per cell says whether its length exceeds that of
//! its left neighbour, and records the way back. This is 1/32 of the memory that Redis allocates. An addition
//! computes 64 such bits at once (Crochemore and others, "A fast and practical bit-vector algorithm for the
//! longest common subsequence problem").

use holdfast_engine::command::{Access, Args, Group, KeySpec};
use holdfast_engine::error::CommandError;
use holdfast_engine::handler::Command;
use holdfast_engine::handler::options::{Options, integer, is};
use holdfast_engine::keyspace::View;
use holdfast_engine::record::Record;
use holdfast_engine::reply::{Blob, CommandResult, Reply};

use super::basic::string_bytes;

/// Most cells of the table. Redis needs 4 GiB for them.
const CELLS_MAX: usize = 1 << 30;

/// The form of the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Text,
    Len,
    Matches { len_min: usize, with_len: bool },
}

fn parse(args: Args<'_>) -> Result<Wanted, CommandError> {
    let (mut len, mut idx, mut with_len, mut len_min) = (false, false, false, 0);
    let mut options = Options::after(args, 3);
    while let Some(option) = options.next() {
        if is(option, "IDX") {
            idx = true;
        } else if is(option, "LEN") {
            len = true;
        } else if is(option, "WITHMATCHLEN") {
            with_len = true;
        } else if is(option, "MINMATCHLEN") {
            len_min = usize::try_from(integer(options.value()?)?).unwrap_or(0);
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    match (len, idx) {
        (true, true) => Err(CommandError::known(
            "ERR If you want both the length and indexes, please just use IDX.",
        )),
        (true, false) => Ok(Wanted::Len),
        (false, true) => Ok(Wanted::Matches { len_min, with_len }),
        (false, false) => Ok(Wanted::Text),
    }
}

/// For each cell, one bit that records which neighbour its length came from.
struct Ways {
    bits: Vec<u64>,
    columns: usize,
}

impl Ways {
    fn new(rows: usize, columns: usize) -> Self {
        Self { bits: vec![0; (rows * columns).div_ceil(64) + 1], columns }
    }

    /// Records the cells of a row from `column` on, the first in the lowest bit.
    fn set_up(&mut self, row: usize, column: usize, cells: u64) {
        let cell = row * self.columns + column;
        let moved = u128::from(cells) << (cell % 64);
        self.bits[cell / 64] |= moved as u64;
        self.bits[cell / 64 + 1] |= (moved >> 64) as u64;
    }

    /// Whether the length of a cell whose bytes differ came from the cell above, not from the one to the left.
    fn is_up(&self, row: usize, column: usize) -> bool {
        let cell = row * self.columns + column;
        self.bits[cell / 64] >> (cell % 64) & 1 == 1
    }
}

/// Returns the length of the longest common subsequence. Calls `up` with a row, a column, and a bit
/// for each of up to 64 cells from there on, which is set if its length exceeds its left neighbour's.
fn fill(a: &[u8], b: &[u8], mut up: impl FnMut(usize, usize, u64)) -> usize {
    let mut carries = vec![false; a.len()];
    let mut columns_of = [0u64; 256];
    let mut len = 0;
    for (nth, strip) in b.chunks(64).enumerate() {
        for (column, byte) in strip.iter().enumerate() {
            columns_of[usize::from(*byte)] |= 1 << column;
        }
        // Beyond the end of the strip nothing matches, so those bits stay set.
        let mut level = u64::MAX;
        for (row, (byte, carry)) in a.iter().zip(&mut carries).enumerate() {
            let matching = level & columns_of[usize::from(*byte)];
            let sum;
            (sum, *carry) = level.carrying_add(matching, *carry);
            level = sum | (level & !matching);
            up(row, 64 * nth, !level);
        }
        len += level.count_zeros() as usize;
        for byte in strip {
            columns_of[usize::from(*byte)] = 0;
        }
    }
    len
}

/// A run of bytes common to both strings: where it begins in each, and its length.
struct Run {
    a: usize,
    b: usize,
    len: usize,
}

/// The runs of the longest common subsequence, last run first.
fn runs(a: &[u8], b: &[u8], ways: &Ways) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    let (mut i, mut j) = (a.len(), b.len());
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            (i, j) = (i - 1, j - 1);
            match runs.last_mut() {
                Some(run) if run.a == i + 1 && run.b == j + 1 => {
                    *run = Run { a: i, b: j, len: run.len + 1 };
                }
                _ => runs.push(Run { a: i, b: j, len: 1 }),
            }
        } else if ways.is_up(i - 1, j - 1) {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    runs
}

fn match_reply(run: &Run, with_len: bool) -> Reply {
    let range = |at: usize| Reply::Array(vec![Reply::count(at), Reply::count(at + run.len - 1)]);
    let mut parts = vec![range(run.a), range(run.b)];
    if with_len {
        parts.push(Reply::count(run.len));
    }
    Reply::Array(parts)
}

fn lcs_reply(a: &[u8], b: &[u8], answer: Wanted) -> CommandResult {
    if (a.len() + 1).saturating_mul(b.len() + 1) > CELLS_MAX {
        return Err(CommandError::known(
            "ERR Insufficient memory, failed allocating transient memory for LCS",
        ));
    }
    if answer == Wanted::Len {
        return Ok(Reply::count(fill(a, b, |_, _, _| {})));
    }
    let mut ways = Ways::new(a.len(), b.len());
    let len = fill(a, b, |row, column, cells| ways.set_up(row, column, cells));
    let runs = runs(a, b, &ways);
    let Wanted::Matches { len_min, with_len } = answer else {
        let text: Vec<u8> =
            runs.iter().rev().flat_map(|run| &a[run.a..run.a + run.len]).copied().collect();
        return Ok(Reply::Bulk(Blob::from(text)));
    };
    let matches = runs
        .iter()
        .filter(|run| run.len >= len_min)
        .map(|run| match_reply(run, with_len))
        .collect();
    Ok(Reply::Map(vec![
        (Reply::bulk(b"matches"), Reply::Array(matches)),
        (Reply::bulk(b"len"), Reply::count(len)),
    ]))
}

/// Pairs of bytes that take about as long to compare as one element of a collection to process.
const CELLS_PER_STEP: usize = 64;

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]`: the subsequence; its length with
/// LEN; with IDX a map of the matching ranges, last first, and the length. O(N × M).
fn lcs(view: &View<'_>, args: Args<'_>) -> CommandResult {
    let (mut a_digits, mut b_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    fn bytes<'a>(
        record: Option<&'a Record>,
        digits: &'a mut itoa::Buffer,
    ) -> Result<&'a [u8], CommandError> {
        record.map_or(Ok(&[]), |record| string_bytes(record, digits))
    }
    let (a, b) = (view.get(args[1]), view.get(args[2]));
    let not_strings = |_| CommandError::known("ERR The specified keys must contain string values");
    let a = bytes(a, &mut a_digits).map_err(not_strings)?;
    let b = bytes(b, &mut b_digits).map_err(not_strings)?;
    view.expects(a.len().saturating_mul(b.len()) / CELLS_PER_STEP)?;
    lcs_reply(a, b, parse(args)?)
}

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::read("lcs", -3, Group::String, lcs)
    .keys(&[KeySpec::range(1, 1, 1, Access::Read)])
    .doc(
        "7.0.0",
        "O(N*M) where N and M are the lengths of s1 and s2, respectively",
        "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
        "Finds the longest common substring.",
    )
    .differs("Refuses pairs of strings whose table would take Redis more than 4 GiB.")];

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn the_documented_example() {
        Bench::new().check(&[
            ("MSET a ohmytext b mynewtext", "OK"),
            ("LCS a b", "\"mytext\""),
            ("LCS a b LEN", "6"),
            ("LCS a b IDX", "{\"matches\": [[[4 7] [5 8]] [[2 3] [0 1]]], \"len\": 6}"),
            (
                "LCS a b IDX WITHMATCHLEN MINMATCHLEN 4",
                "{\"matches\": [[[4 7] [5 8] 4]], \"len\": 6}",
            ),
            ("LCS a b idx minmatchlen -4 minmatchlen 5", "{\"matches\": [], \"len\": 6}"),
            ("LCS a b WITHMATCHLEN", "\"mytext\""),
            ("LCS none b", "\"\""),
            ("LCS none b LEN", "0"),
            ("LCS none none IDX", "{\"matches\": [], \"len\": 0}"),
        ]);
    }

    #[test]
    fn errors() {
        let mut bench = Bench::new();
        bench.check(&[
            ("LCS a b FOO", "-ERR syntax error"),
            ("LCS a b MINMATCHLEN", "-ERR syntax error"),
            ("LCS a b MINMATCHLEN x", "-ERR value is not an integer or out of range"),
            (
                "LCS a b LEN IDX",
                "-ERR If you want both the length and indexes, please just use IDX.",
            ),
            ("SETRANGE a 40000 x", "40001"),
            ("LCS a a LEN", "-ERR Insufficient memory, failed allocating transient memory for LCS"),
        ]);
    }

    #[test]
    fn the_subsequence_is_one_and_as_long_as_told() {
        let subsequence = |part: &[u8], whole: &[u8]| {
            let mut rest = whole.iter();
            part.iter().all(|byte| rest.any(|other| other == byte))
        };
        for seed in 0..200u64 {
            let text = |mut state: u64| -> Vec<u8> {
                let len = state % 200;
                let mut next = || {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    b'a' + (state >> 60) as u8 % 3
                };
                (0..len).map(|_| next()).collect()
            };
            let (a, b) = (text(seed * 7 + 3), text(seed * 13 + 5));
            let len = super::fill(&a, &b, |_, _, _| {});
            let mut ways = super::Ways::new(a.len(), b.len());
            super::fill(&a, &b, |row, column, cells| ways.set_up(row, column, cells));
            let mut table = vec![vec![0usize; b.len() + 1]; a.len() + 1];
            for (i, j) in (0..a.len()).flat_map(|i| (0..b.len()).map(move |j| (i, j))) {
                let (above, left) = (table[i][j + 1], table[i + 1][j]);
                table[i + 1][j + 1] = if a[i] == b[j] { table[i][j] + 1 } else { above.max(left) };
                assert!(a[i] == b[j] || ways.is_up(i, j) == (above > left));
            }
            assert_eq!(len, table[a.len()][b.len()]);
            let runs = super::runs(&a, &b, &ways);
            let found: Vec<u8> =
                runs.iter().rev().flat_map(|run| a[run.a..run.a + run.len].to_vec()).collect();
            assert_eq!(found.len(), len);
            assert!(subsequence(&found, &a) && subsequence(&found, &b));
        }
    }
}
