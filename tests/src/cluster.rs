//! A Raft cluster of real processes that tests can kill, stop and restart.
//!
//! Each node has two ports and its own directory, which survives restarts and is deleted on drop.
//! Nodes talk over loopback and share one secret.

use std::ffi::OsStr;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::client::{Client, Received};
use crate::preload::{self, Environment};
use crate::process::Process;
use crate::server::{Kind, free_port, with_free_ports};
use crate::wait::{TIME_LIMIT, is_true_within, wait_until};
use crate::wire::Reply;
use crate::{clock_rate, power, skip, slow_disk, slow_names, wall_clock};

/// The secret of clusters made here.
pub const SECRET: &str = "the secret of the tests";

/// The arguments for nodes whose clients speak the protocol of Redis Cluster.
pub const CLUSTER_MODE: [&str; 2] = ["--raft-client-mode", "cluster"];

/// The arguments for nodes that answer with an error in an outage, instead of closing the connection.
pub const OUTAGE_ERRORS: [&str; 2] = ["--raft-outage", "error"];

/// A member's data in its directory, and the copy of [`Node::copy_data`].
const DATA: &str = "raft";
const DATA_COPY: &str = "older-copy";

/// Where and how a node runs.
#[derive(Clone, Debug)]
pub struct Place {
    /// Its address.
    pub host: Ipv4Addr,
    /// Words before the program on its command line.
    pub prefix: Vec<String>,
    /// The program; `None` for the server that is tested.
    pub program: Option<PathBuf>,
    /// Whether its syncs can be slowed down; see [`crate::slow_disk`].
    pub slow_disk: bool,
    /// Whether it can lose unsynced writes; see [`crate::power`].
    pub loses_unsynced_writes: bool,
    /// Whether members know each other by names; see [`crate::slow_names`].
    pub slow_names: bool,
    /// Whether its wall clock can be set; see [`crate::wall_clock`].
    pub own_wall_clock: bool,
    /// Whether its clocks can run fast or slow; see [`crate::clock_rate`].
    pub own_clock_rates: bool,
}

impl Place {
    /// Whether this machine can give a node the faults of this place. Reports it if not.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.environment(Process::new("probe").dir()).map_err(|why| skip::unsupported(&why)).is_ok()
    }

    fn environment(&self, dir: &Path) -> Result<Environment, String> {
        type Library = fn(&Path) -> Result<Environment, String>;
        let libraries: [(bool, &str, Library); 5] = [
            (self.slow_disk, "slow disks", slow_disk::environment),
            // After the slow disk, because it passes no sync on to the next library.
            (self.loses_unsynced_writes, "power failures", power::environment),
            (self.slow_names, "slow names", slow_names::environment),
            (self.own_wall_clock, "wall clocks that are set", wall_clock::environment),
            (self.own_clock_rates, "clocks at other rates", clock_rate::environment),
        ];
        let wanted = libraries.into_iter().filter(|(is_wanted, ..)| *is_wanted);
        let each = wanted.map(|(_, what, make)| make(dir).map_err(|why| format!("{what}: {why}")));
        each.collect::<Result<Vec<_>, _>>().map(preload::together)
    }
}

impl Default for Place {
    fn default() -> Self {
        Self {
            host: Ipv4Addr::LOCALHOST,
            prefix: Vec::new(),
            program: None,
            slow_disk: false,
            loses_unsynced_writes: false,
            slow_names: false,
            own_wall_clock: false,
            own_clock_rates: false,
        }
    }
}

/// One node of a cluster. Its [`Process`] may not be running.
pub struct Node {
    /// The port for clients.
    pub port: u16,
    /// The port for other members.
    pub raft_port: u16,
    place: Place,
    args: Vec<String>,
    /// Whether it runs as [`Node::installed`] describes.
    is_installed: bool,
    process: Process,
}

impl Node {
    /// Starts a node that belongs to no cluster yet.
    ///
    /// # Panics
    /// When it does not come up.
    #[must_use]
    pub fn new(args: &[&str]) -> Self {
        Self::at(&Place::default(), args)
    }

    /// Like [`Node::new`], at a given place.
    ///
    /// # Panics
    /// As [`Node::new`].
    #[must_use]
    pub fn at(place: &Place, args: &[&str]) -> Self {
        Self::begin(place, args, &Vec::new())
    }

    /// Like [`Node::new`], with additional environment variables.
    ///
    /// # Panics
    /// As [`Node::new`].
    #[must_use]
    pub fn within(environment: &Environment, args: &[&str]) -> Self {
        Self::begin(&Place::default(), args, environment)
    }

    fn begin(place: &Place, args: &[&str], environment: &Environment) -> Self {
        expect_started(with_free_ports(|| {
            let mut node = Self::unstarted(place, environment);
            node.set_args(args);
            node.try_start().map(|()| node)
        }))
    }

    /// A node that has its ports and its directory, and does not run yet.
    ///
    /// # Panics
    /// If this machine lacks a fault of the place.
    #[must_use]
    pub fn unstarted(place: &Place, environment: &Environment) -> Self {
        let (port, raft_port) = (free_port(), free_port());
        let mut process = Process::new(&format!("{} {port}", Kind::Ours.name()));
        let faults = place.environment(process.dir()).expect("the faults of the place");
        process.environment = preload::together([faults, environment.clone()]);
        Self {
            port,
            raft_port,
            place: place.clone(),
            args: Vec::new(),
            is_installed: false,
            process,
        }
    }

    /// A node that does not run yet, and will start as the package's service does: with no argument but
    /// `/etc/holdfast/holdfast.conf`. `folder` is moved there. Only the node sees that directory and its
    /// `/var/lib/holdfast`. Needs root, and a place with its own network.
    ///
    /// # Panics
    /// As [`Node::unstarted`], and when the folder cannot be moved.
    #[must_use]
    pub fn installed(place: &Place, folder: &Path) -> Self {
        let mut node = Self::unstarted(place, &Vec::new());
        for dir in ["etc", "lib/holdfast"] {
            fs::create_dir_all(node.dir().join(dir)).expect("a directory for the node");
        }
        fs::rename(folder, node.dir().join("etc/holdfast")).expect("moving the node's folder");
        node.port = 6379;
        node.raft_port = 16379;
        node.is_installed = true;
        node
    }

    /// Starts the process again with the same arguments.
    ///
    /// # Panics
    /// When it does not come up.
    pub fn start(&mut self) {
        expect_started(self.try_start());
    }

    fn try_start(&mut self) -> Result<(), String> {
        self.spawn();
        let addr = self.addr();
        self.process.wait_ready(addr)
    }

    /// Starts the process without waiting for it.
    ///
    /// # Panics
    /// When there is no program to start.
    pub fn spawn(&mut self) {
        let binary = self.place.program.clone().or_else(|| Kind::Ours.binary());
        let binary = binary.expect(crate::server::NOT_BUILT);
        if self.is_installed {
            let script = r#"mount -n --bind "$0/lib" /var/lib && mount -n --bind "$0/etc" /etc &&
                exec "$1" /etc/holdfast/holdfast.conf"#;
            let mut command = self.command(Path::new("unshare"));
            command.args(["--mount", "sh", "-c", script]).arg(self.dir()).arg(binary);
            return self.process.spawn(&mut command);
        }
        let raft_port = self.raft_port.to_string();
        let raft = ["--raft", "yes", "--raft-secret", SECRET, "--raft-port", &raft_port];
        let mut command = self.command(&binary);
        let args = raft.into_iter().chain(["--protected-mode", "no"]);
        let name = slow_names::name_of(self.place.host);
        let announce = self.place.slow_names.then_some(["--raft-announce", &name]);
        let args = args.chain(announce.into_iter().flatten());
        let args = args.chain(self.args.iter().map(String::as_str));
        self.process.spawn_server(&mut command, self.addr(), args);
    }

    /// A command that runs `program` at the node's place, with the same faults.
    #[must_use]
    pub fn command(&self, program: &Path) -> Command {
        let words: Vec<_> =
            self.place.prefix.iter().map(OsStr::new).chain([program.as_os_str()]).collect();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).envs(self.environment.clone());
        command
    }

    /// Sets the program for the next start, as [`Place::program`].
    pub fn use_program(&mut self, program: Option<PathBuf>) {
        self.place.program = program;
    }

    /// Sets the arguments for the next start.
    pub fn set_args(&mut self, args: &[&str]) {
        self.args = args.iter().map(|arg| (*arg).to_owned()).collect();
    }

    /// The address for clients.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::from((self.place.host, self.port))
    }

    /// A new connection.
    ///
    /// # Panics
    /// When the node does not accept.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::connect(self.addr()).expect("connecting to the node")
    }

    /// A client whose replies to these commands are stuck behind one that it does not read.
    ///
    /// # Panics
    /// When the node does not accept.
    #[must_use]
    pub fn stuck_client(&self, lines: &[&str]) -> Client {
        let mut client = self.client();
        client.send(&["ECHO", &"x".repeat(8 << 20)]).expect("sending to the node");
        for line in lines {
            client.send(&line.split(' ').collect::<Vec<_>>()).expect("sending to the node");
        }
        client
    }

    /// Kills the process and undoes the writes that it had not synced. Returns their number.
    ///
    /// # Panics
    /// If [`Place::loses_unsynced_writes`] is not set.
    pub fn fail_power(&mut self) -> usize {
        assert!(self.place.loses_unsynced_writes, "a node whose writes are noted");
        self.kill();
        power::fail(self.dir())
    }

    /// Copies its data for [`Node::roll_back`], as a snapshot of its disk would. The process must be
    /// stopped or dead.
    ///
    /// # Panics
    /// When the files cannot be copied.
    pub fn copy_data(&self) {
        let copy = self.dir().join(DATA_COPY);
        let _ = fs::remove_dir_all(&copy);
        let copied = Command::new("cp").arg("-a").args([self.dir().join(DATA), copy]).status();
        assert!(copied.is_ok_and(|status| status.success()), "copying the node's data");
    }

    /// Kills the process and replaces its data by the last copy.
    ///
    /// # Panics
    /// If there is no copy.
    pub fn roll_back(&mut self) {
        self.wipe();
        fs::rename(self.dir().join(DATA_COPY), self.dir().join(DATA)).expect("a copy of the data");
    }

    /// Kills the process and deletes its data.
    ///
    /// # Panics
    /// If it has none.
    pub fn wipe(&mut self) {
        self.kill();
        fs::remove_dir_all(self.dir().join(DATA)).expect("deleting the node's data");
    }

    /// Returns a field of INFO raft; `None` if the node does not answer.
    #[must_use]
    pub fn info(&self, field: &str) -> Option<String> {
        let mut client = Client::connect(self.addr()).ok()?;
        client.send(&["INFO", "raft"]).ok()?;
        let Received::Reply(reply) = client.receive(Duration::from_secs(1)) else { return None };
        let text = reply.text();
        let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
        Some(line.to_owned())
    }

    /// Returns a number of INFO raft; 0 if the node does not answer.
    #[must_use]
    pub fn number(&self, field: &str) -> u64 {
        self.info(field).and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

/// Panics with the node's log if it did not start.
fn expect_started<T>(started: Result<T, String>) -> T {
    started.unwrap_or_else(|log| panic!("the node did not come up; its log:\n{log}"))
}

impl Deref for Node {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process saves old bytes until it ends.
        self.kill();
        power::clean(self.dir());
    }
}

/// Several nodes that form a cluster.
pub struct Cluster {
    /// The nodes, in the order in which they joined.
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Starts nodes and forms a cluster.
    ///
    /// # Panics
    /// When that fails.
    #[must_use]
    pub fn new(count: usize, args: &[&str]) -> Self {
        Self::at(&vec![Place::default(); count], args)
    }

    /// Like [`Cluster::new`], with one node at each place.
    ///
    /// # Panics
    /// As [`Cluster::new`], and if `places` is empty.
    #[must_use]
    pub fn at(places: &[Place], args: &[&str]) -> Self {
        Self::form(places.iter().map(|place| Node::at(place, args)))
    }

    /// Forms a cluster of new nodes. Each one joins before the next is created.
    ///
    /// # Panics
    /// When that fails, and if there is no node.
    #[must_use]
    pub fn form(mut nodes: impl Iterator<Item = Node>) -> Self {
        let mut cluster = Self { nodes: vec![nodes.next().expect("a node")] };
        let reply = cluster.nodes[0].client().line("RAFT.CLUSTER INIT");
        assert!(reply.text().starts_with("OK"), "INIT: {reply:?}");
        for node in nodes {
            cluster.join_new(node);
        }
        cluster
    }

    /// Starts another node and lets it join. Returns its index.
    ///
    /// # Panics
    /// When that fails.
    pub fn add(&mut self, args: &[&str]) -> usize {
        self.join_new(Node::new(args))
    }

    pub(crate) fn join_new(&mut self, node: Node) -> usize {
        let mut reply = Reply::Nil;
        // On a busy machine the leader may miss answers for a moment, and then admits nobody.
        wait_until("the leader reaches a majority", || {
            reply = self.join(&node);
            !reply.text().contains("majority")
        });
        assert!(reply.text().starts_with("OK"), "JOIN: {reply:?}");
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Sends RAFT.CLUSTER JOIN to `node` and returns the reply.
    ///
    /// # Panics
    /// When there is no leader.
    #[must_use]
    pub fn join(&mut self, node: &Node) -> Reply {
        let leader = self.leader();
        node.operate(&format!("RAFT.CLUSTER JOIN {}", self.nodes[leader].addr()))
    }

    /// Waits for a leader that reaches a majority. Returns the index of the one with the latest
    /// term.
    ///
    /// # Panics
    /// When there is none after 30 s.
    #[must_use]
    #[track_caller]
    pub fn leader(&mut self) -> usize {
        let mut leader = None;
        wait_until("a node leads", || {
            let leads = |node: &Node| {
                node.info("raft_role").as_deref() == Some("leader")
                    && node.info("raft_quorum").as_deref() == Some("yes")
            };
            let leaders = self.running().filter(|(_, node)| leads(node));
            leader = leaders.map(|(place, node)| (node.number("raft_term"), place)).max();
            leader.is_some()
        });
        leader.expect("a leader").1
    }

    /// Sets a directive, such as [`OUTAGE_ERRORS`], on each running node until its next start.
    ///
    /// # Panics
    /// When a node refuses.
    pub fn configure(&mut self, [option, value]: [&str; 2]) {
        for (_, node) in self.running() {
            let reply =
                node.client().cmd(&["CONFIG", "SET", option.trim_start_matches('-'), value]);
            assert!(reply.is_ok(), "{option}: {reply:?}");
        }
    }

    /// The running nodes with their indices.
    fn running(&mut self) -> impl Iterator<Item = (usize, &Node)> {
        let nodes = self.nodes.iter_mut().enumerate();
        nodes.filter_map(|(place, node)| node.is_alive().then_some((place, &*node)))
    }

    /// A connection to the leader.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn client(&mut self) -> Client {
        let leader = self.leader();
        self.nodes[leader].client()
    }

    /// Waits until all running nodes have applied what the leader has applied by now. Clients may
    /// go on writing.
    ///
    /// # Panics
    /// When they do not.
    #[track_caller]
    pub fn catch_up(&mut self) {
        let mut index = 0;
        wait_until("the leader reports its applied index", || {
            let leader = self.leader();
            index = self.nodes[leader].number("raft_applied_index");
            index > 0
        });
        let mut applied = Vec::new();
        let has_caught_up = is_true_within(TIME_LIMIT, || {
            applied = self.applied();
            applied.iter().all(|applied| *applied >= index)
        });
        assert!(has_caught_up, "applied {applied:?} of {index}");
    }

    /// The applied index of each running node.
    fn applied(&mut self) -> Vec<u64> {
        self.running().map(|(_, node)| node.number("raft_applied_index")).collect()
    }

    /// Waits until all running nodes have applied the leader's whole log. While clients write, that
    /// happens only by chance: use [`Cluster::catch_up`] then.
    ///
    /// # Panics
    /// When they do not.
    #[track_caller]
    pub fn settle(&mut self) {
        let (mut index, mut applied) = (0, Vec::new());
        let is_settled = is_true_within(TIME_LIMIT, || {
            let leader = self.leader();
            index = self.nodes[leader].number("raft_last_index");
            applied = self.applied();
            applied.iter().all(|applied| *applied == index)
        });
        assert!(is_settled, "applied {applied:?} of {index}");
    }

    /// Asserts that all running nodes hold the same data at the same place in the log.
    ///
    /// # Panics
    /// When they do not.
    #[track_caller]
    pub fn assert_alike(&mut self) {
        let mut digests: Vec<String> = Vec::new();
        let is_quiet = is_true_within(TIME_LIMIT, || {
            self.settle();
            let before = self.applied();
            digests =
                self.running().map(|(_, node)| node.client().line("DEBUG DIGEST").text()).collect();
            // Of an entry that came meanwhile, such as the end of a lock, only some digests know. The leader's
            // data has it even before its log.
            if digests.iter().any(|digest| *digest != digests[0]) {
                std::thread::sleep(Duration::from_millis(100));
                self.settle();
            }
            before == self.applied()
        });
        assert!(is_quiet, "the log did not come to rest");
        let all_alike = digests.windows(2).all(|pair| pair[0] == pair[1]);
        assert!(all_alike, "replicas differ: {digests:?}");
    }
}
