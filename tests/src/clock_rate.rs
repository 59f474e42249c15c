//! Clocks that run fast or slow for one process, by a library preloaded into it.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use rustix::time::{ClockId, clock_gettime};

use crate::preload::{self, Environment};

const FILE: &str = "clock-rate";
/// The numbers in a `struct change` and in a `struct clock` of `clock_rate.c`.
const CHANGE_WORDS: usize = 4;
const CLOCK_WORDS: usize = 1 + 2 * CHANGE_WORDS;
const WORD_LEN: usize = size_of::<i64>();
/// A new rate begins this much later, so that nobody has read the clock at the old rate beyond it.
const NOTICE_NS: i64 = 100_000_000;

/// A clock of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    /// `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME`. It keeps what it has gained or lost.
    Monotonic,
    /// `CLOCK_REALTIME`. It is set right whenever its rate changes.
    Wall,
}

/// Returns the environment in which a process must run so that [`set`] works with the same `dir`.
///
/// # Errors
/// Why it is not possible on this machine.
pub fn environment(dir: &Path) -> Result<Environment, String> {
    fs::write(dir.join(FILE), [0; 2 * CLOCK_WORDS * WORD_LEN])
        .map_err(|error| error.to_string())?;
    let file = ("HOLDFAST_CLOCK_RATE", FILE);
    let environment = preload::environment(dir, "clock_rate", include_str!("clock_rate.c"), file)?;
    let tried = Command::new("true").envs(environment.clone()).output();
    let tried = tried.map_err(|error| error.to_string())?;
    match tried.status.success() {
        true => Ok(environment),
        false => Err(String::from_utf8_lossy(&tried.stderr).trim().to_owned()),
    }
}

/// Lets a clock gain `ppm` microseconds in each second; negative for losing them.
///
/// # Panics
/// When the directory cannot be written.
pub fn set(dir: &Path, clock: Clock, ppm: i64) {
    let file = OpenOptions::new().read(true).write(true).open(dir.join(FILE));
    let file = file.expect("the clocks' file");
    let offset = |word: usize| ((clock as usize * CLOCK_WORDS + word) * WORD_LEN) as u64;
    let read = |word: usize| {
        let mut bytes = [0; WORD_LEN];
        file.read_exact_at(&mut bytes, offset(word)).expect("reading the clock's rate");
        i64::from_ne_bytes(bytes)
    };
    let write = |word: usize, value: i64| {
        file.write_all_at(&value.to_ne_bytes(), offset(word)).expect("setting the clock's rate");
    };
    let current = read(0) as usize;
    let [since_ns, ahead_ns, _, old_ppm] =
        std::array::from_fn(|word| read(1 + current * CHANGE_WORDS + word));
    let now = clock_gettime(ClockId::Monotonic);
    let at_ns = now.tv_sec * 1_000_000_000 + now.tv_nsec + NOTICE_NS;
    let change = match clock {
        Clock::Monotonic => {
            [at_ns, ahead_ns + (at_ns - since_ns) / 1000 * old_ppm / 1000, old_ppm, ppm]
        }
        Clock::Wall => [at_ns, 0, 0, ppm],
    };
    for (word, value) in change.into_iter().enumerate() {
        write(1 + (1 - current) * CHANGE_WORDS + word, value);
    }
    write(0, 1 - current as i64);
}
