//! The reply of HOTKEYS GET, as the sum of what each node has tracked.

use holdfast_engine::Reply;
use holdfast_engine::slots::SLOTS;
use holdfast_raft::types::NodeId;

use crate::observe::heaviest::Heaviest;
use crate::observe::hot_keys::{Collected, Reading};

/// A share has more keys than any report, because a key can be among the first only by its sum on several nodes.
const SHARED_KEYS: usize = 256;
const ACTIVE: &str = "tracking-active";
const SAMPLE_RATIO: &str = "sample-ratio";
const SELECTED_SLOTS: &str = "selected-slots";
const START: &str = "collection-start-time-unix-ms";
const DURATION: &str = "collection-duration-ms";

type Fields = Vec<(Reply, Reply)>;

/// What one node has tracked.
pub(super) struct Share {
    /// See [`Plan::id`](crate::observe::hot_keys::Plan::id).
    id: i64,
    /// The number of keys to report for each metric.
    count: usize,
    fields: Fields,
}

impl Share {
    pub(super) fn of(collected: &Collected, now: Reading) -> Self {
        let Collected { plan, began, all, selected, sampled, .. } = collected;
        let ended = collected.ended.unwrap_or(now);
        let selects = !plan.slots.is_empty();
        let samples = selects && plan.sample_ratio > 1;
        let ms = |seconds: f64| number((seconds * 1000.0).round() as u64);
        let fields = [
            (true, ACTIVE, Reply::flag(collected.ended.is_none())),
            (true, SAMPLE_RATIO, number(plan.sample_ratio)),
            (true, SELECTED_SLOTS, slot_ranges(&plan.slots)),
            (samples, "sampled-commands-selected-slots-us", number(sampled.cpu_ns / 1000)),
            (selects, "all-commands-selected-slots-us", number(selected.cpu_ns / 1000)),
            (true, "all-commands-all-slots-us", number(all.cpu_ns / 1000)),
            (samples, "net-bytes-sampled-commands-selected-slots", number(sampled.net_bytes())),
            (selects, "net-bytes-all-commands-selected-slots", number(selected.net_bytes())),
            (true, "net-bytes-all-commands-all-slots", number(all.net_bytes())),
            (true, START, number(began.unix_ms)),
            (true, DURATION, number(ended.unix_ms.saturating_sub(began.unix_ms))),
            (plan.by_cpu, "total-cpu-time-user-ms", ms(ended.cpu.user_s - began.cpu.user_s)),
            (plan.by_cpu, "total-cpu-time-sys-ms", ms(ended.cpu.kernel_s - began.cpu.kernel_s)),
            (plan.by_net, "total-net-bytes", number(sampled.net_bytes())),
            (plan.by_cpu, "by-cpu-time-us", top(&collected.by_cpu_ns, SHARED_KEYS, 1000)),
            (plan.by_net, "by-net-bytes", top(&collected.by_net_bytes, SHARED_KEYS, 1)),
        ];
        let shown = fields.into_iter().filter(|(is_shown, ..)| *is_shown);
        Self {
            id: plan.id.cast_signed(),
            count: plan.count,
            fields: shown.map(|(_, name, value)| (Reply::bulk(name.as_bytes()), value)).collect(),
        }
    }

    /// The answer to another member.
    pub(super) fn encode(self) -> Reply {
        Reply::Array(vec![
            Reply::Integer(self.id),
            Reply::count(self.count),
            Reply::Map(self.fields),
        ])
    }

    pub(super) fn decode(reply: Reply) -> Option<Self> {
        let Reply::Array(parts) = reply else { return None };
        match &parts[..] {
            [Reply::Integer(id), Reply::Integer(count), Reply::Map(fields), ..] => {
                Some(Self { id: *id, count: usize::try_from(*count).ok()?, fields: fields.clone() })
            }
            _ => None,
        }
    }

    fn field(&self, name: &Reply) -> Option<&Reply> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }
}

/// The report of the latest tracking; `None` if no node has any.
pub(super) fn merge(nodes: Vec<(NodeId, Option<Share>)>) -> Option<Reply> {
    let latest = nodes.iter().filter_map(|(_, share)| Some(share.as_ref()?.id)).max()?;
    let (mut shares, mut missing) = (Vec::new(), Vec::new());
    for (id, share) in nodes {
        match share {
            Some(share) if share.id == latest => shares.push(share),
            _ => missing.push(id),
        }
    }
    let first = shares.first()?;
    let merged = first.fields.iter().map(|(name, value)| {
        let values = shares.iter().filter_map(|share| share.field(name));
        let numbers = values.clone().filter_map(|value| match value {
            Reply::Integer(number) => Some(*number),
            _ => None,
        });
        let is = |wanted: &str| *name == Reply::bulk(wanted.as_bytes());
        let merged = match value {
            _ if is(SAMPLE_RATIO) || is(SELECTED_SLOTS) => value.clone(),
            _ if is(ACTIVE) || is(DURATION) => Reply::Integer(numbers.max().unwrap_or(0)),
            _ if is(START) => Reply::Integer(numbers.min().unwrap_or(0)),
            Reply::Array(_) => add_up(values, first.count),
            _ => Reply::Integer(numbers.fold(0, i64::saturating_add)),
        };
        (name.clone(), merged)
    });
    let mut fields: Fields = merged.collect();
    if !missing.is_empty() {
        missing.sort_unstable();
        let ids = missing.into_iter().map(number).collect();
        fields.push((Reply::bulk(b"missing-nodes"), Reply::Array(ids)));
    }
    Some(Reply::Map(fields))
}

/// The `count` keys with the greatest sums in these lists of keys and weights.
fn add_up<'a>(lists: impl Iterator<Item = &'a Reply>, count: usize) -> Reply {
    let mut sums = Heaviest::default();
    for list in lists {
        let Reply::Array(list) = list else { continue };
        for pair in list.as_chunks::<2>().0 {
            if let [Reply::Bulk(key), Reply::Integer(weight)] = pair {
                sums.add(key, weight.unsigned_abs());
            }
        }
    }
    top(&sums, count, 1)
}

fn top(heaviest: &Heaviest, count: usize, unit: u64) -> Reply {
    let keys = heaviest.top(count).into_iter();
    Reply::Array(keys.flat_map(|(key, sum)| [Reply::bulk(key), number(sum / unit)]).collect())
}

fn number(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Each run of adjacent slots as its first and last slot, or as its only one.
fn slot_ranges(slots: &[u16]) -> Reply {
    let range = |ends: &[u16]| Reply::Array(ends.iter().map(|end| number((*end).into())).collect());
    if slots.is_empty() {
        return Reply::Array(vec![range(&[0, SLOTS - 1])]);
    }
    let ranges = slots.chunk_by(|slot, next| slot + 1 == *next).map(|run| match run {
        [first, .., last] => range(&[*first, *last]),
        only => range(only),
    });
    Reply::Array(ranges.collect())
}
