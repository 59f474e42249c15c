//! Cuts the link of clients just before they send a request, and judges what arrives after it heals.
//!
//! I9: a request that its client has given up neither takes a lock nor removes a later holder's. But
//! the last release of a client that has exited still arrives.

pub(super) mod client;

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use holdfast_tests::process::Process;
use holdfast_tests::wait::{is_true_within, wait_until_within};
use holdfast_tests::wire::Reply;

use super::leases::Leases;
use super::servers::node_args;
use client::{DONE, READY, Request, TTL};

/// TCP retransmits after about 3 s and 6 s. In between, a client has time to reconnect and release.
const CUT: Duration = Duration::from_millis(3700);
/// Time for two more retransmissions.
const DELIVERED_WITHIN: Duration = Duration::from_secs(30);
/// Time for a client to reconnect and release. It is far below the TTL.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);
const HOST: usize = 0;

pub(super) fn run(run: &mut Leases<'_>) {
    run.timeline.note("staged: requests on a cut link");
    let scratch = Process::new("gate");
    let gate = scratch.dir().join("open");
    let broken = Request::Break.key();
    let take = |owner| format!("LOCK.ACQUIRE {broken} {owner} {}", TTL.as_millis());
    tell_all(run, &take("first"));
    let clients: Vec<_> =
        Request::value_variants().iter().map(|it| start(run, *it, &gate)).collect();
    clients.iter().for_each(|client| client.wait_logged(READY));

    let host = usize::from(run.options.nodes) + HOST;
    run.impose(|all, _| all.isolate(host));
    fs::write(&gate, "").expect("opening the gate");
    let cut_at = Instant::now();
    clients.iter().for_each(|client| client.wait_logged(DONE));
    tell_all(run, &format!("LOCK.RELEASE {broken} first"));
    tell_all(run, &take("second"));
    sleep(CUT.saturating_sub(cut_at.elapsed()));
    run.heal();
    wait_until_within(DELIVERED_WITHIN, "the closed sockets are gone", || !has_closed_sockets(run));

    for request in Request::value_variants() {
        let key = request.key();
        let holders = || tell_all(run, &format!("EXISTS {key}"));
        if *request == Request::Break {
            if holders().iter().any(|exists| exists == "0") {
                run.timeline
                    .fail(&format!("I9: a late request has removed the next holder of {key}"));
            }
        } else if !is_true_within(RELEASED_WITHIN, || holders().iter().all(|exists| exists == "0"))
        {
            run.timeline.fail(&format!("I9: nobody holds {key}, yet it is taken"));
        }
        tell_all(run, &format!("DEL {key}"));
    }
}

fn start(run: &Leases<'_>, request: Request, gate: &Path) -> Process {
    let program = std::env::current_exe().expect("the path of this program");
    let mut command = run.machines.client_command(HOST, &program);
    command.args(["locks", "late", &request.name(), "--gate"]).arg(gate);
    let mut client = Process::new(&request.key());
    client.spawn(command.args(node_args(run.options, run.machines)));
    client
}

/// Sends a command to every server, and returns the replies.
fn tell_all(run: &Leases<'_>, line: &str) -> Vec<String> {
    let replies = run.machines.cluster.nodes.iter().map(|node| node.client().line(line));
    let text = |reply: Reply| {
        assert!(!reply.is_any_error(), "{line}: {reply:?}");
        reply.text()
    };
    replies.map(text).collect()
}

/// Whether the clients' kernel still has bytes to deliver for a connection that they have closed.
fn has_closed_sockets(run: &Leases<'_>) -> bool {
    let mut command = run.machines.client_command(HOST, Path::new("ss"));
    let output = command.args(["-Htn", "state", "fin-wait-1"]).output().expect("running ss");
    assert!(output.status.success(), "{output:?}");
    !output.stdout.is_empty()
}
