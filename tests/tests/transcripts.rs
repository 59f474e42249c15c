//! Plays all transcripts to Holdfast and to Redis (the oracle).
//!
//! `HOLDFAST_TRANSCRIPTS=strings,keys` plays only those files.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs;
use std::path::PathBuf;

use holdfast_tests::client::Client;
use holdfast_tests::neighbour::Neighbour;
use holdfast_tests::server::{Kind, Server, is_available};
use holdfast_tests::transcript::run::{Socket, play};
use holdfast_tests::transcript::{Player, Transcript};
use parking_lot::Mutex;

/// Number of servers at a time. The test mostly waits, so this may exceed the number of cores.
const WORKERS: usize = 4;

#[test]
fn our_server_follows_the_transcripts() {
    play_all(Kind::Ours, Way::Alone, Load::Idle, corpus(Way::Alone));
}

/// Transcripts that a cluster member need not follow, and why. Single steps that differ are marked
/// in the transcripts, by `@only alone` and `@only cluster`.
const NOT_IN_A_CLUSTER: &[(&str, &str)] = &[(
    "rename-command",
    "a cluster refuses the directive, because all members must know the same names",
)];

/// A transcript as four groups follow it. Each counts tokens for itself, and sends its own invalidation at a flush.
fn across_groups(name: &str, text: &str) -> String {
    let is_token = |word: &str| {
        word.strip_prefix(':')
            .and_then(|of| of.parse().ok())
            .is_some_and(|of| matches!(of, 8..30 | 1002))
    };
    let with_any_token = |line: &str| {
        let any = if line.contains("@match") { ":*" } else { "@match :*" };
        line.split(' ')
            .map(|word| if is_token(word) { any } else { word })
            .collect::<Vec<_>>()
            .join(" ")
            + "\n"
    };
    match name {
        "locks" | "lock-queue" => text.lines().map(with_any_token).collect(),
        // Messages of transactions and scripts keep their order only within one group.
        "pubsub" => text.replace(r#"KEYS[1], ARGV[1])" 1 tx 3"#, r#"'tx', ARGV[1])" 1 k 3"#),
        "tracking" => text
            .split_inclusive("@read\n")
            .map(|part| match part.split_once("invalidate\"\n  _\n") {
                Some((head, _)) => format!("{head}invalidate\"\n  _\n@read\n").repeat(3) + part,
                None => part.to_owned(),
            })
            .collect(),
        _ => text.to_owned(),
    }
}

/// These commands tell statistics or settings of the node that holds a key.
const OF_THE_HOLDER: &[&str] = &[
    "> INFO",
    "> DEBUG OBJECT",
    "> MEMORY STATS",
    "> CLUSTER SLOT-STATS",
    "> OBJECT FREQ",
    "> OBJECT IDLETIME",
];

/// In these transcripts, a node without replicas may answer those commands differently.
const ASKING_THE_HOLDER: &[&str] =
    &["expiry", "keys", "lock-queue", "scripting-statistics", "server", "usage", "waiting-clients"];

/// Transcripts that a server with a journal need not follow, because their replies say whether
/// there is one.
const NOT_WITH_A_JOURNAL: &[&str] = &["admin", "config", "server"];

#[test]
fn our_server_follows_the_transcripts_over_a_restart() {
    play_to_ours(Way::Journal);
}

#[test]
fn a_leader_follows_the_transcripts() {
    play_to_ours(Way::Leader);
}

#[test]
fn a_follower_follows_the_transcripts() {
    play_to_ours(Way::Follower);
}

#[test]
fn several_groups_follow_the_transcripts() {
    play_to_ours(Way::Groups);
}

#[test]
fn a_node_without_replicas_follows_the_transcripts() {
    play_to_ours(Way::Outsider);
}

fn play_to_ours(way: Way) {
    let mut corpus = corpus(way);
    let in_cluster = way != Way::Journal;
    corpus.retain(|t| !in_cluster || NOT_IN_A_CLUSTER.iter().all(|(name, _)| t.name != *name));
    corpus.retain(|t| way != Way::Journal || !NOT_WITH_A_JOURNAL.contains(&t.name.as_str()));
    play_all(Kind::Ours, way, Load::Idle, corpus);
}

/// Transcripts about the whole server: they see every client's commands, or keep the neighbour from working.
const OF_THE_WHOLE_SERVER: &[&str] = &["auth", "monitor", "protocol-auth", "rename-command"];

/// Commands about the whole database or server, also where a script calls them.
const OF_ALL_KEYS: &[&str] = &[
    "CLUSTER COUNTKEYSINSLOT",
    "CLUSTER GETKEYSINSLOT",
    "CLUSTER SLOT-STATS",
    "CLUSTERSCAN",
    "DBSIZE",
    "HOTKEYS",
    "INFO",
    "KEYS",
    "MEMORY STATS",
    "RANDOMKEY",
    "SCAN",
    "SLOWLOG",
];

#[test]
fn beside_a_busy_neighbour_one_server_gives_the_same_replies() {
    play_beside_neighbour(Way::Alone);
}

#[test]
fn beside_a_busy_neighbour_a_leader_gives_the_same_replies() {
    play_beside_neighbour(Way::Leader);
}

#[test]
fn beside_a_busy_neighbour_a_follower_gives_the_same_replies() {
    play_beside_neighbour(Way::Follower);
}

fn play_beside_neighbour(way: Way) {
    let mut corpus = corpus(way);
    corpus.retain(|transcript| !OF_THE_WHOLE_SERVER.contains(&transcript.name.as_str()));
    play_all(Kind::Ours, way, Load::Neighbour, corpus);
}

fn is_about_all_keys(sent: &str) -> bool {
    let sent = sent.to_uppercase().replace("', '", " ");
    OF_ALL_KEYS
        .iter()
        .any(|name| sent.starts_with(&format!("> {name}")) || sent.contains(&format!("('{name}'")))
}

/// What else the server does while a transcript is played.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Idle,
    Neighbour,
}

/// The setup that transcripts are played to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// One server.
    Alone,
    /// One server with a journal, which is killed and started again at `@restart`.
    Journal,
    /// A cluster of one node.
    Leader,
    /// The follower in a cluster of two nodes.
    Follower,
    /// A cluster of one node with four Raft groups.
    Groups,
    /// A second node of such a cluster, which holds only group 0.
    Outsider,
}

impl Way {
    fn player(self, kind: Kind) -> Player {
        match self {
            Self::Alone | Self::Journal => kind.into(),
            Self::Leader | Self::Follower | Self::Groups | Self::Outsider => Player::Member,
        }
    }

    /// The arguments for its servers.
    fn args(self) -> &'static [&'static str] {
        match self {
            Self::Alone => &[],
            Self::Journal => &["--appendonly", "yes", "--appendfsync", "always"],
            Self::Leader | Self::Follower | Self::Groups | Self::Outsider => &["--raft", "yes"],
        }
    }
}

/// Starts a server. Returns it and, for a follower, its leader.
fn start(kind: Kind, way: Way, args: &[&str]) -> (Server, Option<Server>) {
    if matches!(way, Way::Alone | Way::Journal) {
        return (Server::start(kind, args), None);
    }
    let password = args.iter().position(|arg| *arg == "--requirepass").map(|at| args[at + 1]);
    let tell = |server: &Server, words: &[&str]| {
        let mut client = server.client();
        if let Some(password) = password {
            assert!(client.cmd(&["AUTH", password]).is_ok());
        }
        let reply = client.cmd(words);
        assert!(reply.text().starts_with("OK"), "{reply:?}");
    };
    let leader = Server::start(kind, args);
    match way {
        Way::Groups | Way::Outsider => {
            tell(&leader, &["RAFT.CLUSTER", "INIT", "GROUPS", "4"]);
            tell(&leader, &["CONFIG", "SET", "raft-replicas", "1"]);
        }
        _ => tell(&leader, &["RAFT.CLUSTER", "INIT"]),
    }
    if matches!(way, Way::Leader | Way::Groups) {
        return (leader, None);
    }
    let follower = Server::start(kind, args);
    tell(&follower, &["RAFT.CLUSTER", "JOIN", &leader.addr().to_string()]);
    (follower, Some(leader))
}

#[test]
fn the_oracle_follows_the_transcripts() {
    if !is_available(Kind::Oracle) {
        return;
    }
    play_all(Kind::Oracle, Way::Alone, Load::Idle, corpus(Way::Alone));
}

fn play_all(kind: Kind, way: Way, load: Load, corpus: Vec<Transcript>) {
    // Play one corpus at a time, because transcripts that count milliseconds need a machine that is
    // not overloaded.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock();
    let queue = Mutex::new(corpus);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        // Servers with a neighbour do not just wait.
        for _ in 0..if load == Load::Neighbour { WORKERS / 2 } else { WORKERS } {
            scope.spawn(|| {
                loop {
                    let Some(transcript) = queue.lock().pop() else {
                        return;
                    };
                    let mut args: Vec<_> =
                        transcript.server_args.iter().map(String::as_str).collect();
                    args.extend(way.args());
                    let (mut server, _leader) = start(kind, way, &args);
                    let addr = server.addr();
                    let _neighbour = (load == Load::Neighbour)
                        .then(|| Neighbour::start(move || Client::connect(addr).ok()));
                    let mut socket = match way {
                        Way::Journal => Socket::lasting(&mut server, args.clone()),
                        _ => Socket::new(&mut server),
                    };
                    let mut outcome = play(&transcript, way.player(kind), &mut socket);
                    if way == Way::Outsider && ASKING_THE_HOLDER.contains(&transcript.name.as_str())
                    {
                        outcome.failures.retain(|step| {
                            !OF_THE_HOLDER.iter().any(|it| step.sent.starts_with(it))
                        });
                    }
                    if load == Load::Neighbour {
                        outcome.failures.retain(|step| !is_about_all_keys(&step.sent));
                    }
                    results.lock().push(outcome);
                }
            });
        }
    });
    let results = results.into_inner();
    let checked: usize = results.iter().map(|r| r.checked).sum();
    let failures: Vec<_> = results.iter().flat_map(|r| &r.failures).collect();
    let shown: String = failures.iter().map(ToString::to_string).collect();
    assert!(
        failures.is_empty(),
        "{} of {checked} steps went wrong on {}:\n{shown}",
        failures.len(),
        kind.name()
    );
    println!("{checked} steps of {} transcripts hold on {}", results.len(), kind.name());
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("transcripts")
}

fn corpus(way: Way) -> Vec<Transcript> {
    let wanted = std::env::var("HOLDFAST_TRANSCRIPTS").ok();
    let wanted: Option<Vec<&str>> = wanted.as_ref().map(|w| w.split(',').collect());
    let mut corpus = Vec::new();
    for entry in fs::read_dir(directory()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|e| e != "txt") {
            continue;
        }
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if wanted.as_ref().is_some_and(|w| !w.contains(&name.as_str())) {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let text = if matches!(way, Way::Groups | Way::Outsider) {
            across_groups(&name, &text)
        } else {
            text
        };
        corpus.push(Transcript::parse(&name, &text).unwrap());
    }
    corpus.sort_by(|a, b| a.name.cmp(&b.name));
    corpus
}
