//! Random commands from a grammar, for the differential tests.
//!
//! A line `$name = a | b` lists what `$name` may stand for, and further lines add to it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use crate::random::Random;

/// The alternatives of each `$name`.
pub struct Grammar(BTreeMap<String, Vec<String>>);

impl Grammar {
    /// Reads the rules of these files in `tests`.
    ///
    /// # Panics
    /// If one cannot be read.
    #[must_use]
    pub fn read(files: &[&str]) -> Self {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        for file in files {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
            let text = std::fs::read_to_string(path).expect("reading a grammar");
            let lines = text.lines().filter(|line| line.starts_with('$'));
            for (name, choices) in lines.filter_map(|line| line.split_once(" = ")) {
                let choices = choices.split('|').map(|choice| choice.trim().to_owned());
                rules.entry(name.to_owned()).or_default().extend(choices);
            }
        }
        Self(rules)
    }

    /// What a name may stand for.
    #[must_use]
    pub fn alternatives(&self, name: &str) -> &[String] {
        &self.0[name]
    }

    /// Replaces the names in a text until none is left, and returns its words.
    pub fn expand(&self, text: &str, random: &mut Random) -> Vec<String> {
        let expand_word = |word: &str| match self.0.get(word) {
            Some(choices) => self.expand(&choices[random.index(choices.len())], random),
            None => vec![word.to_owned()],
        };
        text.split_whitespace().flat_map(expand_word).collect()
    }
}

/// The seeds to run: `HOLDFAST_DIFFERENTIAL_SEEDS` of them, from `HOLDFAST_DIFFERENTIAL_SEED` on. That variable
/// alone means one seed, and neither means the first `usual_count`.
///
/// # Panics
/// If one is no number.
#[must_use]
pub fn seeds(usual_count: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let (first, count) =
        number("HOLDFAST_DIFFERENTIAL_SEED").map_or((0, usual_count), |seed| (seed, 1));
    first..first + number("HOLDFAST_DIFFERENTIAL_SEEDS").unwrap_or(count)
}
