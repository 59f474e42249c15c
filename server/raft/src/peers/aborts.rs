//! A process that aborts tells the other nodes, so that they send the command at fault to no further leader.
//!
//! A signal handler can neither encode nor encrypt. So each node keeps a connection to each other one that is silent
//! after its handshake, and on which the handler writes one bare byte. Invariant: that byte only makes commands
//! fail that have not run.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::{Mutex, MutexGuard};
use signal_hook::consts::SIGABRT;
use signal_hook::{SigId, flag, low_level};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::types::NodeId;

/// What the signal does, in the order of registration.
#[derive(Debug, Default)]
struct Actions {
    /// Each owns its connection.
    writes: BTreeMap<NodeId, SigId>,
    /// Ends the process, which a handled signal from outside would not.
    end: Option<SigId>,
}

/// Whom this process tells if it aborts, and which other node has last done so.
#[derive(Debug, Default)]
pub struct Aborts {
    actions: Mutex<Actions>,
    last: watch::Sender<Option<(NodeId, Instant)>>,
}

impl Aborts {
    fn actions(&self) -> MutexGuard<'_, Actions> {
        self.actions.lock()
    }

    /// Has an abort reported to a node on this connection, and closes its earlier one.
    pub fn report_to(&self, id: NodeId, connection: TcpStream) -> io::Result<()> {
        let mut actions = self.actions();
        let write = low_level::pipe::register(SIGABRT, connection)?;
        let end = flag::register_conditional_default(SIGABRT, Arc::new(AtomicBool::new(true)))?;
        for earlier in
            [actions.end.replace(end), actions.writes.insert(id, write)].into_iter().flatten()
        {
            low_level::unregister(earlier);
        }
        Ok(())
    }

    pub(super) fn forget(&self, id: NodeId) {
        self.actions().writes.remove(&id).map(low_level::unregister);
    }

    /// Notes that another node has aborted.
    pub fn note(&self, id: NodeId) {
        self.last.send_replace(Some((id, Instant::now())));
    }

    /// Whether any node has aborted since then.
    pub fn any_since(&self, since: Instant) -> bool {
        self.last.borrow().is_some_and(|(_, at)| at >= since)
    }

    /// Waits for the next abort of a node for which `matters` holds.
    pub async fn next(&self, matters: impl Fn(NodeId) -> bool) {
        let mut last = self.last.subscribe();
        while last.changed().await.is_ok() && !last.borrow().is_some_and(|(id, _)| matters(id)) {}
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::io::Read;
    use std::net::TcpListener;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use signal_hook::consts::SIGKILL;

    use super::*;

    fn overflow(depth: u64) -> u64 {
        if black_box(true) { black_box(overflow(depth + 1)) + 1 } else { depth }
    }

    #[test]
    fn only_an_abort_is_reported_and_the_process_ends_by_it() {
        const ORDER: &str = "HOLDFAST_TEST_ABORT";
        if let Some((kind, addr)) = std::env::var(ORDER).unwrap_or_default().split_once(' ') {
            let aborts = Aborts::default();
            for id in [1, 2, 1] {
                aborts.report_to(id, TcpStream::connect(addr).unwrap()).unwrap();
            }
            return match kind {
                "stack" => _ = overflow(0),
                "memory" => drop(black_box(Vec::<u8>::with_capacity(1 << 60))),
                "signal" => low_level::raise(SIGABRT).unwrap(),
                _ => low_level::raise(SIGKILL).unwrap(),
            };
        }
        for kind in ["memory", "signal", "kill", "stack"] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut child = Command::new("sh");
            child.args(["-c", r#"ulimit -c 0; exec "$0" only_an_abort_is_reported"#]);
            child.env(ORDER, format!("{kind} {}", listener.local_addr().unwrap()));
            let output = child.arg(std::env::current_exe().unwrap()).output().unwrap();
            let (signal, len) = if kind == "kill" { (SIGKILL, 0) } else { (SIGABRT, 1) };
            assert_eq!(output.status.signal(), Some(signal), "{kind}: {output:?}");
            let lens = [(); 3].map(|()| listener.accept().unwrap().0.read(&mut [0]).unwrap());
            assert_eq!(lens, [0, len, len], "{kind}");
        }
    }
}
