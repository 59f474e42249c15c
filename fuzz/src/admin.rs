//! Requests to the admin port: whatever arrives, the server answers in HTTP or closes the
//! connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast::admin_port::{Peer, serve};
use holdfast::net::workers::Workers;
use holdfast::node::Node;
use holdfast_config::{Config, Request};
use holdfast_store::claim::Claims;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

/// The commands that requests may run: none that writes a file or ends the process.
const RULES: [&str; 8] = ["--user", "default", "on", "nopass", "~*", "-@all", "+ping", "+info"];
/// A request that takes longer hangs.
const PATIENCE: Duration = Duration::from_secs(20);

fn begin() -> (Runtime, Arc<Node>, Arc<Workers>) {
    holdfast::commands::table::install();
    let args = ["holdfast-server"].iter().chain(&RULES).copied();
    let Ok(Request::Serve(config)) = Config::from_args(args) else { panic!("valid arguments") };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let node = holdfast::lifecycle::node(*config, Claims::default());
    holdfast::acl::file::begin(&node.acl, &node.config, &node.settings.dir()).expect("valid rules");
    let runtime = runtime.expect("a runtime");
    let workers = Arc::new(Workers::alone(runtime.handle().clone()));
    (runtime, node, workers)
}

/// `data` is everything that a client sends.
pub fn run(data: &[u8]) {
    static SERVER: OnceLock<(Runtime, Arc<Node>, Arc<Workers>)> = OnceLock::new();
    let (runtime, node, workers) = SERVER.get_or_init(begin);
    // This page does not end by itself.
    if data.windows(7).any(|part| part == b"/events") {
        return;
    }
    let (mut near, far) = tokio::io::duplex(64 << 10);
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    let peer = Arc::new(Peer::new(addr, String::new()));
    let mut answer = Vec::new();
    let talk = async {
        // The server may close before it has read everything.
        let _ = near.write_all(data).await;
        let _ = near.shutdown().await;
        let _ = near.read_to_end(&mut answer).await;
    };
    let server = (Arc::clone(node), Arc::clone(workers));
    let both = async { tokio::join!(serve(server, far, peer), talk) };
    let ended = runtime.block_on(async { tokio::time::timeout(PATIENCE, both).await });
    assert!(ended.is_ok(), "the request hangs");
    // A request in HTTP 1.0 gets its answer in 1.0.
    let is_http = [&b"HTTP/1.1 "[..], b"HTTP/1.0 "].iter().any(|start| answer.starts_with(start));
    assert!(answer.is_empty() || is_http, "{}", answer[..answer.len().min(200)].escape_ascii());
}
