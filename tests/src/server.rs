//! One server of any kind, and where to find the programs.
//!
//! Holdfast and Redis take the same directives on the command line, and the tests rely on that.
//! Each server has its own port, directory and log.

use std::collections::VecDeque;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::{Deref, DerefMut, Range};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;
use std::time::SystemTime;

use parking_lot::Mutex;

use crate::client::Client;
use crate::preload::Environment;
use crate::process::Process;
use crate::skip;

/// Above the ports of the manual's examples, which tests run too.
const PORT_MIN: u16 = 18_000;
/// How far the default Raft port lies above the port for clients.
const RAFT_PORT_OFFSET: u16 = 10_000;
/// From here on, Linux gives ports to outgoing connections.
const EPHEMERAL_PORT_MIN: u16 = 32_768;
/// Ports that a test process claims at once.
const BLOCK_LEN: u16 = 20;
const BLOCKS: u16 = (EPHEMERAL_PORT_MIN - RAFT_PORT_OFFSET - PORT_MIN) / BLOCK_LEN;
/// A process that runs many tests gives its oldest blocks back.
const CLAIMS_MAX: usize = 50;
const START_ATTEMPTS: usize = 5;
/// What a test says if it finds no `holdfast-server`.
pub const NOT_BUILT: &str =
    "no server to test: run `cargo build --workspace --bins --tests`, or set HOLDFAST_SERVER_BIN";

/// Which server to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `holdfast-server`.
    Ours,
    /// Debian's `redis-server`, the reference for correct replies.
    Oracle,
}

/// A server. Dropping it kills its [`Process`].
pub struct Server {
    process: Process,
    port: u16,
    kind: Kind,
    program: PathBuf,
}

impl Kind {
    /// Returns the program to start; `None` if this machine has none.
    #[must_use]
    pub fn binary(self) -> Option<PathBuf> {
        match self {
            Self::Ours => ours(),
            Self::Oracle => oracle(),
        }
    }

    /// The name in messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ours => "holdfast-server",
            Self::Oracle => "redis-server",
        }
    }
}

/// Returns the kinds of server that this machine has.
///
/// # Panics
/// As [`is_available`].
#[must_use]
pub fn available() -> Vec<Kind> {
    [Kind::Ours, Kind::Oracle].into_iter().filter(|&kind| is_available(kind)).collect()
}

/// Whether `kind` can be started here. Reports it if not.
///
/// # Panics
/// If our server is missing: no test may pass without it.
#[must_use]
pub fn is_available(kind: Kind) -> bool {
    if kind.binary().is_some() {
        return true;
    }
    assert!(kind != Kind::Ours, "{NOT_BUILT}");
    skip::missing_tool(&format!("no {} on this machine", kind.name()));
    false
}

/// Other releases of Redis and Valkey: the programs in `HOLDFAST_OTHER_RELEASES`, separated by
/// colons. Reports it if there are none.
#[must_use]
pub fn other_releases() -> Vec<PathBuf> {
    let named = std::env::var_os("HOLDFAST_OTHER_RELEASES").unwrap_or_default();
    let found: Vec<_> = std::env::split_paths(&named).filter(|path| path.is_file()).collect();
    if found.is_empty() {
        skip::missing_tool(
            "other releases of Redis and Valkey: HOLDFAST_OTHER_RELEASES names none",
        );
    }
    found
}

/// Runs a check on each kind of server that this machine has, one after the other.
pub fn each(args: &[&str], mut check: impl FnMut(&mut Server)) {
    for kind in available() {
        // Clients run side by side even on a machine of two cores.
        let workers: &[&str] =
            if kind == Kind::Ours { &["--worker-threads-min", "2"] } else { &[] };
        check(&mut Server::start(kind, &[args, workers].concat()));
    }
}

impl Server {
    /// Starts a server with `args` after the harness's own directives. A first
    /// argument without dashes is a configuration file.
    ///
    /// # Panics
    /// If it does not start. The message has its log.
    #[must_use]
    pub fn start(kind: Kind, args: &[&str]) -> Self {
        Self::start_with_files(kind, args, &[])
    }

    /// Like [`Server::start`], but first writes these files to its directory.
    ///
    /// # Panics
    /// As [`Server::start`].
    #[must_use]
    pub fn start_with_files(kind: Kind, args: &[&str], files: &[(&str, &[u8])]) -> Self {
        Self::start_with((kind, None), args, files, &Vec::new())
    }

    /// Like [`Server::start`], with additional environment variables, also for later starts.
    ///
    /// # Panics
    /// As [`Server::start`].
    #[must_use]
    pub fn start_in(kind: Kind, args: &[&str], environment: &Environment) -> Self {
        Self::start_with((kind, None), args, &[], environment)
    }

    /// Like [`Server::start`], for any program, such as one of [`other_releases`].
    ///
    /// # Panics
    /// As [`Server::start`].
    #[must_use]
    pub fn start_release(program: &Path, args: &[&str]) -> Self {
        Self::start_with((Kind::Oracle, Some(program.to_owned())), args, &[], &Vec::new())
    }

    fn start_with(
        (kind, program): (Kind, Option<PathBuf>),
        args: &[&str],
        files: &[(&str, &[u8])],
        environment: &Environment,
    ) -> Self {
        let is_usual = program.is_none();
        let program = program.or_else(|| kind.binary()).expect(NOT_BUILT);
        let name = program.file_name().unwrap_or_default().display();
        let started = with_free_ports(|| {
            let port = free_port();
            let mut process = Process::new(&format!("{name} {port}"));
            process.enables_debug = is_usual;
            process.counts_tokens_from_one = kind == Kind::Ours;
            process.environment.clone_from(environment);
            for (name, bytes) in files {
                fs::write(process.dir().join(name), bytes).expect("writing a file for the server");
            }
            let mut server = Self { process, port, kind, program: program.clone() };
            server.start_again(args).map(|()| server)
        });
        started.unwrap_or_else(|log| panic!("{name} did not start with {args:?}; its log:\n{log}"))
    }

    /// Kills the process, as a crash would.
    pub fn crash(&mut self) {
        self.kill();
    }

    /// Restarts the server in its directory, with a new log.
    ///
    /// # Errors
    /// The server's log, if it does not start.
    pub fn start_again(&mut self, args: &[&str]) -> Result<(), String> {
        self.start_again_under(&[], args)
    }

    /// Like [`Server::start_again`], through a command such as `unshare`.
    ///
    /// # Errors
    /// The server's log, if it does not start.
    pub fn start_again_under(&mut self, prefix: &[&str], args: &[&str]) -> Result<(), String> {
        // The configuration file, if any, must come before all directives.
        let conf_count = usize::from(args.first().is_some_and(|arg| !arg.starts_with("--")));
        let (conf, args) = args.split_at(conf_count);
        let addr = self.addr();
        let mut words = prefix.iter().map(Path::new).chain([self.program.as_path()]);
        let mut command = Command::new(words.next().unwrap_or(&self.program));
        self.process.spawn_server(command.args(words).args(conf), addr, args);
        self.process.wait_ready(addr)
    }

    /// The address at which it listens.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// Which server it is.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Opens a new connection.
    ///
    /// # Panics
    /// When the server does not accept.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::connect(self.addr()).expect("connecting to the server")
    }
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// Calls `start`, which starts a server at free ports. Calls it again if another process took a
/// port before the server could bind it. Other errors would come again.
pub(crate) fn with_free_ports<T>(
    mut start: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let mut started = start();
    for _ in 1..START_ATTEMPTS {
        // The texts of redis-server and of ours.
        let is_taken = |log: &String| {
            log.to_lowercase().contains("in use") || log.contains("another program listens")
        };
        if !started.as_ref().is_err_and(is_taken) {
            break;
        }
        started = start();
    }
    started
}

/// Returns a port at which nobody listens, and which no other test process takes while its server
/// is down. The same holds for its default Raft port.
///
/// A process claims a block of ports by binding the first one for UDP, which no server uses.
///
/// # Panics
/// If there is none.
#[must_use]
pub fn free_port() -> u16 {
    static CLAIMED: Mutex<(VecDeque<UdpSocket>, Range<u16>)> = Mutex::new((VecDeque::new(), 0..0));
    let (claims, unused) = &mut *CLAIMED.lock();
    // Each process begins its search at another block, and goes on behind its last one.
    let start = match unused.end.checked_sub(PORT_MIN) {
        Some(offset) => offset / BLOCK_LEN,
        None => (std::process::id() % u32::from(BLOCKS)) as u16,
    };
    let mut firsts = (start..start + BLOCKS).map(|block| PORT_MIN + block % BLOCKS * BLOCK_LEN);
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    loop {
        if let Some(port) = unused.find(|&port| is_free(port) && is_free(port + RAFT_PORT_OFFSET)) {
            return port;
        }
        let first = firsts.next().unwrap_or_else(|| panic!("no free port from {PORT_MIN} on"));
        if let Ok(claim) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
            *unused = first..first + BLOCK_LEN;
            claims.push_front(claim);
            claims.truncate(CLAIMS_MAX);
        }
    }
}

fn ours() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("HOLDFAST_SERVER_BIN") {
        let path = PathBuf::from(path);
        return path.is_file().then_some(path);
    }
    // A test is in target/<profile>/build/<package>/<hash>/out, and the server in target/<profile>.
    let exe = std::env::current_exe().ok()?;
    let mut dirs = exe.ancestors().skip(1).take(5);
    let found =
        dirs.find_map(|dir| Some(dir.join("holdfast-server")).filter(|path| path.is_file()))?;
    static IS_CURRENT: Once = Once::new();
    IS_CURRENT.call_once(|| assert_current(&found));
    Some(found)
}

/// Panics if the binary is older than its sources, because `cargo test` builds the tests but not
/// the server that they start.
fn assert_current(binary: &Path) {
    fn newest(dir: &Path, found: &mut Option<(SystemTime, PathBuf)>) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                newest(&path, found);
            } else if let Ok(changed) = entry.metadata().and_then(|data| data.modified())
                && path
                    .extension()
                    .is_some_and(|ending| ["rs", "c", "h", "lua"].iter().any(|e| ending == *e))
                && found.as_ref().is_none_or(|(latest, _)| changed > *latest)
            {
                *found = Some((changed, path));
            }
        }
    }
    let server = Path::new(env!("CARGO_MANIFEST_DIR")).join("../server");
    let mut found = None;
    for room in ["src", "commands/src", "engine/src", "lua"] {
        newest(&server.join(room), &mut found);
    }
    let built = fs::metadata(binary).and_then(|data| data.modified());
    if let (Some((changed, source)), Ok(built)) = (found, built) {
        assert!(
            built >= changed,
            "{} is older than {}: build it first (cargo build --bin holdfast-server)",
            binary.display(),
            source.display()
        );
    }
}

fn oracle() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("HOLDFAST_ORACLE_BIN") {
        return Some(PathBuf::from(path)).filter(|p| p.is_file());
    }
    find("redis-server")
}

/// Looks for a program in `PATH`.
#[must_use]
pub fn find(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
}
