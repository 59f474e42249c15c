//! The keys whose popped elements a cluster keeps until they are delivered: `redeliver-keys`, and the built-in ones.
//!
//! It cannot be every key, because a fault may repeat an element, and a list may hold the tokens of a semaphore.

use crate::command::Args;
use crate::value::glob::Glob;

/// The word of `redeliver-keys` that leaves the built-in keys out.
pub const NO_BUILT_IN: &[u8] = b"none";

/// The queues of the libraries that fetch with a plain pop.
const BUILT_IN: [&str; 7] = [
    // Sidekiq.
    "queue:*",
    // RQ, Resque, and Sidekiq with a namespace.
    "*:queue:*",
    "celery*",
    "huey.redis.*",
    "django_q:*",
    "taskiq",
    // The delayed messages of Symfony Messenger.
    "*__queue",
];

/// What kombu, which is Celery's transport, puts between the name of a queue and a priority.
const KOMBU_SEPARATOR: &[u8] = b"\x06\x16";

/// A prepared value of `redeliver-keys`.
#[derive(Debug)]
pub struct JobKeys {
    named: Vec<Glob>,
    built_in: Vec<Glob>,
}

impl Default for JobKeys {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl JobKeys {
    /// Takes the words of the setting.
    #[must_use]
    pub fn new(words: &[Vec<u8>]) -> Self {
        let named = words.iter().filter(|word| *word != NO_BUILT_IN);
        let is_left_out = words.iter().any(|word| word == NO_BUILT_IN);
        let built_in: &[&str] = if is_left_out { &[] } else { &BUILT_IN };
        Self {
            named: named.map(|word| Glob::new(word)).collect(),
            built_in: built_in.iter().map(|pattern| Glob::new(pattern.as_bytes())).collect(),
        }
    }

    /// Whether no key is covered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.named.is_empty() && self.built_in.is_empty()
    }

    /// Whether the operator has named a pattern, and so expects the setting to act.
    #[must_use]
    pub fn has_named(&self) -> bool {
        !self.named.is_empty()
    }

    /// Whether the pop with these arguments is covered if it takes from `key`. A BRPOP of kombu names the key of each
    /// priority, so it shows itself even when it takes from the queue's plain name.
    #[must_use]
    pub fn covers(&self, args: Args<'_>, key: &[u8]) -> bool {
        self.matches(key) || self.is_of_kombu(args)
    }

    /// Whether that holds for any key from which this pop could take.
    #[must_use]
    pub fn may_cover(&self, args: Args<'_>) -> bool {
        args[1..].iter().any(|arg| self.matches(arg)) || self.is_of_kombu(args)
    }

    fn matches(&self, key: &[u8]) -> bool {
        self.named.iter().chain(&self.built_in).any(|pattern| pattern.matches(key))
    }

    fn is_of_kombu(&self, args: Args<'_>) -> bool {
        !self.built_in.is_empty() && args.iter().any(|arg| is_priority_key(arg))
    }
}

/// Whether the pop with these arguments is that of a Celery worker, which records its task on a second connection.
#[must_use]
pub fn is_of_celery(args: Args<'_>) -> bool {
    args.iter().any(|arg| arg.starts_with(b"celery") || is_priority_key(arg))
}

/// The priority must end the key, because a binary key can contain the separator by chance.
fn is_priority_key(key: &[u8]) -> bool {
    let digits = key.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    digits > 0 && key[..key.len() - digits].ends_with(KOMBU_SEPARATOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether BRPOP on these keys is covered when it takes from the first.
    fn covers(setting: &str, keys: &str) -> bool {
        let job_keys = JobKeys::new(&Vec::from_iter(setting.split_whitespace().map(Vec::from)));
        let line = format!("brpop {keys} 1");
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        let is_covered = job_keys.covers(&args, args[1]);
        assert!(job_keys.may_cover(&args) || !is_covered, "{keys}");
        is_covered
    }

    #[test]
    fn the_queues_of_libraries_are_covered_unless_they_are_left_out() {
        for keys in [
            "queue:default",
            "shop:queue:mail",
            "resque:queue:high",
            "rq:queue:low",
            "celery",
            "celery:3",
            "mail mail\x06\x163 mail\x06\x166 mail\x06\x169",
            "shop:mail\x06\x1610",
            "huey.redis.shop",
            "django_q:shop:q",
            "taskiq",
            "messages__queue",
        ] {
            assert!(covers("", keys) && covers("jobs", keys), "{keys}");
            assert!(!covers("none", keys) && !covers("none jobs", keys), "{keys}");
        }
    }

    #[test]
    fn semaphores_signals_and_unknown_keys_are_covered_only_by_a_pattern() {
        for keys in [
            "SEMAPHORE:printers:AVAILABLE",
            "lock-signal:report",
            "bull:mail:marker",
            "queues:default:notify",
            "huey.notify.shop.1",
            "reply:\x06\x16\x7f1",
            "tokens queue:default",
            "none",
        ] {
            assert!(!covers("", keys) && !covers("none", keys), "{keys}");
            assert!(covers("*", keys) && covers("none *", keys), "{keys}");
        }
    }
}
