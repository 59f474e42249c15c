//! The scripts that EVALSHA can run.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use dashmap::DashMap;
use parking_lot::{Mutex, MutexGuard};

use crate::command::{Reach, ScriptFlags};
use crate::script::Sha;

/// Maximum number of scripts that are stored only because EVAL ran them. The least recently used is
/// dropped first. Without a limit, clients that put values into script texts would fill the memory. Scripts
/// from SCRIPT LOAD are never dropped.
pub const EVAL_SCRIPTS_MAX: usize = 500;

/// A script.
#[derive(Debug)]
pub struct Script {
    /// Its text.
    pub body: Box<[u8]>,
    /// The flags of its first line, if it has any.
    pub flags: Option<ScriptFlags>,
    /// Whether it has accessed a key that it had not declared.
    pub reach: Reach,
    /// The number of the record by which this node, as the leader, has brought it to the other members.
    pub record: AtomicU64,
    loaded: AtomicBool,
    /// The value of [`Scripts::uses`] at its last use.
    used: AtomicU64,
}

/// Scripts by their SHA-1.
#[derive(Debug, Default)]
pub struct Scripts {
    by_sha: DashMap<Sha, Arc<Script>, foldhash::fast::FixedState>,
    /// The scripts that EVAL has stored.
    evaluated: Mutex<Vec<(Sha, Arc<Script>)>>,
    /// Orders the uses of those.
    uses: AtomicU64,
    body_bytes: AtomicUsize,
}

impl Scripts {
    /// The script with this SHA-1.
    #[must_use]
    pub fn find(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.by_sha.get(sha).map(|script| Arc::clone(&script))
    }

    /// As [`Self::find`], for a client that wants to run it. It becomes the last to be dropped.
    #[must_use]
    pub fn find_for_use(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.find(sha).inspect(|script| self.note_use(script))
    }

    fn note_use(&self, script: &Script) {
        if !script.loaded.load(Relaxed) {
            script.used.store(self.uses.fetch_add(1, Relaxed), Relaxed);
        }
    }

    /// The scripts that may be dropped.
    fn evaluated(&self) -> MutexGuard<'_, Vec<(Sha, Arc<Script>)>> {
        let mut evaluated = self.evaluated.lock();
        evaluated.retain(|(_, script)| !script.loaded.load(Relaxed));
        evaluated
    }

    /// Whether [`Self::find`] would find it.
    #[must_use]
    pub fn contains(&self, sha: &Sha) -> bool {
        self.by_sha.contains_key(sha)
    }

    /// Every script, and whether SCRIPT LOAD has stored it. First those that it has stored, then
    /// the others, least recently used first.
    #[must_use]
    pub fn all(&self) -> Vec<(Arc<Script>, bool)> {
        let mut all: Vec<_> = self
            .by_sha
            .iter()
            .filter(|script| script.loaded.load(Relaxed))
            .map(|script| (Arc::clone(&script), true))
            .collect();
        let mut evaluated = self.evaluated();
        evaluated.sort_by_cached_key(|(_, script)| script.used.load(Relaxed));
        all.extend(evaluated.iter().map(|(_, script)| (Arc::clone(script), false)));
        all
    }

    /// Number of scripts, and the total length of their texts in bytes.
    #[must_use]
    pub fn sizes(&self) -> (usize, usize) {
        (self.by_sha.len(), self.body_bytes.load(Relaxed))
    }

    fn insert(&self, sha: Sha, body: &[u8], flags: Option<ScriptFlags>) -> (Arc<Script>, bool) {
        let mut new = false;
        let script = self.by_sha.entry(sha).or_insert_with(|| {
            new = true;
            self.body_bytes.fetch_add(body.len(), Relaxed);
            Arc::new(Script {
                body: body.into(),
                flags,
                reach: Reach::default(),
                record: AtomicU64::new(0),
                loaded: AtomicBool::new(false),
                used: AtomicU64::new(0),
            })
        });
        (Arc::clone(&script), new)
    }

    /// Stores a script that EVAL ran. It is dropped once `EVAL_SCRIPTS_MAX` others have been used since.
    pub fn remember(&self, sha: Sha, body: &[u8], flags: Option<ScriptFlags>) -> Arc<Script> {
        let (script, new) = self.insert(sha, body, flags);
        self.note_use(&script);
        if new {
            let mut evaluated = self.evaluated();
            evaluated.push((sha, Arc::clone(&script)));
            if evaluated.len() > EVAL_SCRIPTS_MAX
                && let Some(place) =
                    (0..evaluated.len()).min_by_key(|place| evaluated[*place].1.used.load(Relaxed))
                && let (oldest, _) = evaluated.swap_remove(place)
                && let Some((_, gone)) =
                    self.by_sha.remove_if(&oldest, |_, script| !script.loaded.load(Relaxed))
            {
                self.body_bytes.fetch_sub(gone.body.len(), Relaxed);
            }
        }
        script
    }

    /// Stores a script until SCRIPT FLUSH.
    pub fn load(&self, sha: Sha, body: &[u8], flags: Option<ScriptFlags>) {
        self.insert(sha, body, flags).0.loaded.store(true, Relaxed);
    }

    /// Replaces all scripts by those of `staged`. A script that is in both stays available
    /// throughout.
    pub fn take_over(&self, staged: Self) {
        for (sha, script) in staged.by_sha.clone() {
            self.by_sha.insert(sha, script);
        }
        self.by_sha.retain(|sha, _| staged.by_sha.contains_key(sha));
        let evaluated = staged.evaluated.into_inner();
        *self.evaluated() = evaluated;
        self.uses.fetch_max(staged.uses.into_inner(), Relaxed);
        self.body_bytes.store(staged.body_bytes.into_inner(), Relaxed);
    }

    /// Removes all scripts.
    pub fn flush(&self) {
        self.by_sha.clear();
        self.evaluated().clear();
        self.body_bytes.store(0, Relaxed);
    }
}
