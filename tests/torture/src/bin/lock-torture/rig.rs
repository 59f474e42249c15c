//! The rig: servers, links, clients and the events that the clients print.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use holdfast_tests::preload::Environment;
use holdfast_tests::server::Kind;
use holdfast_tests::wait::is_true_within;
use holdfast_tests::wire::Reply;
use holdfast_tests::{skip, wall_clock};
use tokio::runtime::Runtime;

use crate::clock::Draw;
use crate::history::{Event, What};
use crate::host::{Host, Keeping, Servers, disturbed};
use crate::proxy::Link;
use crate::store::{Register, Store, UNFENCED};
use crate::{Mutant, Plan};

/// Number of client groups. Each has its own links, so one group may reach a server that another
/// cannot.
pub(crate) const GROUPS: usize = 2;

/// The process of one client.
#[derive(Debug)]
struct Worker {
    child: Child,
    reader: Option<std::thread::JoinHandle<()>>,
}

/// All processes of a run and their history.
pub(crate) struct Rig {
    pub(crate) draw: Draw,
    pub(crate) plan: Plan,
    hosts: Vec<Host>,
    controls: Controls,
    /// By client group, then by server.
    links: Vec<Vec<Arc<Link>>>,
    store: Arc<Store>,
    store_addr: SocketAddr,
    workers: BTreeMap<u64, Worker>,
    next_worker: u64,
    events: Arc<Mutex<Vec<Event>>>,
    faults: BTreeMap<&'static str, u64>,
}

impl Rig {
    pub(crate) fn start(plan: &Plan, seed: u64, runtime: &Runtime) -> Result<Self, String> {
        if Kind::Ours.binary().is_none() {
            return Err("no holdfast-server: build it, or name it in HOLDFAST_SERVER_BIN".into());
        }
        let mut draw = Draw::new(seed);
        // These mutants need servers that really lose everything in a crash.
        let servers = match plan.mutant {
            Some(Mutant::NoQuarantine | Mutant::VolatileCounter) => Servers::Memory,
            _ => plan.servers,
        };
        let keeping: Vec<_> = (0..plan.nodes).map(|_| Keeping::of(servers, &mut draw)).collect();
        println!("servers keep their locks: {keeping:?}");
        let controls = Controls::new(plan.nodes);
        let hosts = match servers {
            Servers::Raft => Host::members((0..plan.nodes).map(|n| controls.server(n)).collect()),
            _ => {
                let no_quarantine = plan.mutant == Some(Mutant::NoQuarantine);
                let hosts = keeping.into_iter().enumerate();
                hosts.map(|(n, way)| Host::alone(way, controls.server(n), no_quarantine)).collect()
            }
        };
        let text = |error: std::io::Error| error.to_string();
        let store = Arc::new(Store::new(plan.mutant != Some(Mutant::NoFencing)));
        let store_addr = runtime.block_on(Arc::clone(&store).serve()).map_err(text)?;
        let mut links = Vec::new();
        for _ in 0..GROUPS {
            let mut row = Vec::new();
            for host in &hosts {
                row.push(runtime.block_on(Link::open(host.addr())).map_err(text)?);
            }
            links.push(row);
        }
        Ok(Self {
            draw,
            plan: Plan { servers, ..plan.clone() },
            hosts,
            controls,
            links,
            store,
            store_addr,
            workers: BTreeMap::new(),
            next_worker: 1,
            events: Arc::default(),
            faults: BTreeMap::new(),
        })
    }

    /// The names of the locks. The last one guards a register that does not check tokens.
    pub(crate) fn resources() -> Vec<String> {
        vec!["fenced:0".to_owned(), "fenced:1".to_owned(), UNFENCED.to_owned()]
    }

    pub(crate) fn node_count(&self) -> usize {
        self.hosts.len()
    }

    pub(crate) fn host(&mut self, index: usize) -> &mut Host {
        &mut self.hosts[index]
    }

    /// A server and the random generator.
    pub(crate) fn host_and_draw(&mut self, index: usize) -> (&mut Host, &mut Draw) {
        (&mut self.hosts[index], &mut self.draw)
    }

    pub(crate) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Whether the disks and clocks can be disturbed.
    pub(crate) const fn can_disturb(&self) -> bool {
        self.controls.work
    }

    /// Sets the wall clock of a client group `seconds` ahead of the machine's.
    pub(crate) fn set_wall_clock_of_clients(&self, group: usize, seconds: i64) {
        if let Some((dir, _)) = self.controls.group(group) {
            wall_clock::set(&dir, seconds);
        }
    }

    pub(crate) fn link(&self, group: usize, server: usize) -> &Arc<Link> {
        &self.links[group][server]
    }

    /// All links to one server.
    pub(crate) fn links_of(&self, server: usize) -> impl Iterator<Item = &Arc<Link>> {
        self.links.iter().map(move |row| &row[server])
    }

    /// Removes the faults of all links.
    pub(crate) fn heal(&self) {
        for link in self.links.iter().flatten() {
            link.heal();
        }
    }

    /// Starts a client and returns its number. With `resource` it takes that lock once and holds it
    /// for `think_ms`.
    pub(crate) fn start_worker(&mut self, resource: Option<(&str, u64)>) -> Result<u64, String> {
        let client = self.next_worker;
        self.next_worker += 1;
        let group = client as usize % GROUPS;
        let nodes: Vec<String> =
            self.links[group].iter().map(|link| link.addr.to_string()).collect();
        let exe = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut command = Command::new(exe);
        command.args(["worker", "--client", &client.to_string()]);
        command.args(["--nodes", &nodes.join(","), "--store", &self.store_addr.to_string()]);
        command.args(["--ttl-ms", &self.plan.ttl_ms.to_string()]);
        command.args(["--seed", &self.draw.next().to_string()]);
        command.args((self.plan.servers == Servers::Raft).then_some("--cluster"));
        if let Some((_, environment)) = self.controls.group(group) {
            command.envs(environment);
        }
        match resource {
            Some((resource, think_ms)) => command
                .args(["--resources", resource, "--think-ms", &think_ms.to_string()])
                .arg("--once"),
            None => command.args(["--resources", &Self::resources().join(","), "--think-ms", "60"]),
        };
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("starting a client: {error}"))?;
        let reader = child.stdout.take().map(|out| {
            let events = Arc::clone(&self.events);
            std::thread::spawn(move || {
                for line in BufReader::new(out).lines().map_while(Result::ok) {
                    // A killed client may leave half a line, which is no event.
                    if let Ok(event) = line.parse() {
                        events.lock().unwrap_or_else(PoisonError::into_inner).push(event);
                    }
                }
            })
        });
        self.workers.insert(client, Worker { child, reader });
        Ok(client)
    }

    /// Picks a client at random.
    pub(crate) fn any_worker(&mut self) -> Option<u64> {
        let nth = self.draw.below((self.workers.len() as u64).max(1)) as usize;
        self.workers.keys().nth(nth).copied()
    }

    pub(crate) fn signal_worker(&self, client: u64, name: &str) {
        if let Some(worker) = self.workers.get(&client) {
            signal(worker.child.id(), name);
        }
    }

    /// How a client has ended, or else what the system says of its process.
    pub(crate) fn state_of_worker(&mut self, client: u64) -> String {
        let Some(worker) = self.workers.get_mut(&client) else { return "killed".to_owned() };
        if let Ok(Some(status)) = worker.child.try_wait() {
            return status.to_string();
        }
        let status = std::fs::read_to_string(format!("/proc/{}/status", worker.child.id()));
        let status = status.unwrap_or_default();
        status.lines().find(|line| line.starts_with("State:")).unwrap_or("running").to_owned()
    }

    pub(crate) fn kill_worker(&mut self, client: u64) {
        if let Some(mut worker) = self.workers.remove(&client) {
            let _ = worker.child.kill();
            let _ = worker.child.wait();
            if let Some(reader) = worker.reader.take() {
                let _ = reader.join();
            }
        }
    }

    /// Crashes a server and deletes all its files. At the next start the operator sets a quarantine
    /// that is as long as the longest lock, and tokens above those of all clients.
    pub(crate) fn lose_disk(&mut self, index: usize) {
        /// More than the number of tokens that were granted but not seen by a client. A server
        /// reserves a million at each start.
        const UNSEEN_TOKENS_MAX: u64 = 1 << 23;
        let quarantine = Duration::from_millis(self.plan.ttl_ms + self.plan.ttl_ms / 10);
        let tokens = self.events().iter().filter_map(Event::token).max();
        let above = tokens.unwrap_or_default() + UNSEEN_TOKENS_MAX;
        let floor = (self.plan.mutant != Some(Mutant::VolatileCounter)).then_some(above);
        self.hosts[index].crash();
        self.hosts[index].lose_disk(quarantine, floor);
    }

    fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The events of all clients.
    pub(crate) fn history(&self) -> Vec<Event> {
        self.events().clone()
    }

    pub(crate) fn registers(&self) -> BTreeMap<String, Register> {
        self.store.registers()
    }

    /// Counts a fault for the table.
    pub(crate) fn count(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub(crate) const fn faults(&self) -> &BTreeMap<&'static str, u64> {
        &self.faults
    }

    /// Waits for an event that `wanted` accepts. Returns whether it came in time.
    pub(crate) fn wait_for(&self, wait: Duration, wanted: impl Fn(&Event) -> bool) -> bool {
        is_true_within(wait, || self.events().iter().any(&wanted))
    }

    /// Waits until a client has taken each lock after `since`. Returns the names of the others.
    pub(crate) fn wait_all_taken(&self, since: u64, wait: Duration) -> Vec<String> {
        let mut left = Self::resources();
        left.retain(|resource| {
            !self.wait_for(wait, |event| {
                event.at > since
                    && event.resource == *resource
                    && matches!(event.what, What::Holds { .. })
            })
        });
        left
    }

    /// Kills all clients, and waits for the TTL and one second more. Returns the keys that are left
    /// as violations.
    pub(crate) fn end(&mut self) -> Vec<String> {
        self.heal();
        // Let held bytes arrive while their senders still exist.
        std::thread::sleep(Duration::from_millis(500));
        let clients: Vec<u64> = self.workers.keys().copied().collect();
        for client in &clients {
            self.signal_worker(*client, "CONT");
            self.kill_worker(*client);
        }
        std::thread::sleep(Duration::from_millis(self.plan.ttl_ms + self.plan.ttl_ms / 20 + 1000));
        let mut violations = Vec::new();
        for host in &self.hosts {
            let mut client = match host.client() {
                Ok(client) => client,
                Err(error) => {
                    violations.push(format!("a server is gone: {error}"));
                    continue;
                }
            };
            let left = client.line("LOCK.LIST 0 COUNT 1000");
            let keys = client.line("DBSIZE");
            if keys != Reply::Int(0) {
                violations.push(format!(
                    "I6: a second after every TTL {} still holds {keys:?} key(s): {left:?}",
                    host.addr()
                ));
            }
        }
        violations
    }
}

/// Sends a signal, given by its name.
fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args([&format!("-{name}"), &pid.to_string()]).status();
    if !sent.is_ok_and(|status| status.success()) {
        eprintln!("lock-torture: could not send SIG{name} to {pid}");
    }
}

/// The files that control disks and clocks of servers and client groups. Deleted on drop.
struct Controls {
    root: PathBuf,
    work: bool,
    servers: Vec<Environment>,
    groups: Vec<Environment>,
}

impl Controls {
    fn new(servers: usize) -> Self {
        let name = format!("holdfast-lock-torture-{}", std::process::id());
        let root = std::env::temp_dir().join(name);
        let made = |what: &'static str, count: usize| {
            (0..count).map(|n| disturbed(&root.join(format!("{what}-{n}")))).collect()
        };
        let (servers, groups): (Result<Vec<_>, _>, Result<Vec<_>, _>) =
            (made("server", servers), made("clients", GROUPS));
        match (servers, groups) {
            (Ok(servers), Ok(groups)) => Self { root, work: true, servers, groups },
            (Err(why), _) | (_, Err(why)) => {
                skip::unsupported(&format!(
                    "clocks that are set, slow disks and lost writes: {why}"
                ));
                Self { root, work: false, servers: Vec::new(), groups: Vec::new() }
            }
        }
    }

    fn server(&self, index: usize) -> Option<(PathBuf, Environment)> {
        let environment = self.servers.get(index)?.clone();
        Some((self.root.join(format!("server-{index}")), environment))
    }

    fn group(&self, index: usize) -> Option<(PathBuf, Environment)> {
        let environment = self.groups.get(index)?.clone();
        Some((self.root.join(format!("clients-{index}")), environment))
    }
}

impl Drop for Controls {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.root);
    }
}
