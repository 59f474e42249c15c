//! What the readers of a change feed must see, for the simulation and the torture.
//!
//! Two feeds watch one prefix. Readers follow the short one, which is trimmed under them. The long one keeps
//! everything, and explains in the end all that they were told.
//!
//! | a watch can go wrong by | found by |
//! | --- | --- |
//! | skipping or repeating entries when a reader resumes elsewhere | consecutive `seq` |
//! | losing the entry at the edge of a trim | the same, or a gap error is due |
//! | telling what is not committed, or what another node does not tell | each entry is the long feed's |
//! | telling a position ahead of, or behind, the keys that were read with it | the fold up to that position |
//! | showing half of a transaction | `last` |

use std::collections::{BTreeMap, BTreeSet};

/// The feed that readers follow.
pub const SHORT: &str = "{feed}short";

/// The feed that keeps all entries.
pub const LONG: &str = "{feed}long";

/// The keys that readers fold. Every write gives the first two the same value.
const KEYS: [&str; 4] = ["{feed}:left", "{feed}:right", "{feed}:one", "{feed}:other"];

/// What the keys that expire begin with. Each is set once.
const EXPIRING: &str = "{feed}:ttl";

/// The commands that create the feeds, and give them a first entry.
#[must_use]
pub fn setup(short_len: usize) -> [String; 3] {
    let create = |name, len| format!("feed.create {name} prefix {{feed}}: maxlen {len} values 32");
    [create(SHORT, short_len), create(LONG, usize::MAX >> 1), format!("set {} first", KEYS[2])]
}

/// A random write. Its `number` is unique, and its value.
pub fn write(number: usize, mut below: impl FnMut(u64) -> u64) -> String {
    let ([left, right, ..], key) = (KEYS, KEYS[2 + below(2) as usize]);
    match below(7) {
        0 => format!("del {key}"),
        1 => format!("mset {left} {number} {right} {number}"),
        2 => format!(
            "eval redis.call('set',KEYS[1],ARGV[1])redis.call('set',KEYS[2],ARGV[1]) 2 {left} {right} {number}"
        ),
        // With several groups the other key is often in another one.
        3 => format!("mset {key} {number} unwatched{} 1", below(8)),
        4 => format!("set {EXPIRING}{number} {number} px {}", 1 + below(300)),
        _ => format!("set {key} {number}"),
    }
}

/// The command that reads the keys and the last entry at one moment.
#[must_use]
pub fn read_keys() -> String {
    let script = "return{redis.call('xrevrange',KEYS[1],'+','-','count',1),redis.call('mget',unpack(KEYS,2))}";
    format!("eval {script} {} {SHORT} {}", 1 + KEYS.len(), KEYS.join(" "))
}

/// An entry of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its id.
    pub id: String,
    seq: usize,
    fields: BTreeMap<String, String>,
}

impl Entry {
    /// Takes the next entry from the texts of a reply.
    fn take(texts: &mut impl Iterator<Item = String>) -> Option<Self> {
        let (id, mut fields) = (texts.next()?, BTreeMap::new());
        while !fields.contains_key("last") {
            fields.insert(texts.next()?, texts.next()?);
        }
        Some(Self { id, seq: fields.get("seq")?.parse().ok()?, fields })
    }

    /// The entries in the texts of a reply, in which nesting is left out.
    pub fn all(texts: impl IntoIterator<Item = String>) -> Vec<Self> {
        let mut texts = texts.into_iter();
        std::iter::from_fn(|| Self::take(&mut texts)).collect()
    }

    fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }
}

/// What the clients were told.
#[derive(Debug, Default)]
pub struct History {
    entries: Vec<Entry>,
    /// The values of [`KEYS`], each time with the `seq` of the last entry. An absent key has an empty one.
    readings: Vec<(usize, Vec<String>)>,
    acknowledged: Vec<usize>,
}

impl History {
    /// Notes that a [`write()`] has succeeded.
    pub fn acknowledge(&mut self, number: usize, line: &str) {
        self.acknowledged.extend((!line.starts_with("del")).then_some(number));
    }

    /// Notes the reply to [`read_keys`]. Returns the entry after which the reader goes on.
    ///
    /// # Panics
    /// If it has no entry.
    pub fn begin(&mut self, texts: Vec<String>) -> Entry {
        let mut texts = texts.into_iter();
        let last = Entry::take(&mut texts).expect("the last entry");
        self.readings.push((last.seq, texts.collect()));
        self.entries.push(last.clone());
        last
    }

    /// Notes the reply to an XREAD without COUNT after `position`, and moves that.
    ///
    /// # Errors
    /// If entries are missing or repeated, or it ends within a transaction.
    pub fn follow(&mut self, position: &mut Entry, texts: Vec<String>) -> Result<(), String> {
        for entry in Entry::all(texts.into_iter().skip(1)) {
            if entry.seq != position.seq + 1 {
                return Err(format!("{entry:?} follows {position:?}"));
            }
            position.clone_from(&entry);
            self.entries.push(entry);
        }
        match position.field("last") {
            "1" => Ok(()),
            _ => Err(format!("a reply ends with {position:?}")),
        }
    }

    /// Number of entries that readers have got.
    #[must_use]
    pub fn entries_read(&self) -> usize {
        self.entries.len() - self.readings.len()
    }

    /// Judges all by the entries of the long feed. Returns the number of keys that have expired.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self, all: &[Entry]) -> Result<usize, String> {
        let (mut values, mut states) = (vec![String::new(); KEYS.len()], vec![Vec::new()]);
        for entry in all {
            if let Some(nth) = KEYS.iter().position(|key| *key == entry.field("key")) {
                let is_removal = entry.field("event") == "del";
                if is_removal && values[nth] != entry.field("value") {
                    return Err(format!("{entry:?} lacks the old value {}", values[nth]));
                }
                values[nth] = if is_removal { "" } else { entry.field("value") }.to_owned();
            }
            if entry.seq != states.len() || entry.field("last") == "1" && values[0] != values[1] {
                return Err(format!("{entry:?} is entry {}, and leaves {values:?}", states.len()));
            }
            states.push(values.clone());
        }
        if let Some(told) = self
            .entries
            .iter()
            .find(|told| all.get(told.seq - 1).map(|of| &of.fields) != Some(&told.fields))
        {
            return Err(format!("a reader has got {told:?}, not {:?}", all.get(told.seq - 1)));
        }
        if let Some((seq, read)) = self.readings.iter().find(|(seq, read)| states[*seq] != *read) {
            return Err(format!(
                "the keys were {read:?} after entry {seq}, but the fold gives {:?}",
                states[*seq]
            ));
        }
        let mut sets = BTreeSet::new();
        for entry in all.iter().filter(|entry| entry.field("event") == "set") {
            if !sets.insert((entry.field("value"), entry.field("key"))) {
                return Err(format!("{entry:?} appears twice"));
            }
        }
        let written: BTreeSet<&str> = sets.iter().map(|(value, _)| *value).collect();
        if let Some(lost) =
            self.acknowledged.iter().find(|number| !written.contains(&*number.to_string()))
        {
            return Err(format!("the write {lost} has no entry"));
        }
        let lives = lives(all);
        match lives.iter().find(|(_, events)| *events != &["set", "expire", "expired"]) {
            Some((key, events)) => Err(format!("{key} has the events {events:?}")),
            None => Ok(lives.len()),
        }
    }
}

/// The events of each key that expires.
fn lives(all: &[Entry]) -> BTreeMap<&str, Vec<&str>> {
    let mut lives = BTreeMap::<_, Vec<_>>::new();
    for entry in all.iter().filter(|entry| entry.field("key").starts_with(EXPIRING)) {
        lives.entry(entry.field("key")).or_default().push(entry.field("event"));
    }
    lives
}

/// Whether the entries have the end of every key that expires.
#[must_use]
pub fn has_all_expiries(all: &[Entry]) -> bool {
    lives(all).values().all(|events| events.contains(&"expired"))
}
