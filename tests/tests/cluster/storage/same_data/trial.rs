//! Runs steps on new servers, and compares their data with its copies.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::feeds::run;
use holdfast_tests::process::Process;
use holdfast_tests::program::restored;
use holdfast_tests::samples::catch_up;
use holdfast_tests::server::{Kind, Server, other_releases};
use holdfast_tests::transcript::quote::{Saved, expand_args, split_args};
use holdfast_tests::wait::{is_true_within, wait_until};
use holdfast_tests::wire::Reply;

use super::DATABASES;
use super::contents::{Contents, Detail};
use crate::backup::continuous::wait_until_backed_up;

/// Later steps use the last reply of these commands by these names.
const SAVED_REPLIES: [(&str, &str); 4] = [
    ("dump", "dump"),
    ("function|dump", "functions"),
    ("lease.grant", "lease"),
    ("script|load", "sha"),
];

/// Commands in the notation of transcripts, separated by ` ; `.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) db: usize,
    pub(super) commands: String,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  [{}] {}", self.db, self.commands)
    }
}

/// A connection that runs steps.
pub(super) struct Session {
    client: Client,
    saved: Saved,
}

impl Session {
    /// `target` takes the keys of MIGRATE.
    pub(super) fn new(client: Client, target: &Server) -> Self {
        let mut saved =
            Saved::from(SAVED_REPLIES.map(|(_, name)| (name.to_owned(), b"0".to_vec())));
        saved.insert("port".to_owned(), target.addr().port().to_string().into_bytes());
        Self { client, saved }
    }

    /// Returns the names of the commands that have succeeded, each also with its first argument as a subcommand.
    pub(super) fn run(&mut self, step: &Step) -> Vec<String> {
        let mut succeeded = Vec::new();
        run(&mut self.client, &format!("SELECT {}", step.db));
        for line in step.commands.split(" ; ") {
            let args = expand_args(&split_args(line).unwrap(), &self.saved).unwrap();
            let reply = self.client.cmd(&args);
            if reply.is_any_error() || reply == Reply::Simple(b"QUEUED".to_vec()) {
                continue;
            }
            let words: Vec<String> = line.split(' ').take(2).map(str::to_lowercase).collect();
            let names = [words[0].clone(), words.join("|")];
            let saved =
                SAVED_REPLIES.iter().find(|(command, _)| names.iter().any(|name| name == command));
            match (saved, reply) {
                (Some((_, name)), Reply::Bulk(bytes)) => {
                    self.saved.insert((*name).to_owned(), bytes)
                }
                (Some((_, name)), Reply::Int(id)) => {
                    self.saved.insert((*name).to_owned(), id.to_string().into())
                }
                _ => None,
            };
            succeeded.extend(names);
        }
        succeeded
    }
}

#[derive(Clone, Copy)]
pub(super) enum Mode {
    Single,
    Cluster,
}

/// Where a copy of the data is. In a cluster, Redis replicates a follower, and our replica the leader.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Place {
    Follower,
    OurReplica,
    RedisReplica,
    Backup,
    Restart,
}

pub(super) struct Difference {
    pub(super) place: Place,
    pub(super) db: usize,
    text: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} differs in database {}: {}", self.place, self.db, self.text)
    }
}

/// What takes the commands.
enum Source {
    Single(Box<Server>),
    Cluster(Cluster),
}

impl Source {
    fn start(mode: Mode, args: &[&str]) -> Self {
        match mode {
            Mode::Single => {
                let server = Server::start(Kind::Ours, &[&["--appendonly", "yes"], args].concat());
                // Expired keys stay until a command meets them. A cluster lacks this switch.
                run(&mut server.client(), "DEBUG SET-ACTIVE-EXPIRE 0");
                Self::Single(Box::new(server))
            }
            Mode::Cluster => Self::Cluster(Cluster::new(
                3,
                &[&["--raft-snapshot-log-size", "65536"], args].concat(),
            )),
        }
    }

    /// The addresses of the leader and of a follower. One server stands for both.
    fn addrs(&self) -> [SocketAddr; 2] {
        match self {
            Self::Single(server) => [server.addr(); 2],
            Self::Cluster(cluster) => [0, 1].map(|nth| cluster.nodes[nth].addr()),
        }
    }

    fn crash_and_restart(&mut self) -> Client {
        match self {
            Self::Single(server) => {
                server.start_again(&["--appendonly", "yes"]).unwrap();
                server.client()
            }
            Self::Cluster(cluster) => {
                // An outage of all members would lengthen locks and leases.
                cluster.nodes[2].start();
                cluster.catch_up();
                let mut client = cluster.nodes[2].client();
                wait_until("the member serves", || client.succeeds("DBSIZE"));
                client
            }
        }
    }
}

/// What all trials of a test share.
pub(super) struct Trials {
    mode: Mode,
    target: Server,
    /// Redis 8, which can store nearly all of our data.
    redis: Option<PathBuf>,
}

impl Trials {
    pub(super) fn new(mode: Mode) -> Self {
        let is_redis_8 = |program: &PathBuf| {
            let server = Server::start_release(program, &[]);
            server.client().info("server", "redis_version").starts_with("8.")
        };
        let redis = other_releases().into_iter().find(is_redis_8);
        Self { mode, target: Server::start(Kind::Ours, &[]), redis }
    }

    /// The places that this mode and this machine have. The restart is last, because it ends the others' links.
    pub(super) fn places(&self) -> Vec<Place> {
        let follower = matches!(self.mode, Mode::Cluster).then_some(Place::Follower);
        let redis = self.redis.as_ref().map(|_| Place::RedisReplica);
        let always = [Place::OurReplica, Place::Backup, Place::Restart];
        follower.into_iter().chain(redis).chain(always).collect()
    }

    /// Returns the first difference that outlasts `timeout`.
    pub(super) fn run(
        &self,
        steps: &[Step],
        places: &[Place],
        timeout: Duration,
    ) -> Option<Difference> {
        let store = Process::new("store");
        let url = format!("file://{}/backup", store.dir().display());
        let has_backup = places.contains(&Place::Backup);
        let backup_args = ["--backup-url", &url, "--backup-lag", "1"];
        let mut source = Source::start(self.mode, if has_backup { &backup_args } else { &[] });
        let [leader, follower] = source.addrs();
        let connect = |addr| Client::connect(addr).unwrap();
        let ours = places
            .contains(&Place::OurReplica)
            .then(|| attach(Server::start(Kind::Ours, &[]), leader));
        let redis = self.redis.as_ref().filter(|_| places.contains(&Place::RedisReplica));
        let redis = redis.map(|program| attach(Server::start_release(program, &[]), follower));
        let live = &mut connect(leader);
        if has_backup {
            // The steps must reach the backup as records, not in its first snapshot.
            wait_until_backed_up(live);
        }

        let mut session = Session::new(connect(leader), &self.target);
        for step in steps {
            session.run(step);
        }
        settle(live);

        places.iter().find_map(|&place| {
            let mut compare =
                |copy: &mut Client, detail| lasting_difference(live, copy, detail, timeout);
            let found = match place {
                Place::Follower => compare(&mut connect(follower), Detail::Whole),
                Place::OurReplica => {
                    compare(&mut ours.as_ref().unwrap().client(), Detail::Replicated)
                }
                Place::RedisReplica => {
                    compare(&mut redis.as_ref().unwrap().client(), Detail::Replicated)
                }
                Place::Backup => {
                    wait_until_backed_up(&mut connect(leader));
                    let server = restored(&[&url]);
                    compare(&mut server.client(), Detail::Restored)
                }
                Place::Restart => {
                    let before = Contents::read(live, Detail::Whole);
                    before
                        .difference(&Contents::read(&mut source.crash_and_restart(), Detail::Whole))
                }
            };
            found.map(|(db, text)| Difference { place, db, text })
        })
    }
}

fn attach(replica: Server, source: SocketAddr) -> Server {
    run(&mut replica.client(), &format!("REPLICAOF {} {}", source.ip(), source.port()));
    catch_up(&mut Client::connect(source).unwrap(), &mut replica.client());
    replica
}

/// Lets the server do what is due, so that its data no longer changes.
fn settle(client: &mut Client) {
    run(client, "DEBUG SET-ACTIVE-EXPIRE 1");
    for db in 0..DATABASES {
        run(client, &format!("SELECT {db}"));
        for key in client.line("KEYS *").texts() {
            while matches!(client.cmd(&["HSWEEP", &key]), Reply::Int(1..)) {}
        }
    }
}

fn lasting_difference(
    live: &mut Client,
    copy: &mut Client,
    detail: Detail,
    timeout: Duration,
) -> Option<(usize, String)> {
    let mut found = None;
    let is_same = is_true_within(timeout, || {
        found = Contents::read(live, detail).difference(&Contents::read(copy, detail));
        found.is_none()
    });
    if is_same { None } else { found }
}
