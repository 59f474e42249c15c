//! Real servers: Debian's redis-server and valkey-server, and Holdfast.

use std::io::Write as _;
use std::net::UdpSocket;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use redlock_client::{Builder, RedLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Ports that a test process claims at once.
const BLOCK_LEN: u16 = 20;
const BLOCKS: u16 = 400;

pub struct Server {
    pub port: u16,
    binary: PathBuf,
    dir: PathBuf,
    extra: Vec<String>,
    child: Option<Child>,
}

/// Reports a skipped test on standard error, because the test harness would hide the output.
pub fn skipped(what: &str) {
    let _ = writeln!(std::io::stderr(), "\n!!! SKIPPED: {what}");
}

/// Returns name and program of each server to test against. Reports missing ones.
pub fn binaries() -> Vec<(&'static str, PathBuf)> {
    let mut found = Vec::new();
    for name in ["redis-server", "valkey-server"] {
        match find(name) {
            Some(path) => found.push((name, path)),
            None => skipped(&format!("no {name} in PATH; nothing was tested against it")),
        }
    }
    found.push(("holdfast-server", our_binary()));
    found
}

/// Returns the program of Holdfast: `HOLDFAST_SERVER_BIN`, or the one built beside this test.
pub fn our_binary() -> PathBuf {
    let beside = || std::env::current_exe().unwrap().with_file_name("../holdfast-server");
    let binary = std::env::var_os("HOLDFAST_SERVER_BIN").map_or_else(beside, PathBuf::from);
    binary.canonicalize().unwrap_or_else(|error| {
        panic!(
            "{}: {error}; run `cargo build --bin holdfast-server`, or set HOLDFAST_SERVER_BIN",
            binary.display()
        )
    })
}

/// Starts `count` Holdfast servers.
pub async fn ours(count: usize) -> Vec<Server> {
    Server::many(&our_binary(), count).await
}

/// Starts a Raft cluster.
pub async fn cluster(nodes: usize, groups: usize) -> Vec<Server> {
    let binary = our_binary();
    let options = ["--raft", "yes"];
    let mut servers = Vec::new();
    for _ in 0..nodes {
        servers.push(Server::start(&binary, &options).await);
    }
    operate(&servers[0], &format!("RAFT.CLUSTER INIT GROUPS {groups}")).await;
    for server in &servers[1..] {
        operate(server, &format!("RAFT.CLUSTER JOIN 127.0.0.1:{}", servers[0].port)).await;
    }
    operate(&servers[0], "DBSIZE").await;
    servers
}

/// Repeats a command until it succeeds.
pub async fn operate(server: &Server, command: &str) {
    super::eventually_async(command, async || !server.call(command).await.starts_with('-')).await;
}

/// Client settings for these servers, with all defaults.
pub fn defaults(servers: &[Server]) -> Builder {
    RedLock::builder().nodes(servers.iter().map(Server::url))
}

/// Waits until no server has the key.
pub async fn nowhere(servers: &[Server], key: &str) {
    eventually_held(servers, key, false).await;
}

/// Waits until every server has the key.
pub async fn everywhere(servers: &[Server], key: &str) {
    eventually_held(servers, key, true).await;
}

async fn eventually_held(servers: &[Server], key: &str, wanted: bool) {
    let what = format!("{key} is {}", if wanted { "on every server" } else { "on no server" });
    super::eventually_async(&what, async || {
        for server in servers {
            if server.holds(key).await != wanted {
                return false;
            }
        }
        true
    })
    .await;
}

pub fn find(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
}

/// Finds a port that is free together with the one 10,000 above it, which a cluster node uses for
/// Raft. Both are below the ports that systems use for outgoing connections.
///
/// A process claims a block of ports by binding the first one for UDP, so that no other test takes
/// the port of a server that is down.
pub fn free_port() -> u16 {
    static CLAIMED: Mutex<(Vec<UdpSocket>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));
    let (claims, unused) = &mut *CLAIMED.lock().unwrap();
    let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
    let mut firsts = (start..start + BLOCKS).map(|block| 12_000 + block % BLOCKS * BLOCK_LEN);
    let is_free = |port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    loop {
        if let Some(port) = unused.find(|port| is_free(*port) && is_free(port + 10_000)) {
            return port;
        }
        let first = firsts.next().expect("a free port");
        if let Ok(claim) = UdpSocket::bind(("127.0.0.1", first)) {
            *unused = first..first + BLOCK_LEN;
            claims.push(claim);
        }
    }
}

/// Sends a signal to a process. After `-STOP`, waits until all its threads have stopped: on a busy
/// machine they run for some time before they notice.
pub fn signal(process: u32, name: &str) {
    let status = Command::new("kill").args([name, &process.to_string()]).status();
    assert!(status.unwrap().success());
    let has_stopped = || {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        assert!(!stat.contains(") Z "), "process {process} has ended");
        let tasks = std::fs::read_dir(format!("/proc/{process}/task"));
        let mut states = tasks.into_iter().flatten().flatten().filter_map(|task| {
            let stat = std::fs::read_to_string(task.path().join("stat")).ok()?;
            Some(stat.rsplit_once(')')?.1.trim_start().starts_with('T'))
        });
        states.all(|is_stopped| is_stopped)
    };
    // Under Wine, `kill` has waited.
    while cfg!(unix) && name == "-STOP" && !has_stopped() {
        std::thread::sleep(Duration::from_millis(1));
    }
}

impl Server {
    pub async fn start(binary: &Path, extra: &[&str]) -> Self {
        loop {
            let port = free_port();
            let dir =
                std::env::temp_dir().join(format!("redlock-test-{}-{port}", std::process::id()));
            std::fs::create_dir_all(&dir).unwrap();
            let mut server = Self {
                port,
                binary: binary.to_owned(),
                dir,
                extra: extra.iter().map(|arg| (*arg).to_owned()).collect(),
                child: None,
            };
            server.start_again().await;
            if server.has_its_port().await {
                return server;
            }
        }
    }

    /// Whether this server answers at its port. Another test program may have taken it first.
    async fn has_its_port(&mut self) -> bool {
        let child = self.child.as_mut().unwrap();
        let own = format!("process_id:{}\r\n", child.id());
        let mut reply = vec![0; 4096];
        let asked = async {
            let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
            stream.write_all(b"INFO server\r\n").await?;
            stream.read(&mut reply).await
        };
        let read = tokio::time::timeout(Duration::from_secs(10), asked).await;
        let Ok(Ok(read)) = read else { return false };
        let reply = String::from_utf8_lossy(&reply[..read]);
        // A server with a password does not say who it is. Under Wine, the child is a stand-in.
        let is_own = cfg!(windows) || reply.contains(&own) || !reply.contains("process_id:");
        is_own && child.try_wait().unwrap().is_none()
    }

    pub async fn many(binary: &Path, count: usize) -> Vec<Self> {
        let mut servers = Vec::new();
        for _ in 0..count {
            servers.push(Self::start(binary, &[]).await);
        }
        servers
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Starts the process and waits until it accepts connections.
    pub async fn start_again(&mut self) {
        let child = Command::new(&self.binary)
            .args(["--port", &self.port.to_string(), "--save", ""])
            .args(&self.extra)
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|e| panic!("{}: {e}", self.binary.display()));
        self.child = Some(child);
        let port = self.port;
        super::eventually_async("the server accepts connections", async || {
            TcpStream::connect(("127.0.0.1", port)).await.is_ok()
        })
        .await;
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
            // Under Wine, the server ends a moment after its stand-in.
            while cfg!(windows) && std::net::TcpStream::connect(("127.0.0.1", self.port)).is_ok() {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Sends a signal to this server only.
    pub fn signal(&self, name: &str) {
        signal(self.child.as_ref().unwrap().id(), name);
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Sends an inline command over a new connection, and returns the raw reply.
    pub async fn call(&self, command: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        stream.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
        let mut reply = vec![0; 4096];
        let read = tokio::time::timeout(Duration::from_secs(10), stream.read(&mut reply)).await;
        reply.truncate(read.expect("a reply").unwrap());
        String::from_utf8_lossy(&reply).into_owned()
    }

    pub async fn holds(&self, key: &str) -> bool {
        self.call(&format!("EXISTS {key}")).await.starts_with(":1")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
