//! Compares the data with the target's `maxmemory`. A replica ignores that limit, so only the promotion would show
//! that the data does not fit: the target would then refuse writes, or evict keys. Only a cache may do the latter.

use crate::tools::remote::error::RemoteError::{self, Stopped};
use crate::tools::remote::info::Info;
use crate::tools::remote::{Remote, report};

/// The same data can take a third less memory in another server. Beyond this factor, a copy is not worth the risk
/// that it exhausts the target's machine.
const SHRINKS_BY_MAX: u64 = 2;
const ADVICE: &str = "Raise maxmemory on each node of the target, or delete keys at the source, and run the command \
    again. A cache can get its lower limit back after the cut-over";

/// A Redis replica that obeys its limit evicts keys and drops writes, and its offset shows neither.
pub(super) fn require_limit_ignored(target: &mut Remote) -> Result<(), RemoteError> {
    let info = target.info()?;
    if info.is_holdfast()
        || info.memory_limit().is_none()
        || target.setting("replica-ignore-maxmemory")?.as_deref() != Some("no")
    {
        return Ok(());
    }
    let next = match info.master() {
        Some(_) => {
            "It may have lost some already, so also send it REPLICAOF NO ONE, and add --replace"
        }
        None => "Nothing has changed",
    };
    Err(Stopped(format!(
        "{target} would lose keys unnoticed if the copy reached its maxmemory. Send it CONFIG SET \
         replica-ignore-maxmemory yes. {next}"
    )))
}

/// Judges by the size at the source, which is only an estimate.
pub(super) fn forecast(source: &mut Remote, target: &mut Remote) -> Result<(), RemoteError> {
    let (at_source, at_target) = (source.info()?, target.info()?);
    let size = at_source.number("used_memory_dataset").unwrap_or(0).min(at_source.counted_memory());
    let limit = at_target.memory_limit().unwrap_or(u64::MAX);
    // With several groups, a node may get only a part of the data.
    if size <= limit || at_target.has_several_groups() {
        return Ok(());
    }
    let sizes = format!(
        "The data takes {} at {source}, but the maxmemory of {target} is {}",
        mebibytes(size),
        mebibytes(limit)
    );
    if size / SHRINKS_BY_MAX > limit {
        return Err(Stopped(format!("{sizes}. Nothing has changed. {ADVICE}")));
    }
    report(&format!("{sizes}. The copy will show whether it fits"));
    Ok(())
}

/// Judges a target that has the data. It connects beforehand, so that no pause waits for that.
pub(super) struct MemoryCheck {
    /// The other members that enforce a limit. Behind a proxy they may be out of reach, but that prefers the leader.
    members: Vec<Remote>,
    at_source: Option<Eviction>,
    has_warned: bool,
}

impl MemoryCheck {
    pub(super) fn open(source: &mut Remote, target: &mut Remote) -> Result<Self, RemoteError> {
        let info = target.info()?;
        let members = match info.has_several_groups() {
            true => target.open_other_members().unwrap_or_default(),
            // The leader of a single group enforces the lowest limit of any member.
            false => target.open_leader(&info).into_iter().collect(),
        };
        // A Redis would evict the keys that the source protects, and a target may have no key that it may evict.
        let has_patterns = protects_keys(source)? || protects_keys(target)?;
        let at_source = if has_patterns { None } else { Eviction::of(&source.info()?) };
        Ok(Self { members, at_source, has_warned: false })
    }

    pub(super) fn run(&mut self, target: &mut Remote) -> Result<(), RemoteError> {
        let mut warning = None;
        for node in std::iter::once(target).chain(&mut self.members) {
            let info = node.info()?;
            let size = info.counted_memory();
            let Some(limit) = info.memory_limit().filter(|limit| size > *limit) else { continue };
            let sizes = format!(
                "The data takes {} at {node}, but its maxmemory is {}",
                mebibytes(size),
                mebibytes(limit)
            );
            if !self.at_source.is_some_and(|eviction| eviction.can_continue_at(&info)) {
                return Err(Stopped(format!(
                    "{sizes}. It stays a replica, because as a master it would evict keys or refuse writes. {ADVICE}"
                )));
            }
            let excess = mebibytes(size - limit);
            warning = Some(format!("Warning: {sizes}. As a master it will evict about {excess}"));
        }
        if let Some(warning) = warning
            && !std::mem::replace(&mut self.has_warned, true)
        {
            report(&warning);
        }
        Ok(())
    }
}

/// Whether `evictable-keys` limits what the server evicts.
fn protects_keys(server: &mut Remote) -> Result<bool, RemoteError> {
    Ok(server.info()?.is_holdfast()
        && server.setting("evictable-keys")?.is_some_and(|patterns| !patterns.is_empty()))
}

/// When a cache evicts, and which keys.
#[derive(Clone, Copy)]
struct Eviction {
    limit: u64,
    needs_ttl: bool,
}

impl Eviction {
    /// Returns `None` for a server that never evicts.
    fn of(info: &Info) -> Option<Self> {
        let policy = info.get("maxmemory_policy").filter(|policy| *policy != "noeviction")?;
        Some(Self { limit: info.memory_limit()?, needs_ttl: policy.starts_with("volatile-") })
    }

    /// Whether the target is no smaller, and can get under its limit by evicting only keys that the source would evict too.
    fn can_continue_at(self, target: &Info) -> bool {
        let Some(Self { limit, needs_ttl }) = Self::of(target) else { return false };
        // INFO has no sizes by TTL, so all keys count as equally large.
        let kept_keys = target.keys().saturating_sub(target.keys_with_ttl());
        let kept_share = kept_keys as f64 / target.keys().max(1) as f64;
        let kept_keys_fit = target.counted_memory() as f64 * kept_share <= limit as f64;
        limit >= self.limit && if needs_ttl { kept_keys_fit } else { !self.needs_ttl }
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cache_that_stays_one_may_exceed_its_limit() {
        for (source, target, keys_with_ttl, is_accepted) in [
            (("allkeys-lru", 90), ("allkeys-lru", 90), 0, true),
            (("allkeys-lru", 90), ("allkeys-lfu", 95), 0, true),
            (("allkeys-lru", 90), ("allkeys-lru", 89), 0, false),
            (("allkeys-lru", 90), ("noeviction", 90), 0, false),
            (("allkeys-lru", 0), ("allkeys-lru", 90), 0, false),
            (("noeviction", 90), ("allkeys-lru", 90), 0, false),
            (("volatile-lru", 90), ("volatile-lru", 90), 50, true),
            (("volatile-lru", 90), ("volatile-lru", 90), 5, false),
            (("volatile-lru", 90), ("allkeys-lru", 90), 50, false),
        ] {
            let info = |(policy, limit)| {
                Info::parse(&format!(
                    "used_memory:100\nmaxmemory:{limit}\nmaxmemory_policy:{policy}\ndb0:keys=100,expires={keys_with_ttl}"
                ))
            };
            let eviction = Eviction::of(&info(source));
            let found = eviction.is_some_and(|eviction| eviction.can_continue_at(&info(target)));
            assert_eq!(found, is_accepted, "{source:?} to {target:?}");
        }
    }
}
