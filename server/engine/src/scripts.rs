//! The scripts that EVALSHA can run.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};

use dashmap::DashMap;

use crate::command::{Reach, ScriptFlags};
use crate::script::Sha;

/// Maximum number of scripts that are stored only because EVAL ran them. The oldest is dropped
/// first. Without a limit, clients that put values into script texts would fill the memory. Scripts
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
}

/// Scripts by their SHA-1.
#[derive(Debug, Default)]
pub struct Scripts {
    by_sha: DashMap<Sha, Arc<Script>, foldhash::fast::FixedState>,
    /// The scripts that EVAL ran, oldest first.
    evaluated: Mutex<VecDeque<Sha>>,
    body_bytes: AtomicUsize,
}

impl Scripts {
    /// The script with this SHA-1.
    #[must_use]
    pub fn find(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.by_sha.get(sha).map(|script| Arc::clone(&script))
    }

    /// Whether [`Self::find`] would find it.
    #[must_use]
    pub fn contains(&self, sha: &Sha) -> bool {
        self.by_sha.contains_key(sha)
    }

    /// Every script, and whether SCRIPT LOAD has stored it. First those that it has stored, then
    /// the others, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<(Arc<Script>, bool)> {
        let mut all: Vec<_> = self
            .by_sha
            .iter()
            .filter(|script| script.loaded.load(Relaxed))
            .map(|script| (Arc::clone(&script), true))
            .collect();
        let evaluated = self.evaluated.lock().unwrap_or_else(PoisonError::into_inner);
        let others = evaluated.iter().filter_map(|sha| self.find(sha));
        all.extend(
            others.filter(|script| !script.loaded.load(Relaxed)).map(|script| (script, false)),
        );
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
            })
        });
        (Arc::clone(&script), new)
    }

    /// Stores a script that EVAL ran. It is dropped after `EVAL_SCRIPTS_MAX` newer ones.
    pub fn remember(&self, sha: Sha, body: &[u8], flags: Option<ScriptFlags>) -> Arc<Script> {
        let (script, new) = self.insert(sha, body, flags);
        if new {
            let mut evaluated = self.evaluated.lock().unwrap_or_else(PoisonError::into_inner);
            evaluated.push_back(sha);
            if evaluated.len() > EVAL_SCRIPTS_MAX
                && let Some(oldest) = evaluated.pop_front()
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
        let evaluated = staged.evaluated.into_inner().unwrap_or_else(PoisonError::into_inner);
        *self.evaluated.lock().unwrap_or_else(PoisonError::into_inner) = evaluated;
        self.body_bytes.store(staged.body_bytes.into_inner(), Relaxed);
    }

    /// Removes all scripts.
    pub fn flush(&self) {
        self.by_sha.clear();
        self.evaluated.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.body_bytes.store(0, Relaxed);
    }
}
