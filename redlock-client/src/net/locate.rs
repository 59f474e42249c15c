//! Finds the server to talk to, where several servers are one node: the leader of a Raft cluster,
//! the master that Sentinels name, or the master of a slot in a Redis Cluster.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, timeout, timeout_at};

use crate::net::address::Address;
use crate::net::codec::{Reply, encode};
use crate::net::command::Dialect;
use crate::net::handshake::{greet, greet_server_or_proxy, refused};
use crate::net::link::Link;
use crate::net::peers::Identity;
use crate::net::settings::{NodeConfig, NodeKind};
use crate::net::stream;
use crate::owner::random_fraction;

/// Most redirections to follow. One is enough unless the slot moves at this moment.
const MOVES_MAX: usize = 3;

/// Connects to the node, or to the right one of its servers if it has several, within the connect
/// timeout.
///
/// # Errors
/// A text for people that says what went wrong. It never holds a password.
///
/// # Cancel safety
/// Dropping the future closes the connection. No state is kept.
pub(crate) async fn connect(config: &NodeConfig) -> Result<Link, String> {
    let (deadline, tls) = (Instant::now() + config.connect_timeout, config.tls.as_ref());
    let (link, identity) = match config.kind {
        // Taken for a proxy, a Holdfast server would get commands that deny its native locks.
        NodeKind::Server if config.dialect.get() == Some(Dialect::Native) => {
            before(deadline, greet(&config.addresses[0], tls)).await?
        }
        NodeKind::Server => {
            before(deadline, greet_server_or_proxy(&config.addresses[0], tls)).await?
        }
        _ => find(config, deadline).await?,
    };
    config.peers.meet(config.place, identity)?;
    config.dialect.set(link.dialect);
    Ok(link)
}

/// Asks the servers of the node in turn, starting with a random one, until one leads to a
/// connection. A slow one is not given up when the next is asked: all of them may be far away.
async fn find(config: &NodeConfig, deadline: Instant) -> Result<(Link, Identity), String> {
    let members = &config.addresses;
    // The index is in range because the fraction is below 1.
    let first = (random_fraction() * members.len() as f64) as usize;
    // A silent member must leave time for the others.
    let patience = config.connect_timeout / u32::try_from(members.len() + 1).unwrap_or(u32::MAX);
    let mut causes = Vec::new();
    let mut unasked = members.iter().cycle().skip(first).take(members.len());
    let mut searches = Vec::new();
    while causes.len() < members.len() {
        let guide = unasked.next().map(|member| Guide { config, member, patience, deadline });
        searches.extend(guide.map(|guide| Box::pin(guide.search())));
        let next_result = poll_fn(|context| {
            for index in 0..searches.len() {
                if let Poll::Ready(result) = searches[index].as_mut().poll(context) {
                    drop(searches.swap_remove(index));
                    return Poll::Ready(result);
                }
            }
            Poll::Pending
        });
        match timeout(patience, next_result).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(why)) => causes.push(why),
            Err(_) => {}
        }
    }
    Err(causes.join(", "))
}

/// One of the node's servers, which knows the way to the others.
struct Guide<'a> {
    config: &'a NodeConfig,
    member: &'a Address,
    /// How long to wait for one server before turning to another.
    patience: Duration,
    deadline: Instant,
}

impl Guide<'_> {
    async fn search(self) -> Result<(Link, Identity), String> {
        let found = match self.config.kind {
            NodeKind::Server | NodeKind::Cluster => self.leader().await,
            NodeKind::Sentinel => before(self.deadline, self.master()).await,
            NodeKind::RedisCluster => before(self.deadline, self.owner_of_slot()).await,
        };
        found.map_err(|why| format!("{}: {why}", self.member))
    }

    async fn greet(&self, address: &Address) -> Result<(Link, Identity), String> {
        greet(address, self.config.tls.as_ref()).await
    }

    /// The leader that the member names. If it names none, or one that cannot be reached from here,
    /// the member itself, because a follower forwards requests to the leader.
    async fn leader(&self) -> Result<(Link, Identity), String> {
        let began = Instant::now();
        let (mut link, identity) = before(self.deadline, self.greet(self.member)).await?;
        let fields = match before(self.deadline, ask(&mut link, &[b"RAFT.STATUS"])).await? {
            Reply::List(fields) => fields,
            Reply::Error(text) => {
                return Err(format!(
                    "not a member of a Raft cluster, or it may not be asked: {text}"
                ));
            }
            _ => Vec::new(),
        };
        // The leader may be as far away as this member.
        let leader_by = (Instant::now() + self.patience.max(began.elapsed())).min(self.deadline);
        if let Some(leader) = leader_in(&fields).and_then(|place| self.member.at(&place))
            && leader.endpoint != self.member.endpoint
            && let Ok(there) = before(leader_by, self.greet(&leader)).await
        {
            return Ok(there);
        }
        Ok((link, identity))
    }

    /// The master that the Sentinel names.
    async fn master(&self) -> Result<(Link, Identity), String> {
        let address = self.master_address().await?;
        let (mut link, identity) = self.greet(&address).await?;
        let role = ask(&mut link, &[b"ROLE"]).await?;
        if let Reply::List(role) = role
            && role.first() != Some(&Reply::Text("master".into()))
        {
            return Err(format!("{address} is not the master any more, or not yet"));
        }
        Ok((without_tokens(link), identity))
    }

    async fn master_address(&self) -> Result<Address, String> {
        let service = self.config.service.as_ref().ok_or("no master is named")?;
        let tls = self.config.tls.as_ref();
        let mut link = Link::new(stream::open(&self.member.endpoint, tls).await?);
        if let Some(password) = &service.password {
            let user = service.user.as_deref().unwrap_or("default");
            let login = ask(&mut link, &[b"AUTH", user.as_bytes(), password.as_bytes()]).await?;
            if let Reply::Error(text) = login {
                return Err(refused("AUTH", &text));
            }
        }
        let name = service.name.as_bytes();
        match ask(&mut link, &[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name]).await? {
            Reply::List(place) => match place.as_slice() {
                [Reply::Text(host), Reply::Text(port)] => {
                    let [host, port] = [host, port].map(|part| String::from_utf8_lossy(part));
                    let place = format!("{host}:{port}");
                    self.member.at(&place).ok_or_else(|| format!("names the master {place}"))
                }
                _ => Err("names no master".to_owned()),
            },
            Reply::Error(text) => Err(format!("does not name the master: {text}")),
            _ => Err(format!("knows no master with the name {:?}", service.name)),
        }
    }

    /// The master that has the slot of the locks.
    async fn owner_of_slot(&self) -> Result<(Link, Identity), String> {
        let (mut link, mut identity) = self.greet(self.member).await?;
        let tag = self.config.kind.key_tag();
        for _ in 0..MOVES_MAX {
            match ask(&mut link, &[b"GET", tag.as_bytes()]).await? {
                Reply::Error(text) if text.starts_with("MOVED ") => {
                    let place = text.split(' ').nth(2).unwrap_or_default();
                    let address =
                        self.member.at(place).ok_or_else(|| format!("redirected: {text}"))?;
                    (link, identity) = self.greet(&address).await?;
                }
                Reply::Error(text) => return Err(text),
                _ => return Ok((without_tokens(link), identity)),
            }
        }
        Err("redirected too often".to_owned())
    }
}

async fn before<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout_at(deadline, work)
        .await
        .unwrap_or_else(|_| Err("no answer in time (connect_timeout)".to_owned()))
}

/// The field `leader` in a reply of RAFT.STATUS: `host:port`, or empty if there is no leader.
fn leader_in(fields: &[Reply]) -> Option<String> {
    fields.chunks_exact(2).find_map(|pair| match (&pair[0], &pair[1]) {
        (Reply::Text(name), Reply::Text(place))
            if name.as_ref() == b"leader" && !place.is_empty() =>
        {
            String::from_utf8(place.to_vec()).ok()
        }
        _ => None,
    })
}

/// Such a node can lose its latest writes when a replica takes over. Then its counter would go
/// back, so it must not give tokens, whatever the server is.
fn without_tokens(mut link: Link) -> Link {
    link.dialect = Dialect::Plain;
    link
}

async fn ask(link: &mut Link, command: &[&[u8]]) -> Result<Reply, String> {
    let mut out = BytesMut::new();
    encode(&mut out, command);
    link.send(&mut out).await?;
    link.reply().await
}
