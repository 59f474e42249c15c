//! Finds the settings that an application can notice, and that the target lacks. Replication copies none of them.

use std::collections::BTreeMap;

use holdfast_config::table::{find, rows};

use crate::tools::remote::Remote;
use crate::tools::remote::error::RemoteError;

/// Keys in a later database show that a server has more than these.
const DATABASES_DEFAULT: u64 = 16;

/// When the source's value is worth a line.
#[derive(Clone, Copy)]
enum When {
    Different,
    /// A higher limit at the target harms nobody.
    Higher,
    /// The operator has sized the target, unless it has no limit at all.
    TargetUnlimited,
    /// Servers print the same flags in different orders.
    OtherLetters,
    /// The source keeps an append-only file, and the target has no Raft log in its place.
    Journaled,
    /// As that, and the source syncs it more often. No advice may give up a guarantee.
    SyncedMore,
}

/// The values of `appendfsync`, from the weakest to the strongest.
const SYNCS: [&str; 3] = ["no", "everysec", "always"];

const NOTICEABLE: &[(&str, When)] = &[
    ("maxmemory", When::TargetUnlimited),
    ("maxmemory-policy", When::Different),
    ("maxmemory-samples", When::Different),
    ("lfu-log-factor", When::Different),
    ("lfu-decay-time", When::Different),
    ("notify-keyspace-events", When::OtherLetters),
    ("databases", When::Higher),
    ("timeout", When::Different),
    ("maxclients", When::Higher),
    ("proto-max-bulk-len", When::Higher),
    ("client-query-buffer-limit", When::Higher),
    ("client-output-buffer-limit", When::Different),
    ("tracking-table-max-keys", When::Different),
    ("busy-reply-threshold", When::Different),
    ("acl-pubsub-default", When::Different),
    ("appendonly", When::Journaled),
    ("appendfsync", When::SyncedMore),
    // Compact values take less memory, keep their order, and come whole in one reply of a scan.
    ("hash-max-listpack-entries", When::Higher),
    ("hash-max-listpack-value", When::Higher),
    ("set-max-intset-entries", When::Higher),
    ("set-max-listpack-entries", When::Higher),
    ("set-max-listpack-value", When::Higher),
    ("zset-max-listpack-entries", When::Higher),
    ("zset-max-listpack-value", When::Higher),
    // These decide how many entries an approximate trim leaves.
    ("stream-node-max-bytes", When::Different),
    ("stream-node-max-entries", When::Different),
];

/// The values that a server tells, by Holdfast's names for them.
pub(super) struct Values(BTreeMap<&'static str, String>);

impl Values {
    pub(super) fn defaults() -> Self {
        Self(rows().iter().map(|row| (row.name, row.default.to_owned())).collect())
    }

    pub(super) fn read(server: &mut Remote) -> Result<Self, RemoteError> {
        let mut values = BTreeMap::new();
        // Hosted servers refuse CONFIG, but their INFO has the most important settings.
        let info = server.info()?;
        for name in ["maxmemory", "maxmemory-policy", "maxclients"] {
            values.extend(info.get(&name.replace('-', "_")).map(|value| (name, value.to_owned())));
        }
        let beyond_default =
            info.databases().into_iter().max().filter(|db| *db >= DATABASES_DEFAULT);
        values.extend(beyond_default.map(|db| ("databases", (db + 1).to_string())));
        for [name, value] in server.ask(&["CONFIG", "GET", "*"])?.items().as_chunks::<2>().0 {
            if let Some(index) = find(name.text().as_bytes()) {
                values.insert(rows()[index].name, value.text().to_owned());
            }
        }
        Ok(Self(values))
    }

    fn is_on(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|value| value == "yes")
    }

    /// The lines of configuration with which `target` would behave like this server.
    pub(super) fn lines_for(&self, target: &Self) -> Vec<String> {
        let is_journaled = self.is_on("appendonly") && !target.is_on("raft");
        let strength = |value: &str| SYNCS.iter().position(|known| *known == value);
        let line = |(name, when): &(&str, When)| {
            let (wanted, present) = (self.0.get(name)?, target.0.get(name)?);
            let matters = match when {
                When::Different => true,
                When::Higher => wanted.parse::<u64>().ok() > present.parse().ok(),
                When::TargetUnlimited => present == "0",
                When::OtherLetters => wanted.chars().any(|letter| !present.contains(letter)),
                When::Journaled => is_journaled,
                When::SyncedMore => is_journaled && strength(wanted) > strength(present),
            };
            (matters && wanted != present).then(|| format!("{name} {wanted}"))
        };
        NOTICEABLE.iter().filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_line_makes_the_target_sync_less_often() {
        let with = |sync: &str| {
            Values([("appendonly", "yes".to_owned()), ("appendfsync", sync.to_owned())].into())
        };
        assert!(with("everysec").lines_for(&Values::defaults()).is_empty());
        assert!(with("no").lines_for(&with("everysec")).is_empty());
        assert_eq!(with("always").lines_for(&with("everysec")), ["appendfsync always"]);
    }
}
