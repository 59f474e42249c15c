//! Accepts or refuses clients. [`super::bind`] creates the sockets.

use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_os::Keepalive;
use holdfast_tls::tokio_rustls::server::TlsStream;
use rustix::io::Errno;
use socket2::TcpKeepalive;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::Stream;
use super::connection::Connection;
use super::paths::{Path, ordinary_keepalive};
use super::socket::Socket;
use super::tls::Handshakes;
use super::workers::Workers;
use crate::acl::User;
use crate::node::{Node, Shutdown};
use crate::observe::Counter;
use crate::session::{Client, Origin};
use crate::task;

/// The error of a remote client in protected mode, while the default user has no password.
const PROTECTED: &[u8] = b"-DENIED Holdfast is running in protected mode because protected mode \
    is enabled and no password is set for the default user. In this mode connections are only \
    accepted from the loopback interface. If you want to connect from external computers to \
    Holdfast you may adopt one of the following solutions: 1) Just disable protected mode sending \
    the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to \
    Holdfast from the same host the server is running, however MAKE SURE Holdfast is not publicly \
    accessible from internet if you do so. 2) Alternatively you can just disable the protected \
    mode by editing the configuration file, and setting the protected mode option to 'no', and \
    then restarting the server. 3) If you started the server manually just for testing, restart \
    it with the '--protected-mode no' option. 4) Setup an authentication password for the default \
    user. 5) In a container, set REDIS_PASSWORD, or ALLOW_EMPTY_PASSWORD=yes to let everybody in. \
    NOTE: You only need to do one of the above things in order for the server to start \
    accepting connections from the outside.\r\n";

/// The error of a client above `maxclients`.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// What is spoken on a TCP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layer {
    Plain,
    Tls,
    /// `sentinel-port`: TLS if the node has a `tls-port`.
    Sentinel,
}

/// Accepts clients until the node shuts down.
pub(super) async fn accept_tcp(
    node: Arc<Node>,
    workers: Arc<Workers>,
    listener: TcpListener,
    layer: Layer,
) {
    let mut shutdown = node.shutdown_signal();
    let mut handshakes = Handshakes::default();
    let mut spare = Spare::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = shutdown.wait_for(|state| *state == Shutdown::Requested) => return,
        };
        match accepted {
            Ok((stream, peer)) => match layer {
                Layer::Plain => admit_tcp((&node, &workers), stream, peer),
                Layer::Sentinel if node.settings.tls_port() == 0 => {
                    admit_tcp((&node, &workers), stream, peer);
                }
                Layer::Tls | Layer::Sentinel => {
                    let to = (Arc::clone(&node), Arc::clone(&workers));
                    handshakes.begin(&node, (stream, peer), move |stream| {
                        admit_tls((&to.0, &to.1), stream, peer);
                    });
                }
            },
            Err(error) => {
                let refuse = async {
                    let (stream, _) = listener.accept().await?;
                    stream.into_std()?.write_all(TOO_MANY)
                };
                spare.accept_failed(&node, &error, refuse).await;
            }
        }
    }
}

/// As [`accept_tcp`].
pub(super) async fn accept_unix(
    node: Arc<Node>,
    workers: Arc<Workers>,
    listener: UnixListener,
    path: PathBuf,
) {
    let mut shutdown = node.shutdown_signal();
    let mut spare = Spare::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = shutdown.wait_for(|state| *state == Shutdown::Requested) => {
                let _ = std::fs::remove_file(&path);
                return;
            }
        };
        match accepted {
            Ok((stream, _)) => admit_unix((&node, &workers), stream, &path),
            Err(error) => {
                let refuse = async {
                    let (stream, _) = listener.accept().await?;
                    stream.into_std()?.write_all(TOO_MANY)
                };
                spare.accept_failed(&node, &error, refuse).await;
            }
        }
    }
}

/// A spare file descriptor. It is closed when descriptors run out, so that a client can be accepted
/// and refused instead of waiting in the kernel's queue without an answer.
struct Spare(Option<File>);

impl Spare {
    fn new() -> Self {
        Self(File::open("/dev/null").ok())
    }

    /// If descriptors have run out, refuses a client. Otherwise, or if that fails, waits 50 ms.
    async fn accept_failed(
        &mut self,
        node: &Node,
        error: &io::Error,
        refuse: impl Future<Output = io::Result<()>>,
    ) {
        /// Short, because the client is in the queue already.
        const PATIENCE: Duration = Duration::from_millis(10);
        let exhausted = [Errno::MFILE, Errno::NFILE]
            .iter()
            .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()));
        if exhausted && self.0.take().is_some() {
            node.observe.stats.count(Counter::ConnectionsReceived);
            node.observe.stats.count(Counter::ConnectionsRejected);
            let refused = tokio::time::timeout(PATIENCE, refuse).await;
            self.0 = File::open("/dev/null").ok();
            if refused.is_ok_and(|refused| refused.is_ok()) {
                tracing::debug!("a client was refused: {error}");
                return;
            }
        }
        if self.0.is_none() {
            self.0 = File::open("/dev/null").ok();
        }
        tracing::warn!("accepting a client failed: {error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A connection that was accepted, and has no client yet.
struct Accepted {
    /// It comes before the stream, so that it is dropped first.
    path: Path,
    stream: Stream,
    /// The addresses of the client and of this node, as CLIENT LIST shows them.
    names: (String, String),
    fd: i32,
    is_unix: bool,
}

fn admit_tcp((node, workers): (&Arc<Node>, &Arc<Workers>), stream: TcpStream, peer: SocketAddr) {
    let (names, fd, path) = prepare(node, &stream, peer);
    let accepted = Accepted { path, stream: Stream::Tcp(stream), names, fd, is_unix: false };
    begin((node, workers), accepted, Some(peer));
}

/// Admits a client whose TLS handshake is done.
fn admit_tls(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    stream: TlsStream<Socket>,
    peer: SocketAddr,
) {
    let Ok(socket) = stream.get_ref().0.get() else { return };
    let (names, fd, path) = prepare(node, socket, peer);
    let stream = Stream::Tls(Box::new(stream));
    begin((node, workers), Accepted { path, stream, names, fd, is_unix: false }, Some(peer));
}

/// Sets the socket's options. Returns the addresses of both sides, the descriptor, and the path.
fn prepare(node: &Node, stream: &TcpStream, peer: SocketAddr) -> ((String, String), i32, Path) {
    let _ = stream.set_nodelay(true);
    let keepalive_s = node.settings.tcp_keepalive_s();
    if keepalive_s > 0 {
        let Keepalive { idle_s, interval_s, count } = ordinary_keepalive(keepalive_s);
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(idle_s.into()))
            .with_interval(Duration::from_secs(interval_s.into()))
            .with_retries(count);
        let _ = socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive);
    }
    let local = stream.local_addr().map(|addr| addr.to_string()).unwrap_or_default();
    let fd = stream.as_raw_fd();
    ((peer.to_string(), local), fd, Path::watch(fd, peer.ip(), keepalive_s))
}

fn admit_unix(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    stream: UnixStream,
    file: &std::path::Path,
) {
    let name = format!("{}:0", file.display());
    let accepted = Accepted {
        path: Path::default(),
        fd: stream.as_raw_fd(),
        stream: Stream::Unix(stream),
        names: (name.clone(), name),
        is_unix: true,
    };
    begin((node, workers), accepted, None);
}

/// Returns why a client may not connect. `None` counts the client as connected.
fn refusal(node: &Node, peer: Option<SocketAddr>) -> Option<&'static [u8]> {
    let remote = peer.is_some_and(|peer| !peer.ip().to_canonical().is_loopback());
    if remote && node.settings.protected_mode() && node.acl.default_takes_any_password() {
        return Some(PROTECTED);
    }
    (!node.admit()).then_some(TOO_MANY)
}

fn begin(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    accepted: Accepted,
    peer: Option<SocketAddr>,
) {
    node.observe.stats.count(Counter::ConnectionsReceived);
    if let Some(text) = refusal(node, peer) {
        node.observe.stats.count(Counter::ConnectionsRejected);
        drop(accepted.path);
        let mut stream = accepted.stream;
        task::spawn(async move {
            let send = async {
                stream.write_all(text).await?;
                stream.shutdown().await
            };
            let _ = tokio::time::timeout(Duration::from_secs(1), send).await;
        });
        return;
    }
    welcome((node, workers), accepted, None);
}

/// Connects a client from within the process, logged in as `user` and speaking RESP3: its commands
/// take the same way as those of other clients. `addr` and `local` are what CLIENT LIST shows.
///
/// # Errors
/// If there are `maxclients` already, or no descriptors left.
pub fn connect_within(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    (addr, local): (String, String),
    user: Arc<User>,
    origin: Origin,
) -> io::Result<UnixStream> {
    let (near, far) = UnixStream::pair()?;
    if !node.admit() {
        return Err(io::Error::other("max number of clients reached"));
    }
    let accepted = Accepted {
        path: Path::default(),
        fd: far.as_raw_fd(),
        stream: Stream::Unix(far),
        names: (addr, local),
        is_unix: false,
    };
    welcome((node, workers), accepted, Some((user, origin)));
    Ok(near)
}

/// Serves a client that was admitted. If a `login` is given, the client is logged in already.
fn welcome(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    Accepted { path, stream, names, fd, is_unix }: Accepted,
    login: Option<(Arc<User>, Origin)>,
) {
    let id = node.next_client_id();
    let client = Arc::new(Client::new(id, names, fd, is_unix, node.clock.monotonic_us()));
    node.clients.add(Arc::clone(&client));
    let place = ClientPlace { node: Arc::clone(node), id };
    let worker = workers.place(id);
    client.move_to(worker);
    let mut connection = Connection::new(Arc::clone(node), stream, path, client);
    if let Some((user, origin)) = login {
        connection = connection.logged_in(user, origin);
    }
    serve(workers, worker, Served { connection, place });
}

/// A connection and its client's place.
struct Served {
    connection: Connection,
    place: ClientPlace,
}

/// Serves a connection on a worker, and on the next one when it moves.
fn serve(workers: &Arc<Workers>, worker: usize, served: Served) {
    let all = Arc::clone(workers);
    workers.spawn(worker, async move {
        let Served { connection, place } = served;
        let connection = match connection.move_here(worker) {
            Ok(connection) => connection,
            Err(error) => return tracing::warn!("a client cannot be served: {error}"),
        };
        if let Some((connection, next)) = connection.run().await {
            serve(&all, next, Served { connection, place });
        }
    });
}

/// Counts a client as connected. Dropped when its task ends, however that happens.
struct ClientPlace {
    node: Arc<Node>,
    id: u64,
}

impl Drop for ClientPlace {
    fn drop(&mut self) {
        self.node.clients.remove(self.id);
        self.node.dismiss();
    }
}
