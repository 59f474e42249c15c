//! The machines as zones of a cloud, with delayed links and syncs.

use std::path::Path;
use std::process::Command;

use holdfast_tests::netns::Link;
use holdfast_tests::random::Random;
use holdfast_tests::wait::wait_until;

use crate::conditions::Conditions;
use crate::locks::Options;
use crate::locks::servers::{Storage, node_args};
use crate::machines::Machines;
use crate::timeline::Timeline;

/// A client's host.
#[derive(Clone, Copy)]
pub(super) enum Client {
    Holder,
    Successor,
}

/// What a network disk adds to a sync.
const SYNC_DELAY_MS: u64 = 1;

pub(super) struct Zones<'a> {
    pub(super) options: &'a Options,
    pub(super) timeline: &'a Timeline,
    pub(super) machines: &'a mut Machines,
    pub(super) random: Random,
}

impl Zones<'_> {
    /// Replaces the faults in force. The delays stay.
    pub(super) fn impose(&mut self, inflict: impl FnOnce(&mut Conditions)) {
        let mut fault = self.machines.healthy();
        inflict(&mut fault);
        let mut all = self.machines.healthy();
        all.set_links(|_, _| Link { delay_ms: self.options.delay_ms, ..Link::UP });
        all.nodes.iter_mut().for_each(|node| node.sync_ms = SYNC_DELAY_MS);
        all.overlay(&fault);
        self.machines.impose(all, &mut self.random);
    }

    /// Restores all links and servers.
    pub(super) fn heal(&mut self) {
        self.impose(|_| {});
        self.machines.wait_loaded(self.timeline);
        if self.options.servers == Storage::Raft {
            return self.machines.cluster.catch_up();
        }
        // No job runs between two rounds, and the next one needs every server.
        for node in &self.machines.cluster.nodes {
            wait_until("the quarantine is ended", || {
                let mut client = node.client();
                client.line("FLUSHALL").is_ok()
                    && client.line("CONFIG SET lock-quarantine no").is_ok()
            });
        }
    }

    /// A command that runs `program` on a client's host, with `args` and the names of the servers.
    pub(super) fn command(&self, client: Client, program: &Path, args: &[&str]) -> Command {
        let mut command = self.machines.client_command(client as usize, program);
        command.args(args).args(node_args(self.options, self.machines));
        command
    }
}
