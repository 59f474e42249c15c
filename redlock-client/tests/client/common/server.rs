//! Real servers: Debian's redis-server and valkey-server, and Holdfast.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_tests::server::{self as launcher, Kind, find};
use holdfast_tests::skip;
use redlock_client::{Builder, RedLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;

/// A server of `holdfast-tests`, for async tests: their tasks go on renewing locks while it starts.
pub struct Server {
    pub port: u16,
    args: Vec<String>,
    /// `None` while another thread starts it again.
    launched: Option<launcher::Server>,
}

/// Returns name and program of each server to test against. Reports missing ones.
pub fn binaries() -> Vec<(&'static str, PathBuf)> {
    let mut found = Vec::new();
    for name in ["redis-server", "valkey-server"] {
        match find(name) {
            Some(path) => found.push((name, path)),
            None => {
                skip::missing_tool(&format!("no {name} in PATH; nothing was tested against it"))
            }
        }
    }
    found.push(("holdfast-server", our_binary()));
    found
}

/// Returns the program of Holdfast: `HOLDFAST_SERVER_BIN`, or the one built beside this test.
pub fn our_binary() -> PathBuf {
    Kind::Ours.binary().expect(launcher::NOT_BUILT)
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

fn words(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

impl Server {
    pub async fn start(binary: &Path, args: &[&str]) -> Self {
        let binary = binary.to_owned();
        let args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let start = move || {
            let launched = launcher::Server::start_release(&binary, &words(&args));
            Self { port: launched.addr().port(), args, launched: Some(launched) }
        };
        spawn_blocking(start).await.unwrap()
    }

    /// Starts independent servers. Those of Holdfast count at once, as if they had run for long.
    pub async fn many(binary: &Path, count: usize) -> Vec<Self> {
        Self::many_with(binary, count, &[]).await
    }

    /// Like [`Self::many`], with options for those of Holdfast.
    pub async fn many_with(binary: &Path, count: usize, our_args: &[&str]) -> Vec<Self> {
        if binary != our_binary() {
            return Self::young(binary, count).await;
        }
        let mut servers = Vec::new();
        for _ in 0..count {
            let server = Self::start(binary, our_args).await;
            operate(&server, "CONFIG SET lock-quarantine no").await;
            operate(&server, "CONFIG SET lock-quarantine auto").await;
            servers.push(server);
        }
        servers
    }

    /// Starts independent servers that count only together, until they are older than the TTL.
    pub async fn young(binary: &Path, count: usize) -> Vec<Self> {
        let mut servers = Vec::new();
        for _ in 0..count {
            servers.push(Self::start(binary, &[]).await);
        }
        servers
    }

    pub async fn start_again(&mut self) {
        let mut launched = self.launched.take().unwrap();
        let args = self.args.clone();
        let start = move || launched.start_again(&words(&args)).map(|()| launched);
        self.launched = Some(spawn_blocking(start).await.unwrap().unwrap());
    }

    pub fn kill(&mut self) {
        self.launched.as_mut().unwrap().kill();
        // Under Wine, the server ends a moment after its stand-in.
        while cfg!(windows) && std::net::TcpStream::connect(self.addr()).is_ok() {
            std::thread::sleep(Duration::from_millis(5));
        }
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

impl Deref for Server {
    type Target = launcher::Server;

    fn deref(&self) -> &Self::Target {
        self.launched.as_ref().unwrap()
    }
}
