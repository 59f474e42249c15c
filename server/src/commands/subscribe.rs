//! SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE, their counterparts for unsubscribing, and PUBSUB.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_cluster::liveness::{CUT_OFF, is_cut_off};
use holdfast_cluster::protocol::message::Listeners;
use holdfast_cluster::protocol::requests::{GetSubscriptions, Subscriptions as Found};
use holdfast_engine::command::{Access, Flags, Group, KeySpec};
use holdfast_engine::effects::Audience;
use holdfast_engine::handler::{Channels, Command};
use holdfast_engine::value::glob::Glob;
use holdfast_engine::{CommandError, Reply};

use super::client::remote_clients;
use crate::member::peers::forwarded::look_for_listeners;
use crate::pubsub::census::Elsewhere;
use crate::route::{Answer, At, Call, ServerCommand};

/// The three kinds of subscription.
#[derive(Clone, Copy)]
enum Kind {
    Channel,
    Pattern,
    Shard,
}

impl Kind {
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Channel => ("subscribe", "unsubscribe"),
            Self::Pattern => ("psubscribe", "punsubscribe"),
            Self::Shard => ("ssubscribe", "sunsubscribe"),
        }
    }
}

/// The number of subscriptions in a confirmation.
fn count(call: &Call<'_>, kind: Kind) -> Reply {
    Reply::count(match kind {
        Kind::Shard => call.session.subscriptions.shard_count(),
        Kind::Channel | Kind::Pattern => call.session.subscriptions.count(),
    })
}

fn enter(call: &mut Call<'_>, kind: Kind) -> Answer {
    call.session.note_listening(call.node.clock.monotonic_us());
    let mut replies = Vec::with_capacity(call.args.len() - 1);
    for name in &call.args[1..] {
        let subscriptions = &mut call.session.subscriptions;
        match kind {
            Kind::Channel => subscriptions.subscribe(name),
            Kind::Pattern => subscriptions.subscribe_pattern(name),
            Kind::Shard => subscriptions.subscribe_shard(name),
        };
        replies.push(Reply::Push(vec![
            Reply::bulk(kind.names().0.as_bytes()),
            Reply::bulk(name),
            count(call, kind),
        ]));
    }
    call.session.publish();
    listens_still(call, kind);
    Answer::Subscribed(replies)
}

/// Disconnects a client whose permissions were revoked while it subscribed. The command that
/// revoked them may have searched for subscribers before these names were registered. It has found
/// the earlier ones.
fn listens_still(call: &mut Call<'_>, kind: Kind) {
    call.session.refresh_user(&call.node.acl);
    let session = &mut *call.session;
    let may_listen = |name: &&[u8]| session.user.may_listen(name, matches!(kind, Kind::Pattern));
    if !session.unrestricted && !call.args[1..].iter().all(may_listen) {
        session.closing = true;
    }
}

fn leave(call: &mut Call<'_>, kind: Kind) -> Answer {
    let names: Vec<Bytes> = if call.args.len() > 1 {
        call.args[1..].iter().map(|name| Bytes::copy_from_slice(name)).collect()
    } else {
        let subscriptions = &call.session.subscriptions;
        match kind {
            Kind::Channel => subscriptions.channels().cloned().collect(),
            Kind::Pattern => subscriptions.patterns().cloned().collect(),
            Kind::Shard => subscriptions.shard_channels().cloned().collect(),
        }
    };
    let confirmation = |call: &Call<'_>, name: Reply| {
        Reply::Push(vec![Reply::bulk(kind.names().1.as_bytes()), name, count(call, kind)])
    };
    if names.is_empty() {
        let reply = confirmation(call, Reply::Nil);
        return Answer::Many(vec![reply]);
    }
    let mut replies = Vec::with_capacity(names.len());
    for name in names {
        let subscriptions = &mut call.session.subscriptions;
        match kind {
            Kind::Channel => subscriptions.unsubscribe(&name),
            Kind::Pattern => subscriptions.unsubscribe_pattern(&name),
            Kind::Shard => subscriptions.unsubscribe_shard(&name),
        };
        let reply = confirmation(call, Reply::bulk(&name));
        replies.push(reply);
    }
    call.session.publish();
    Answer::Unsubscribed(replies)
}

fn subscribe(call: &mut Call<'_>) -> Answer {
    enter(call, Kind::Channel)
}

fn psubscribe(call: &mut Call<'_>) -> Answer {
    enter(call, Kind::Pattern)
}

fn ssubscribe(call: &mut Call<'_>) -> Answer {
    enter(call, Kind::Shard)
}

fn unsubscribe(call: &mut Call<'_>) -> Answer {
    leave(call, Kind::Channel)
}

fn punsubscribe(call: &mut Call<'_>) -> Answer {
    leave(call, Kind::Pattern)
}

fn sunsubscribe(call: &mut Call<'_>) -> Answer {
    leave(call, Kind::Shard)
}

fn wrong_count(name: &[u8]) -> CommandError {
    let name = String::from_utf8_lossy(name);
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
    ))
}

/// Collects the subscriptions on all nodes. A script or transaction cannot wait, so it gets what the
/// other nodes have last reported.
fn everywhere(
    call: &Call<'_>,
    asked: Listeners,
    told: impl FnOnce(Vec<Found>) -> Reply + Send + 'static,
) -> Answer {
    let own = look_for_listeners(call.node, &asked);
    if !call.in_transaction {
        return remote_clients::ask(
            call,
            remote_clients::others(call),
            GetSubscriptions(asked),
            |mut found| {
                found.push(own);
                told(found)
            },
        );
    }
    // An error would end a script halfway, and its reply needs a majority anyway.
    let is_script = call.session.client.is_stand_in();
    if !is_script && call.node.groups.get().is_some_and(|cluster| is_cut_off(&cluster.groups)) {
        return CUT_OFF.into();
    }
    told(vec![own, reported(call.node.pubsub.elsewhere(), &asked)]).into()
}

fn reported(elsewhere: &Elsewhere, asked: &Listeners) -> Found {
    match asked {
        Listeners::Channels(audience, pattern) => {
            let glob = pattern.as_ref().map(|pattern| Glob::new(pattern));
            Found::Names(elsewhere.channels(*audience, glob.as_ref()))
        }
        Listeners::Counts(audience, channels) => Found::Counts(
            channels.iter().map(|name| elsewhere.subscribers(*audience, name)).collect(),
        ),
        Listeners::Patterns => Found::Names(elsewhere.patterns()),
    }
}

/// The names in all answers, without duplicates.
fn names(found: Vec<Found>) -> BTreeSet<Bytes> {
    let names = found.into_iter().flat_map(|found| match found {
        Found::Names(names) => names,
        _ => Vec::new(),
    });
    names.collect()
}

fn channels_of(call: &mut Call<'_>, audience: Audience) -> Answer {
    if call.args.len() > 3 {
        return wrong_count(call.args[1]).into();
    }
    let pattern = call.args.get(2).map(|pattern| Bytes::copy_from_slice(pattern));
    everywhere(call, Listeners::Channels(audience, pattern), |found| {
        Reply::Array(names(found).iter().map(|name| Reply::bulk(name)).collect())
    })
}

/// `PUBSUB CHANNELS [pattern]`
fn channels(call: &mut Call<'_>) -> Answer {
    channels_of(call, Audience::Channel)
}

/// `PUBSUB SHARDCHANNELS [pattern]`
fn shardchannels(call: &mut Call<'_>) -> Answer {
    channels_of(call, Audience::Shard)
}

/// `PUBSUB NUMSUB [channel [channel ...]]`
fn numsub(call: &mut Call<'_>) -> Answer {
    counts(call, Audience::Channel)
}

/// `PUBSUB SHARDNUMSUB [channel [channel ...]]`
fn shardnumsub(call: &mut Call<'_>) -> Answer {
    counts(call, Audience::Shard)
}

fn counts(call: &Call<'_>, audience: Audience) -> Answer {
    let channels: Vec<Bytes> =
        call.args[2..].iter().map(|name| Bytes::copy_from_slice(name)).collect();
    let asked = Listeners::Counts(audience, channels.clone());
    everywhere(call, asked, move |found| {
        let mut totals = vec![0_u64; channels.len()];
        for found in found {
            if let Found::Counts(counts) = found {
                totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
            }
        }
        let pairs = channels.iter().zip(totals);
        Reply::Array(
            pairs
                .flat_map(|(name, total)| {
                    [Reply::bulk(name), Reply::count(usize::try_from(total).unwrap_or(usize::MAX))]
                })
                .collect(),
        )
    })
}

/// `PUBSUB NUMPAT`
fn numpat(call: &mut Call<'_>) -> Answer {
    everywhere(call, Listeners::Patterns, |found| Reply::count(names(found).len()))
}

/// `PUBSUB HELP`
fn help(_call: &mut Call<'_>) -> Answer {
    const LINES: &[&str] = &[
        "PUBSUB <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CHANNELS [<pattern>]",
        "    Return the currently active channels matching a <pattern> (default: '*').",
        "NUMPAT",
        "    Return number of subscriptions to patterns.",
        "NUMSUB [<channel> ...]",
        "    Return the number of subscribers for the specified channels, excluding",
        "    pattern subscriptions(default: no channels).",
        "SHARDCHANNELS [<pattern>]",
        "    Return the currently active shard level channels matching a <pattern> (default: '*').",
        "SHARDNUMSUB [<shardchannel> ...]",
        "    Return the number of subscribers for the specified shard level channel(s)",
        "HELP",
        "    Print this help.",
    ];
    super::help_reply(LINES)
}

const FLAGS: Flags = Flags::PUBSUB
    .with(Flags::NOSCRIPT)
    .with(Flags::LOADING)
    .with(Flags::STALE)
    .with(Flags::IN_SUBSCRIBER_MODE);

const LOOK_FLAGS: Flags = Flags::PUBSUB.with(Flags::LOADING).with(Flags::STALE);

const SHARD_CHANNELS: &[KeySpec] = &[KeySpec::range(1, -1, 1, Access::NotKey)];

const PUBSUB: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("channels", -2, Group::PubSub).of("pubsub").flags(LOOK_FLAGS).doc(
            "2.8.0",
            "O(N) where N is the number of active channels, and assuming constant time pattern \
             matching (relatively short channels and patterns)",
            "[pattern]",
            "Returns the active channels.",
        ),
        At::Here,
        channels,
    ),
    ServerCommand::new(
        Command::server("help", 2, Group::PubSub)
            .of("pubsub")
            .flags(Flags::LOADING)
            .flags(Flags::STALE)
            .doc("6.2.0", "O(1)", "", "Returns helpful text about the different subcommands."),
        At::Here,
        help,
    ),
    ServerCommand::new(
        Command::server("numpat", 2, Group::PubSub).of("pubsub").flags(LOOK_FLAGS).doc(
            "2.8.0",
            "O(1)",
            "",
            "Returns a count of unique pattern subscriptions.",
        ),
        At::Here,
        numpat,
    ),
    ServerCommand::new(
        Command::server("numsub", -2, Group::PubSub).of("pubsub").flags(LOOK_FLAGS).doc(
            "2.8.0",
            "O(N) for the NUMSUB subcommand, where N is the number of requested channels",
            "[channel [channel ...]]",
            "Returns a count of subscribers to channels.",
        ),
        At::Here,
        numsub,
    ),
    ServerCommand::new(
        Command::server("shardchannels", -2, Group::PubSub).of("pubsub").flags(LOOK_FLAGS).doc(
            "7.0.0",
            "O(N) where N is the number of active shard channels, and assuming constant time \
             pattern matching (relatively short shard channels).",
            "[pattern]",
            "Returns the active shard channels.",
        ),
        At::Here,
        shardchannels,
    ),
    ServerCommand::new(
        Command::server("shardnumsub", -2, Group::PubSub).of("pubsub").flags(LOOK_FLAGS).doc(
            "7.0.0",
            "O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels",
            "[shardchannel [shardchannel ...]]",
            "Returns the count of subscribers of shard channels.",
        ),
        At::Here,
        shardnumsub,
    ),
];

/// The rows of this file.
pub const ROWS: &[ServerCommand] = &[
    ServerCommand::new(
        Command::server("subscribe", -2, Group::PubSub).channels(Channels::All).flags(FLAGS).doc(
            "2.0.0",
            "O(N) where N is the number of channels to subscribe to.",
            "channel [channel ...]",
            "Listens for messages published to channels.",
        ),
        At::Here,
        subscribe,
    ),
    ServerCommand::new(
        Command::server("psubscribe", -2, Group::PubSub)
            .channels(Channels::Patterns)
            .flags(FLAGS)
            .doc(
                "2.0.0",
                "O(N) where N is the number of patterns to subscribe to.",
                "pattern [pattern ...]",
                "Listens for messages published to channels that match one or more patterns.",
            ),
        At::Here,
        psubscribe,
    ),
    ServerCommand::new(
        Command::server("ssubscribe", -2, Group::PubSub)
            .keys(SHARD_CHANNELS)
            .channels(Channels::All)
            .flags(FLAGS)
            .doc(
                "7.0.0",
                "O(N) where N is the number of shard channels to subscribe to.",
                "shardchannel [shardchannel ...]",
                "Listens for messages published to shard channels.",
            ),
        At::Here,
        ssubscribe,
    ),
    ServerCommand::new(
        Command::server("unsubscribe", -1, Group::PubSub).flags(FLAGS).doc(
            "2.0.0",
            "O(N) where N is the number of channels to unsubscribe.",
            "[channel [channel ...]]",
            "Stops listening to messages posted to channels.",
        ),
        At::Here,
        unsubscribe,
    ),
    ServerCommand::new(
        Command::server("punsubscribe", -1, Group::PubSub).flags(FLAGS).doc(
            "2.0.0",
            "O(N) where N is the number of patterns to unsubscribe.",
            "[pattern [pattern ...]]",
            "Stops listening to messages published to channels that match one or more patterns.",
        ),
        At::Here,
        punsubscribe,
    ),
    ServerCommand::new(
        Command::server("sunsubscribe", -1, Group::PubSub).keys(SHARD_CHANNELS).flags(FLAGS).doc(
            "7.0.0",
            "O(N) where N is the number of shard channels to unsubscribe.",
            "[shardchannel [shardchannel ...]]",
            "Stops listening to messages posted to shard channels.",
        ),
        At::Here,
        sunsubscribe,
    ),
    ServerCommand::container(
        Command::container("pubsub", Group::PubSub, &[]).doc(
            "2.8.0",
            "Depends on subcommand.",
            "",
            "A container for Pub/Sub commands.",
        ),
        PUBSUB,
    ),
];
