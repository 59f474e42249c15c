//! Clients of random nodes, and what they must see.
//!
//! Their transactions and scripts on lists must be strictly serializable ([`serializable`]). MGET sees each MSET
//! whole, LMOVE neither loses nor doubles an element, the tokens of a lock grow, and a renewal
//! reaches every key of its lease.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_commands::table;
use holdfast_engine::Reply;
use holdfast_engine::context::Touch;
use holdfast_engine::time::DbIndex;
use holdfast_models::serializable::{self, Failure, Transaction};
use holdfast_raft::sim::executor::{OUTSIDE, below, on, sleep_below};
use holdfast_raft::sim::network;
use holdfast_raft::types::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::cluster::Nodes;
use crate::entry::batch::Items;
use crate::{Access, Cluster, CommandResult, Completion, Reason, Refusal};

const CLIENTS: usize = 3;
const LISTS: u64 = 8;
const PILES: u64 = 4;
pub(super) const ELEMENTS: usize = 6;
const LOCKS: usize = 3;

/// Every command must be answered within this time, whatever the faults.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// With one group, a write of unknown outcome has run within this time of its error, or never does.
const LATE_WRITE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct History {
    /// The transactions of unknown outcome, each with the time by which it has settled.
    unsettled: Vec<(usize, Instant)>,
    ticks: usize,
    transactions: Vec<Transaction>,
    /// The greatest token that a client has got for each lock.
    tokens: [usize; LOCKS],
    /// The ends of the clients' tasks. Empty once they should end.
    running: Vec<oneshot::Receiver<()>>,
}

pub(super) struct Clients {
    cluster: Arc<Nodes>,
    history: Mutex<History>,
}

/// The strings and integers in a reply, in their order.
fn texts(reply: &Reply) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Integer(number) => vec![number.to_string()],
        Reply::Bulk(bytes) => vec![text(bytes)],
        Reply::Bulks(all) => all.iter().flatten().map(text).collect(),
        Reply::Array(all) => all.iter().flat_map(texts).collect(),
        Reply::Record(fields) => texts(&fields[0].1),
        _ => Vec::new(),
    }
}

pub(super) fn numbers(reply: &Reply) -> Vec<usize> {
    texts(reply).iter().map(|text| text.parse().expect("a number")).collect()
}

/// Runs a command on a random node, or several that are separated by `;` as a transaction.
pub(super) async fn send(cluster: &Nodes, lines: &str) -> Result<Reply, Failure> {
    send_to(cluster, cluster.any_id(), lines).await
}

/// As [`send`], on this node.
pub(super) async fn send_to(cluster: &Nodes, id: NodeId, lines: &str) -> Result<Reply, Failure> {
    let commands: Vec<Vec<&[u8]>> =
        lines.split(';').map(|line| line.split(' ').map(str::as_bytes).collect()).collect();
    let steps: Vec<_> = commands.iter().map(|args| (DbIndex(0), &args[..])).collect();
    let mut items = Items::default();
    match steps[..] {
        [(db, args)] => items.command(db, Touch::No, args),
        _ => items.transaction(DbIndex(0), Touch::No, &steps, &[]),
    }
    let node = cluster.running().get(&id).map(Arc::clone).ok_or(Failure::Refused)?;
    let is_read =
        matches!(steps[..], [(_, args)] if table().row_of(args).is_some_and(|row| !row.is_write()));
    let access = if is_read { Access::Read } else { Access::Write };
    let end = on(id, async move { node.router.run_one(access, items).await });
    let end = tokio::time::timeout(ANSWER_LIMIT, end);
    match end.await.unwrap_or_else(|_| panic!("node {id} does not answer {lines}")) {
        Err(_) | Ok(CommandResult::Unknown) => Err(Failure::Unknown),
        Ok(CommandResult::NotExecuted(Reason::Refused(Refusal::NoQuorum | Refusal::NotLeader))) => {
            Err(Failure::Refused)
        }
        Ok(CommandResult::Done(Completion::Command { reply: Reply::Error(error), .. })) => {
            assert!(error.text().starts_with("TRYAGAIN"), "{lines}: {error}");
            Err(Failure::Refused)
        }
        Ok(CommandResult::Done(Completion::Command { reply, .. })) => Ok(reply),
        Ok(CommandResult::Done(Completion::Transaction(Some((all, _))))) => {
            Ok(Reply::Array(all.replies))
        }
        Ok(other) => panic!("{lines}: {other:?}"),
    }
}

/// Sends commands that may run twice, until they are answered. A connection may still be broken.
pub(super) async fn insist(cluster: &Nodes, lines: &str) -> Reply {
    for _ in 0..5 {
        if let Ok(reply) = send(cluster, lines).await {
            return reply;
        }
    }
    panic!("a cluster without faults does not run {lines}")
}

fn assert_whole(values: &Reply) {
    assert_eq!(numbers(values), [numbers(values)[0]; 3], "half of an MSET");
}

fn count_piles() -> String {
    (0..PILES).map(|pile| format!("llen pile{pile}")).collect::<Vec<_>>().join(";")
}

impl Clients {
    pub(super) async fn begin(cluster: &Arc<Nodes>) -> Arc<Self> {
        Self::begin_with(cluster, 2).await
    }

    /// Clients that run only transactions and scripts on lists.
    pub(super) async fn begin_with_lists(cluster: &Arc<Nodes>) -> Arc<Self> {
        Self::begin_with(cluster, 1).await
    }

    /// One of `kinds` jobs is on lists.
    async fn begin_with(cluster: &Arc<Nodes>, kinds: u64) -> Arc<Self> {
        let fill = format!("mset a 0 b 0 c 0;del pile0;rpush pile0{}", " x".repeat(ELEMENTS));
        insist(cluster, &fill).await;
        let clients = Arc::new(Self { cluster: Arc::clone(cluster), history: Mutex::default() });
        let running = (0..CLIENTS).map(|_| on(OUTSIDE, Arc::clone(&clients).work(kinds)));
        clients.history().running = running.collect();
        clients
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("the history")
    }

    fn tick(&self) -> usize {
        let History { ticks, unsettled, transactions, .. } = &mut *self.history();
        for (nth, _) in unsettled.extract_if(.., |(_, due)| *due <= Instant::now()) {
            transactions[nth].settled = Some(*ticks);
        }
        *ticks += 1;
        *ticks - 1
    }

    async fn work(self: Arc<Self>, kinds: u64) {
        while !self.history().running.is_empty() {
            sleep_below(40).await;
            let end = if below(kinds) == 0 { self.transact().await } else { self.other().await };
            self.cluster.count(match end {
                Ok(()) => "answered",
                Err(Failure::Refused) => "refused",
                Err(Failure::Unknown) => "unknown",
            });
        }
    }

    async fn transact(&self) -> Result<(), Failure> {
        let mut one = Transaction::random(self.tick(), LISTS, below);
        let lines = if below(3) == 0 { one.script() } else { one.commands().join(";") };
        let was_late = network::with(|network| network.is_late);
        let reply = send(&self.cluster, &lines).await;
        (one.returned, one.lens) = (self.tick(), reply.as_ref().map(numbers).map_err(|why| *why));
        let mut history = self.history();
        // Work across groups goes on whenever all of them serve again.
        if reply == Err(Failure::Unknown) && self.has_always_had_one_group() {
            let is_late = was_late || network::with(|network| network.is_late);
            let delay = if is_late { network::LATE_MAX } else { Duration::ZERO };
            let nth = history.transactions.len();
            history.unsettled.push((nth, Instant::now() + LATE_WRITE_LIMIT + delay));
        }
        history.transactions.push(one);
        reply.map(drop)
    }

    fn has_always_had_one_group(&self) -> bool {
        let nodes = self.cluster.running();
        let is_whole = |node: &Arc<Cluster>| !node.home().engine().keyspace().was_divided();
        nodes.len() > self.cluster.ids().len() / 2 && nodes.values().all(is_whole)
    }

    async fn other(&self) -> Result<(), Failure> {
        let (cluster, value) = (&self.cluster, self.tick());
        match below(7) {
            0 => drop(send(cluster, &format!("mset a {value} b {value} c {value}")).await?),
            1 => assert_whole(&send(cluster, "mget a b c").await?),
            2 => {
                let line = format!("lmove pile{} pile{} left right", below(PILES), below(PILES));
                send(cluster, &line).await?;
            }
            5 => self.pop(value).await?,
            4 => self.lease(value).await?,
            3 => assert_piles(&send(cluster, &count_piles()).await?),
            _ => {
                let lock = below(LOCKS as u64) as usize;
                let before = self.history().tokens[lock];
                let granted = send(cluster, &format!("lock.acquire lock{lock} {value} 50")).await?;
                for token in numbers(&granted) {
                    assert!(token > before, "token {token} after {before}");
                    let greatest = &mut self.history().tokens[lock];
                    *greatest = token.max(*greatest);
                    cluster.count("locks");
                }
            }
        }
        Ok(())
    }

    /// Two pops at once must take both elements, and a lone one that of the first key that has any.
    async fn pop(&self, name: usize) -> Result<(), Failure> {
        let (cluster, pop) =
            (&self.cluster, format!("lmpop 3 none{name} high{name} low{name} left"));
        send(cluster, &format!("rpush high{name} 1 2;rpush low{name} 3")).await?;
        assert_eq!(texts(&send(cluster, &pop).await?)[1], "1");
        let (one, other) = tokio::join!(send(cluster, &pop), send(cluster, &pop));
        assert_eq!(
            BTreeSet::from([texts(&one?).remove(1), texts(&other?).remove(1)]),
            ["2".into(), "3".into()].into()
        );
        cluster.count("pops");
        Ok(())
    }

    async fn lease(&self, name: usize) -> Result<(), Failure> {
        const TTL_MS: usize = 600_000;
        const PAUSE_MS: usize = 100;
        let cluster = &self.cluster;
        let id = numbers(&send(cluster, &format!("lease.grant {TTL_MS}")).await?)[0];
        let keys = [format!("leased{name}"), format!("tied{name}")];
        send(cluster, &format!("set {} 1 lease {id}", keys[0])).await?;
        send(cluster, &format!("set {} 1 lease {id};get a", keys[1])).await?;
        let expiries = format!("pexpiretime {};pexpiretime {}", keys[0], keys[1]);
        let before = numbers(&send(cluster, &expiries).await?);
        tokio::time::sleep(Duration::from_millis(PAUSE_MS as u64)).await;
        let renewal = format!("lease.renew {id}{}", if below(4) == 0 { ";get none" } else { "" });
        assert_eq!(numbers(&send(cluster, &renewal).await?), [TTL_MS]);
        let after = numbers(&send(cluster, &expiries).await?);
        assert!(
            before.iter().zip(&after).all(|(before, after)| before != after),
            "{keys:?} are not renewed: {before:?}, {after:?}"
        );
        cluster.count("renewals");
        assert_eq!(send(cluster, &format!("lease.revoke {id}")).await?, Reply::Integer(1));
        assert_eq!(send(cluster, &format!("exists {}", keys.join(" "))).await?, Reply::Integer(0));
        Ok(())
    }

    /// Ends the clients, lets the cluster settle, and checks its data against their history.
    pub(super) async fn end(&self) {
        self.stop().await;
        self.cluster.settle().await;
        self.judge().await;
    }

    pub(super) async fn stop(&self) {
        let running = std::mem::take(&mut self.history().running);
        futures_util::future::join_all(running).await;
    }

    pub(super) async fn judge(&self) {
        let cluster = &self.cluster;
        for (id, node) in cluster.running().iter() {
            assert_eq!(node.groups.data_counts().differences, 0, "at node {id}");
        }
        // In one transaction, because one whose outcome is unknown may still be on its way.
        let lines: Vec<_> = (0..LISTS).map(|list| format!("lrange list{list} 0 -1")).collect();
        let Reply::Array(lists) = insist(cluster, &lines.join(";")).await else {
            panic!("no lists")
        };
        assert_whole(&insist(cluster, "mget a b c").await);
        assert_piles(&insist(cluster, &count_piles()).await);
        let keys = texts(&insist(cluster, "keys *").await);
        assert_eq!(BTreeSet::from_iter(&keys).len(), keys.len(), "two groups have one of {keys:?}");
        let (history, lists) = (self.history(), lists.iter().map(numbers).collect::<Vec<_>>());
        serializable::check(&history.transactions, &lists, history.ticks);
    }
}

fn assert_piles(lens: &Reply) {
    assert_eq!(numbers(lens).iter().sum::<usize>(), ELEMENTS, "half of an LMOVE");
}
