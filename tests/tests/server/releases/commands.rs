//! Every command has the categories, flags and keys that it has in Redis 8.8, because ACL rules are written for those.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::run;
use holdfast_tests::server::{Kind, Server};
use holdfast_tests::transcript::notation::render_line;
use holdfast_tests::wire::Reply;

use super::differential::redis_8_8;

/// Flags that say how Redis loads, replicates or routes, and that Redis partly hides.
const INTERNAL_FLAGS: [&str; 4] =
    ["no_async_loading", "may_replicate", "no_mandatory_keys", "asking"];

/// What may differ, and in which commands. No category is among it, and no key needs fewer rights than in Redis.
const DIFFERENCES: &[(&str, &str)] = &[
    // An operator can end clients while a script runs.
    ("allow_busy", "client|kill client|pause client|unblock client|unpause"),
    // Expiries of fields take memory, and subscriptions do not count towards `maxmemory`.
    ("denyoom", "hexpire hexpireat hpexpire hpexpireat psubscribe ssubscribe subscribe"),
    // CLUSTER waits for the load, as in Redis 7.2, and a replica can be given another source during it.
    (
        "loading",
        "cluster|count-failure-reports cluster|info cluster|keyslot cluster|links cluster|myid \
         cluster|myshardid cluster|nodes cluster|replicas cluster|slaves replicaof slaveof",
    ),
    ("no_multi", "migrate"),
    // Their replies tell of the value, so they also need the right to read it.
    ("key 0 access", "delex exec xautoclaim"),
    ("key 0 variable_flags", "delex"),
    // These need the same rights either way.
    ("key 0 OW", "sinterstore"),
    ("key 0 RW", "sinterstore"),
    ("key 0 update", "xackdel"),
    ("key 1 incomplete", "migrate"),
    // Options of Valkey 9.2. The conditions of EXEC name keys.
    ("arity", "exec move sismember"),
    ("movablekeys", "exec"),
    ("key 0 RO", "exec"),
    ("key 0 begin_search", "exec"),
    ("key 0 find_keys", "exec"),
    // The stream for dead letters is a further key.
    ("movablekeys", "xgroup|create"),
    ("key 1 RW", "xgroup|create"),
    ("key 1 insert", "xgroup|create"),
    ("key 1 begin_search", "xgroup|create"),
    ("key 1 find_keys", "xgroup|create"),
];

/// A property of a command, with its value if it has one.
type Property = (String, String);

fn properties(info: &[Reply]) -> BTreeSet<Property> {
    let positions = info[3..6].iter().map(Reply::text).collect::<Vec<_>>().join(" ");
    let mut all = BTreeSet::from([("arity".into(), info[1].text()), ("keys".into(), positions)]);
    let mut names = [info[2].texts(), info[6].texts()].concat();
    for (nth, spec) in info[8].elements().iter().enumerate() {
        for [name, value] in spec.elements().as_chunks().0 {
            match &name.text()[..] {
                "notes" => {}
                "flags" => {
                    names.extend(value.texts().iter().map(|flag| format!("key {nth} {flag}")))
                }
                part => _ = all.insert((format!("key {nth} {part}"), render_line(value))),
            }
        }
    }
    names.retain(|name| !INTERNAL_FLAGS.contains(&name.as_str()));
    all.extend(names.into_iter().map(|name| (name, String::new())));
    all
}

/// All commands and subcommands by name.
fn table(server: &Server) -> BTreeMap<String, BTreeSet<Property>> {
    let reply = server.client().line("COMMAND");
    let subcommands = reply.elements().iter().flat_map(|info| info.elements()[9].elements());
    let all = reply.elements().iter().chain(subcommands).map(Reply::elements);
    all.map(|info| (info[0].text(), properties(info))).collect()
}

#[test]
fn categories_flags_and_keys_are_those_of_redis() {
    let Some(redis) = redis_8_8() else { return };
    let (theirs, mut ours) = (table(&redis), table(&Server::start(Kind::Ours, &[])));
    ours.retain(|name, _| theirs.contains_key(name));
    assert!(ours.len() > 390, "{}", ours.len());
    let mut found = BTreeSet::new();
    for (name, own) in &ours {
        found.extend(
            own.symmetric_difference(&theirs[name]).map(|(what, _)| (&what[..], &name[..])),
        );
    }
    let known: BTreeSet<_> = DIFFERENCES
        .iter()
        .flat_map(|(what, names)| names.split(' ').map(|name| (*what, name)))
        .collect();
    assert_eq!(Vec::from_iter(found.symmetric_difference(&known)), [&("", ""); 0]);
}

#[test]
fn a_user_that_may_not_write_cannot_change_functions() {
    let (server, cluster) = (Server::start(Kind::Ours, &[]), Cluster::new(1, &[]));
    for mut client in [server.client(), cluster.nodes[0].client()] {
        run(&mut client, "ACL SETUSER reader on >pw ~* +@all -@write -@dangerous;AUTH reader pw");
        for line in ["LOAD REPLACE x", "FLUSH", "DELETE x", "RESTORE x"] {
            assert!(client.line(&format!("FUNCTION {line}")).is_error("NOPERM"), "{line}");
        }
        run(&mut client, "FUNCTION LIST");
    }
}
