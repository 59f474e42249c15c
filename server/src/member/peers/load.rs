//! Finds the busiest clients and commands of all members, for the console.
//!
//! Each member reads its counters twice, so nothing is counted while nobody looks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use futures_util::future::{join, join_all};
use holdfast_cluster::protocol::requests::RunCommand;
use holdfast_engine::Reply;
use holdfast_raft::types::NodeId;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::route::table::table;
use crate::session::Client;

/// Asks for a [`sample`]. The answer is JSON, to which a later release only adds.
pub(super) const SAMPLE: &[u8] = b"member.load";
/// The time between the two readings.
const WINDOW: Duration = Duration::from_secs(1);
/// The console must get its answer before it takes this node for silent.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(2500);
/// So many are kept by each measure.
const BUSIEST: usize = 10;
/// A client's names are cut to this many characters.
const NAME_LEN_MAX: usize = 200;

/// The rates of a client, by the first of which the list is sorted.
const CLIENT_RATES: [&str; 3] = ["commands_per_s", "bytes_in_per_s", "bytes_out_per_s"];
/// The same for a command.
const COMMAND_RATES: [&str; 2] = ["us_per_s", "calls_per_s"];

/// The load of a server or of its whole cluster.
pub(crate) struct Load {
    /// The busiest clients.
    pub(crate) clients: Vec<Value>,
    /// The busiest commands.
    pub(crate) commands: Vec<Value>,
    /// The members that are left out, because they are silent or of an older release.
    pub(crate) missing: Vec<NodeId>,
}

/// Measures the load for a moment.
pub(crate) async fn measure(node: &Node) -> Load {
    let (own, others) = join(sample(node), ask_others(node)).await;
    let missing = others.iter().filter(|(_, sample)| sample.is_none()).map(|(id, _)| *id).collect();
    let samples: Vec<Value> = others.into_iter().filter_map(|(_, one)| one).chain([own]).collect();
    let all = |list| samples.iter().filter_map(move |sample| sample[list].as_array()).flatten();
    let mut sums = BTreeMap::<&str, [u64; 2]>::new();
    for command in all("commands") {
        let sum = sums.entry(command["name"].as_str().unwrap_or_default()).or_default();
        for (sum, rate) in sum.iter_mut().zip(COMMAND_RATES) {
            *sum += number(command, rate);
        }
    }
    let commands = sums.into_iter().map(|(name, rates)| describe_command(name, rates));
    Load {
        clients: busiest(all("clients").cloned().collect(), |one| numbers(one, CLIENT_RATES)),
        commands: busiest(commands.collect(), |one| numbers(one, COMMAND_RATES)),
        missing,
    }
}

/// Answers [`SAMPLE`].
pub(super) async fn answer(node: &Node) -> Reply {
    Reply::bulk(sample(node).await.to_string().as_bytes())
}

async fn ask_others(node: &Node) -> Vec<(NodeId, Option<Value>)> {
    let Some(raft) = node.mode().member() else { return Vec::new() };
    let (status, request) = (raft.monitor.status(), &RunCommand(vec![SAMPLE.to_vec()]));
    let others = status.members.iter().filter(|member| member.id != status.id);
    let calls = others.map(|member| async move {
        if member.is_lost {
            return (member.id, None);
        }
        match raft.call(member.id, request, MEMBER_TIMEOUT).await {
            Ok(Reply::Bulk(text)) => (member.id, serde_json::from_slice(&text).ok()),
            _ => (member.id, None),
        }
    });
    join_all(calls).await
}

/// This node's busiest clients, and all commands that its clients have run meanwhile.
async fn sample(node: &Node) -> Value {
    let began = Instant::now();
    let clients_before: HashMap<_, _> =
        node.clients.all().iter().map(|client| (client.id, traffic_of(client))).collect();
    let commands_before = command_totals(node);
    sleep(WINDOW).await;
    let took = began.elapsed();
    let clients = node.clients.all().into_iter().map(|client| {
        let rates = rates(clients_before.get(&client.id), traffic_of(&client), took);
        (client, rates)
    });
    let clients = busiest(clients.collect(), |(_, rates)| *rates);
    let commands = command_totals(node).into_iter().filter_map(|(name, totals)| {
        let rates = rates(commands_before.get(name), totals, took);
        (rates != [0, 0]).then(|| describe_command(name, rates))
    });
    let clients = clients.iter().map(|(client, rates)| describe_client(node, client, *rates));
    json!({
        "clients": clients.collect::<Value>(),
        "commands": commands.collect::<Value>(),
    })
}

/// In the order of [`CLIENT_RATES`].
fn traffic_of(client: &Client) -> [u64; 3] {
    let traffic = &client.shown.traffic;
    [traffic.commands(), traffic.received_len(), traffic.sent_len()]
}

/// In the order of [`COMMAND_RATES`].
fn command_totals(node: &Node) -> HashMap<&'static str, [u64; 2]> {
    let commands = &node.observe.commands;
    let totals = commands.used().filter_map(|id| {
        let stats = commands.of(id);
        Some((table().names().get(usize::from(id.0))?.as_str(), [stats.ns / 1000, stats.calls]))
    });
    totals.collect()
}

/// The growth of counters per second. What is new has begun at 0.
fn rates<const N: usize>(before: Option<&[u64; N]>, after: [u64; N], took: Duration) -> [u64; N] {
    std::array::from_fn(|nth| {
        let growth = after[nth].saturating_sub(before.map_or(0, |before| before[nth]));
        (growth as f64 / took.as_secs_f64()).round() as u64
    })
}

/// Keeps those that are among the first by any rate, because a few large replies can weigh more than many commands.
/// The result is sorted by the first rate.
fn busiest<T, const N: usize>(all: Vec<T>, rates_of: impl Fn(&T) -> [u64; N]) -> Vec<T> {
    let mut places = BTreeSet::new();
    for nth in 0..N {
        let rates = all.iter().map(|one| Reverse(rates_of(one)[nth]));
        let mut active: Vec<_> = rates.zip(0..).filter(|(rate, _)| rate.0 > 0).collect();
        active.sort_unstable();
        places.extend(active.into_iter().take(BUSIEST).map(|(_, place)| place));
    }
    let kept = all.into_iter().enumerate().filter(|(place, _)| places.contains(place));
    let mut kept: Vec<T> = kept.map(|(_, one)| one).collect();
    kept.sort_by_key(|one| Reverse(rates_of(one)));
    kept
}

fn describe_client(node: &Node, client: &Client, rates: [u64; 3]) -> Value {
    let text = |name: &[u8]| format!("{:.NAME_LEN_MAX$}", String::from_utf8_lossy(name));
    let names = client.names();
    let described = json!({
        "node": node.mode().member_id(),
        "id": client.id.to_string(),
        "addr": client.addr,
        "name": text(&names.name),
        "library": text(&names.lib_name),
        "user": text(&client.user()),
    });
    with_rates(described, CLIENT_RATES, rates)
}

fn describe_command(name: &str, rates: [u64; 2]) -> Value {
    with_rates(json!({ "name": name }), COMMAND_RATES, rates)
}

fn with_rates<const N: usize>(mut fields: Value, names: [&str; N], rates: [u64; N]) -> Value {
    for (name, rate) in names.into_iter().zip(rates) {
        fields[name] = rate.into();
    }
    fields
}

fn number(fields: &Value, name: &str) -> u64 {
    fields[name].as_u64().unwrap_or(0)
}

fn numbers<const N: usize>(fields: &Value, names: [&str; N]) -> [u64; N] {
    names.map(|name| number(fields, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_that_leads_by_any_rate_is_kept_and_an_idle_one_is_not() {
        let mut all: Vec<[u64; 2]> = (2..100).map(|commands| [commands, commands]).collect();
        all.push([1, 1_000_000]);
        let kept = busiest(all, |rates| *rates);
        assert_eq!((kept.len(), kept[0], kept[BUSIEST]), (BUSIEST + 1, [99, 99], [1, 1_000_000]));
        assert_eq!(busiest(vec![[0, 0], [0, 1]], |rates| *rates), [[0, 1]]);
    }
}
