//! A leader that a forwarded command crashes tells the others, so that the command goes to no further leader.
//!
//! Writes are named by their ticket, and reads by their checksum.

use std::io;
use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_raft::transport::trunks::Trunks;

use super::message::Message;
use super::table::Cluster;
use crate::remote::links::{Links, Target};

pub(crate) fn name_of_reads(items: &[u8]) -> u64 {
    u64::from(crc32fast::hash(items)) + 1
}

impl Cluster {
    /// Makes this process name the forwarded command that crashes it.
    ///
    /// # Errors
    /// If the thread for that cannot be started.
    pub fn report_crashes(self: Arc<Self>) -> io::Result<()> {
        holdfast_os::crash::report_to(move |name| {
            // Memory may be damaged, so no further command may run.
            for tenure in self.replicas().iter().filter_map(|raft| raft.applied().gate.tenure()) {
                tenure.close();
            }
            // The crashed thread may be the one that carries the usual connections.
            if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build()
            {
                runtime.block_on(self.tell_crash(name));
            }
        })
    }

    async fn tell_crash(&self, name: u64) {
        let (home, request, links) =
            (&self.home, &Message::Crashed { name }.request(), &Links::default());
        let Some(running) = home.running() else { return };
        let trunks = &Trunks::new(
            home.secret().clone(),
            home.options().encryption.clone(),
            Arc::clone(&home.reach),
        );
        let others = self
            .nodes()
            .into_iter()
            .filter(|(id, _)| *id != running.id && home.answers_probes(*id));
        join_all(others.map(|(id, member)| async move {
            let (from, cluster, versions) = (running.id, running.cluster, home.versions());
            let to =
                Target { id, addr: &member.raft_addr, from, cluster, group: 0, trunks, versions };
            links.get(&to, request).await?.ask(request.clone()).await
        }))
        .await;
    }

    /// Notes that a leader has died of the commands with this name, if they are this node's.
    pub(super) fn note_crash(&self, name: u64) {
        self.map().all().for_each(|route| route.raft.tickets.suspect(name));
        self.crashed.send_replace(name);
    }

    /// Ends if these reads crash a node from now on.
    pub(crate) async fn crash_by(&self, items: &[u8]) {
        let mut names = self.crashed.subscribe();
        while names.changed().await.is_ok() && *names.borrow() != name_of_reads(items) {}
    }
}
