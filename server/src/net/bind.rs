//! Binds the sockets that clients connect to: at the start, and again when CONFIG SET changes
//! `port`, `tls-port` or `bind`.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_config::Settings;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinHandle;

use super::listener::{Layer, accept_tcp, accept_unix};
use super::workers::Workers;
use crate::node::Node;
use crate::process::bind_error::advice;
use crate::task;

/// What the TCP sockets are bound to: the port and the addresses of `bind`.
type Addresses = (u16, Arc<[String]>);

fn place(settings: &Settings, layer: Layer) -> Addresses {
    let port = match layer {
        Layer::Plain => settings.port(),
        Layer::Tls => settings.tls_port(),
        Layer::Sentinel => settings.sentinel_port(),
    };
    (port, settings.bind())
}

/// Whether other machines can reach one of the addresses of `bind` or `admin-bind`.
pub(crate) fn is_exposed(addresses: &[String]) -> bool {
    addresses.iter().any(|address| !is_loopback_host(address.trim_start_matches('-')))
}

pub(crate) fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The sockets a node listens on.
#[derive(Debug, Default)]
pub struct Listeners {
    tcp: Vec<TcpListener>,
    tls: Vec<TcpListener>,
    sentinel: Vec<TcpListener>,
    unix: Option<(UnixListener, PathBuf)>,
}

impl Listeners {
    /// Binds the addresses and the Unix socket that the settings name.
    ///
    /// # Errors
    /// Names the address that could not be bound. An address that begins with `-` may fail if
    /// another one succeeds.
    pub fn bind(node: &Node) -> io::Result<Self> {
        let settings = &node.settings;
        let backlog = settings.tcp_backlog();
        let mut listeners = Self {
            tcp: bind_all(Layer::Plain, &place(settings, Layer::Plain), backlog)?,
            tls: bind_all(Layer::Tls, &place(settings, Layer::Tls), backlog)?,
            sentinel: bind_all(Layer::Sentinel, &place(settings, Layer::Sentinel), backlog)?,
            unix: None,
        };
        let path = settings.unixsocket();
        if !path.is_empty() {
            let path = holdfast_config::settings::path(&path);
            let listener = bind_unix(&path, settings.unixsocketperm()).map_err(|error| {
                io::Error::new(error.kind(), format!("unixsocket {}: {error}", path.display()))
            })?;
            listeners.unix = Some((listener, path));
        }
        Ok(listeners)
    }

    /// The addresses listened on.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .tcp
            .iter()
            .chain(&self.tls)
            .chain(&self.sentinel)
            .filter_map(|listener| listener.local_addr().ok())
            .map(|addr| addr.to_string())
            .collect();
        names.extend(self.unix.iter().map(|(_, path)| path.display().to_string()));
        names
    }

    /// Accepts clients until the node shuts down, and applies changes of `port`, `tls-port` and
    /// `bind`.
    pub fn accept(self, node: &Arc<Node>, workers: &Arc<Workers>) {
        let layers = [
            follow_changes((node, workers), Layer::Plain, &["port", "bind"]),
            follow_changes((node, workers), Layer::Tls, &["tls-port", "bind"]),
            follow_changes((node, workers), Layer::Sentinel, &["bind"]),
        ];
        // The first client may send CONFIG SET, which must wait until all sockets are served.
        let mut locked = layers.each_ref().map(|open| open.lock());
        for (open, sockets) in locked.iter_mut().zip([self.tcp, self.tls, self.sentinel]) {
            open.tasks = serve((node, workers), sockets, open.layer);
        }
        if let Some((listener, path)) = self.unix {
            task::spawn(accept_unix(Arc::clone(node), Arc::clone(workers), listener, path));
        }
    }
}

/// Returns the sockets of a layer, none so far, and replaces them when one of `directives` changes.
fn follow_changes(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    layer: Layer,
    directives: &'static [&'static str],
) -> Arc<Mutex<Open>> {
    let place = place(&node.settings, layer);
    let open = Arc::new(Mutex::new(Open { layer, place, tasks: Vec::new() }));
    let (weak, workers, followed) = (Arc::downgrade(node), Arc::clone(workers), Arc::clone(&open));
    node.config.on_change(directives, move |settings| match weak.upgrade() {
        Some(node) => followed.lock().follow((&node, &workers), settings),
        None => Ok(()),
    });
    open
}

fn serve(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    sockets: Vec<TcpListener>,
    layer: Layer,
) -> Vec<JoinHandle<()>> {
    let accept =
        |listener| task::spawn(accept_tcp(Arc::clone(node), Arc::clone(workers), listener, layer));
    sockets.into_iter().map(accept).collect()
}

/// The TCP sockets that clients are accepted from.
#[derive(Debug)]
struct Open {
    layer: Layer,
    place: Addresses,
    tasks: Vec<JoinHandle<()>>,
}

impl Open {
    /// Switches to the port and addresses of the settings. After an error no socket may be open;
    /// the caller then calls again with the previous settings.
    fn follow(
        &mut self,
        (node, workers): (&Arc<Node>, &Arc<Workers>),
        settings: &Settings,
    ) -> Result<(), String> {
        let next = place(settings, self.layer);
        if next == self.place {
            return Ok(());
        }
        // Members announce the TLS port only if there is no other.
        let is_announced = self.layer == Layer::Plain || settings.port() == 0;
        if is_announced && node.mode().is_member() {
            return Err("the other members of the cluster know this node by its address".to_owned());
        }
        let backlog = settings.tcp_backlog();
        if next.0 != self.place.0 {
            // The old sockets stay open until the new port is bound.
            let sockets = bind_all(self.layer, &next, backlog).map_err(|error| {
                tracing::warn!("{error}");
                "Unable to listen on this port. Check server logs.".to_owned()
            })?;
            self.close();
            self.tasks = serve((node, workers), sockets, self.layer);
        } else {
            // Old and new addresses may overlap, so the old sockets are closed first.
            self.close();
            self.place = (0, Arc::default());
            let sockets = bind_all(self.layer, &next, backlog).map_err(|error| {
                tracing::warn!("{error}");
                "Failed to bind to specified addresses.".to_owned()
            })?;
            self.tasks = serve((node, workers), sockets, self.layer);
        }
        self.place = next;
        Ok(())
    }

    /// Closes the sockets; clients that are connected stay.
    fn close(&mut self) {
        /// Limit on the wait for the tasks. They end as soon as a worker runs them.
        const PATIENCE: Duration = Duration::from_secs(1);
        self.tasks.iter().for_each(JoinHandle::abort);
        let since = Instant::now();
        // The tasks may belong to this worker thread. Another thread then runs them meanwhile.
        tokio::task::block_in_place(|| {
            while !self.tasks.iter().all(JoinHandle::is_finished) && since.elapsed() < PATIENCE {
                std::thread::sleep(Duration::from_micros(100));
            }
        });
        self.tasks.clear();
    }
}

/// Binds every address; none if the port is 0 or no address is named.
fn bind_all(
    layer: Layer,
    (port, addresses): &Addresses,
    backlog: u32,
) -> io::Result<Vec<TcpListener>> {
    let option = match layer {
        Layer::Plain => "--port",
        Layer::Tls => "--tls-port",
        Layer::Sentinel => "--sentinel-port",
    };
    bind_each(addresses, *port, backlog, option)
}

/// Listens on a list of addresses as `bind` has it. `option` is the one that changes the port.
///
/// # Errors
/// If one fails that is not optional, or all do.
pub fn bind_each(
    addresses: &[String],
    port: u16,
    backlog: u32,
    option: &str,
) -> io::Result<Vec<TcpListener>> {
    let mut bound = Vec::new();
    let addresses: &[String] = if port == 0 { &[] } else { addresses };
    for text in addresses {
        let (text, optional) = match text.strip_prefix('-') {
            Some(text) => (text, true),
            None => (text.as_str(), false),
        };
        match bind_tcp(text, port, backlog) {
            Ok(listener) => bound.push(listener),
            Err(error) if optional => tracing::debug!("not listening on {text}: {error}"),
            Err(error) => {
                let advice = advice(&error, option);
                return Err(io::Error::new(
                    error.kind(),
                    format!("could not listen on {text}:{port}: {advice}"),
                ));
            }
        }
    }
    if bound.is_empty() && !addresses.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::AddrNotAvailable,
            format!("could not listen on port {port} of any of {}", addresses.join(" ")),
        ));
    }
    Ok(bound)
}

/// Listens on an address; `*` and `::*` mean all interfaces.
///
/// # Errors
/// If the address is unknown or in use.
fn bind_tcp(text: &str, port: u16, backlog: u32) -> io::Result<TcpListener> {
    let host = match text {
        "*" => "0.0.0.0",
        "::*" => "::",
        other => other,
    };
    let address = (host, port).to_socket_addrs()?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // IPv4 has its own socket.
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
    TcpListener::from_std(socket.into())
}

fn bind_unix(path: &PathBuf, mode: u32) -> io::Result<UnixListener> {
    use std::os::unix::fs::PermissionsExt;
    // The file may be left from a server that died. If the socket answers, another server uses it.
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another server listens there"));
    }
    match std::fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(path)?;
    if mode != 0 {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    }
    Ok(listener)
}
