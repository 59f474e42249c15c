//! Finds the master that Sentinels name, or that of the locks' slot in a Redis Cluster.

use crate::net::address::{Address, NodeKind, Route, on_any};
use crate::net::connection::handshake::greet;
use crate::net::connection::link::Link;
use crate::net::connection::settings::NodeConfig;
use crate::net::denial::{LinkError, refused};
use crate::net::protocol::{Dialect, Reply};

/// Most redirections to follow. One is enough unless the slot moves at this moment.
const MOVES_MAX: usize = 3;

/// Connects to the master that the Sentinel names.
pub(crate) async fn master(config: &NodeConfig, sentinel: &Route) -> Result<Link, LinkError> {
    let address = master_address(config, sentinel).await?;
    let mut link = greet_at(config, &address).await?;
    if let Reply::List(role) = link.ask(&[b"ROLE"]).await?
        && role.first() != Some(&Reply::Text("master".into()))
    {
        return Err(format!("{address} is not the master any more, or not yet").into());
    }
    Ok(in_safe_dialect(config, link))
}

async fn master_address(config: &NodeConfig, sentinel: &Route) -> Result<Address, LinkError> {
    let service = config.service.as_ref().ok_or("no master is named")?;
    let mut link = Link::open(sentinel, config.tls.as_ref()).await?;
    if let Some(password) = &service.password {
        let user = service.user.as_deref().unwrap_or("default");
        let login = link.ask(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?;
        if let Reply::Error(text) = login {
            return Err(refused_by_sentinel("AUTH", &text));
        }
    }
    let name = service.name.as_bytes();
    match link.ask(&[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name]).await? {
        Reply::List(place) => match place.as_slice() {
            [Reply::Text(host), Reply::Text(port)] => {
                let [host, port] = [host, port].map(|part| String::from_utf8_lossy(part));
                let place = format!("{host}:{port}");
                sentinel
                    .address
                    .at(&place)
                    .ok_or_else(|| format!("names the master {place}").into())
            }
            _ => Err("names no master".into()),
        },
        Reply::Error(text) => Err(refused_by_sentinel("SENTINEL", &text)),
        _ => Err(format!("knows no master with the name {:?}", service.name).into()),
    }
}

/// Sentinels have credentials of their own, so the usual remedy would mislead.
fn refused_by_sentinel(command: &str, error: &str) -> LinkError {
    let mut error = refused(command, error);
    if error.is_denial() {
        error.remedy = Some("check the hosts, sentinel_user and sentinel_pass in the URL");
    }
    error
}

/// Connects to the master that has the slot of the locks.
pub(crate) async fn owner_of_slot(config: &NodeConfig, member: &Route) -> Result<Link, LinkError> {
    let mut link = greet(member, config.tls.as_ref()).await?;
    for _ in 0..MOVES_MAX {
        match link.ask(&[b"GET", config.kind.key_tag().as_bytes()]).await? {
            Reply::Error(text) if text.starts_with("MOVED ") => {
                let place = text.split(' ').nth(2).unwrap_or_default();
                let address =
                    member.address.at(place).ok_or_else(|| format!("redirected: {text}"))?;
                link = greet_at(config, &address).await?;
            }
            Reply::Error(text) => return Err(refused("GET", &text)),
            _ => return Ok(in_safe_dialect(config, link)),
        }
    }
    Err("redirected too often".into())
}

async fn greet_at(config: &NodeConfig, address: &Address) -> Result<Link, LinkError> {
    let open = |route| async move { greet(&route, config.tls.as_ref()).await };
    on_any(&config.names, address, open).await
}

/// Such a node can lose its latest writes when a replica takes over. Then its counter would go
/// back, so it must not give tokens. A Raft cluster that answers as Sentinels do loses no write.
pub(crate) fn in_safe_dialect(config: &NodeConfig, mut link: Link) -> Link {
    if config.kind != NodeKind::Sentinel || !link.identity.is_raft() {
        link.dialect = Dialect::Plain;
    }
    link
}
