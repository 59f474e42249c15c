//! Opens a connection: log-in, discovery of the server's dialect and identity, and proof that it
//! answers.

use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use tokio::time::{Instant, timeout};

use crate::net::address::{Address, Protocol, RaftState, Route};
use crate::net::connection::link::Link;
use crate::net::denial::{LinkError, refused, refuses_connection};
use crate::net::protocol::{Dialect, Reply, encode};
use crate::net::transport::Tls;

/// A provider that is silent for longer may depend on a thread that computes, as in Node.js.
const PROVIDER_TIMEOUT: Duration = Duration::from_millis(100);

/// What a handshake asks, after the log-in and before the PING.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Questions {
    None,
    DialectAndIdentity,
}

enum Failure {
    /// The connection ended instead of an answer.
    Closed(LinkError),
    Refused(LinkError),
}

impl From<Failure> for LinkError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Closed(error) | Failure::Refused(error) => error,
        }
    }
}

/// Connects, logs in, selects the database, asks for the lock commands and the server's identity and age,
/// and waits for the reply to a PING.
///
/// The PING detects a server that accepts connections but does not answer. Requests written to it
/// could take effect much later.
pub(crate) async fn greet(route: &Route, tls: Option<&Tls>) -> Result<Link, LinkError> {
    let mut link = Link::open(route, tls).await?;
    set_up(&mut link, tls, Questions::DialectAndIdentity).await?;
    Ok(link)
}

/// As [`greet`], and also for a proxy such as twemproxy, which closes the connection at any command
/// that it does not know.
pub(crate) async fn greet_server_or_proxy(
    route: &Route,
    tls: Option<&Tls>,
) -> Result<Link, LinkError> {
    let mut link = Link::open(route, tls).await?;
    let mut asked = set_up(&mut link, tls, Questions::DialectAndIdentity).await;
    if matches!(asked, Err(Failure::Closed(_))) {
        // A server that restarts closes connections too. Only a proxy does so again, on a
        // connection that has just worked.
        link = log_in(route, tls).await?;
        asked = set_up(&mut link, tls, Questions::DialectAndIdentity).await;
    }
    if matches!(asked, Err(Failure::Closed(_))) {
        link = log_in(route, tls).await?;
        link.dialect = Dialect::Plain;
        link.is_proxy = true;
        return Ok(link);
    }
    asked?;
    Ok(link)
}

/// Connects without any question about the server.
async fn log_in(route: &Route, tls: Option<&Tls>) -> Result<Link, LinkError> {
    let mut link = Link::open(route, tls).await?;
    let address = &route.address;
    let has_extras =
        address.database != 0 || address.user.is_some() || address.protocol == Protocol::Resp3;
    match set_up(&mut link, tls, Questions::None).await {
        Ok(()) => Ok(link),
        Err(Failure::Closed(why)) if has_extras => {
            Err(format!("{why}: for a proxy, name no database, user or protocol in the URL").into())
        }
        Err(failure) => Err(failure.into()),
    }
}

/// Sets the connection up with the current credentials. If their provider fails or is slow, its last
/// answer serves for as long as the server accepts it.
async fn set_up(link: &mut Link, tls: Option<&Tls>, questions: Questions) -> Result<(), Failure> {
    let address = link.route.address.clone();
    let Some(provider) = &address.provider else {
        return exchange(link, &address, questions).await;
    };
    let answer = provider.ask().shared();
    if let Some(last) = provider.last_answer()
        && !matches!(timeout(PROVIDER_TIMEOUT, answer.clone()).await, Ok(Ok(_)))
    {
        let outcome = exchange(link, &address.with_credentials(last), questions).await;
        if !matches!(outcome, Err(Failure::Refused(_))) {
            return outcome;
        }
        *link = Link::open(&link.route, tls).await.map_err(Failure::Refused)?;
    }
    let credentials = answer.await.map_err(|why| Failure::Refused(why.into()))?;
    exchange(link, &address.with_credentials(credentials), questions).await
}

/// Sends the set-up commands, and records in `link` what their replies say.
async fn exchange(link: &mut Link, address: &Address, questions: Questions) -> Result<(), Failure> {
    let mut out = BytesMut::new();
    let names = greeting(address, questions, &mut out);
    let sent_at = Instant::now();
    link.send(&mut out).await.map_err(Failure::Closed)?;
    let mut knows_dialect = true;
    for (at, name) in names.iter().copied().enumerate() {
        let reply = link.reply().await.map_err(|why| {
            if why.is_denial() {
                Failure::Refused(why)
            } else {
                Failure::Closed(format!("{why} at {name}").into())
            }
        })?;
        match (name, reply) {
            (_, Reply::Error(text)) if refuses_connection(&text) => {
                return Err(Failure::Refused(refused(name, &text)));
            }
            ("COMMAND", Reply::Error(_)) => knows_dialect = false,
            // A server that does not say who it is cannot be compared with the others.
            ("INFO" | "RAFT.CLUSTER", Reply::Error(_)) => {}
            ("INFO" | "RAFT.CLUSTER", Reply::Text(fields)) => read_fields(link, &fields),
            // A refused PING is still an answer.
            ("PING", Reply::Error(text)) if text.starts_with("NOPERM") => {}
            (_, Reply::Error(text)) => {
                let why = refused(name, &text);
                let state = if why.is_denial() && questions == Questions::DialectAndIdentity {
                    state_after(link, names.len() - at - 1).await
                } else {
                    None
                };
                return Err(Failure::Refused(weigh(why, state)));
            }
            ("COMMAND", Reply::List(rows)) if !matches!(rows.first(), Some(Reply::List(_))) => {
                link.dialect = Dialect::Plain;
            }
            _ => {}
        }
    }
    link.round_trip = sent_at.elapsed();
    if !knows_dialect {
        link.dialect = probe_dialect(link).await.map_err(Failure::Closed)?;
    }
    if link.report.has_unknown_replicas() {
        ask_for_replicas(link).await.map_err(Failure::Closed)?;
    }
    Ok(())
}

/// Asks for the replicas' states and names in one write, so that both replies show one moment. A
/// download that ended between them would be taken for a copy that is not online.
async fn ask_for_replicas(link: &mut Link) -> Result<(), LinkError> {
    let mut out = BytesMut::new();
    encode(&mut out, &[b"INFO", b"replication"]);
    encode(&mut out, &[b"CLIENT", b"LIST", b"TYPE", b"replica"]);
    link.send(&mut out).await?;
    if let (Reply::Text(info), Reply::Text(clients)) = (link.reply().await?, link.reply().await?) {
        let (info, clients) = (String::from_utf8_lossy(&info), String::from_utf8_lossy(&clients));
        link.report.read_replicas(&info, &clients);
    }
    Ok(())
}

fn read_fields(link: &mut Link, fields: &[u8]) {
    let fields = String::from_utf8_lossy(fields);
    link.identity.read(&fields);
    link.report.read(&fields);
}

/// The state of a server that has refused the set-up, and still owes `unread` replies.
async fn state_after(link: &mut Link, unread: usize) -> Option<RaftState> {
    for _ in 0..unread {
        if let Reply::Text(fields) = link.reply().await.ok()? {
            read_fields(link, &fields);
        }
    }
    link.identity.state
}

/// What a denial means if it comes from a server in this state. One that does not serve may know
/// only the users of its own files.
fn weigh(error: LinkError, state: Option<RaftState>) -> LinkError {
    match state {
        Some(RaftState::Unjoined | RaftState::Waiting) => {
            format!("{} (it does not serve yet, and may lack users)", error.why).into()
        }
        Some(RaftState::Serving) => LinkError { is_confirmed: true, ..error },
        Some(RaftState::Off) | None => error,
    }
}

/// Finds the dialect for a user who may not run COMMAND. A server looks a command up before it
/// checks arguments and permissions, so the error tells whether it has it.
async fn probe_dialect(link: &mut Link) -> Result<Dialect, LinkError> {
    Ok(match link.ask(&[b"LOCK.INFO"]).await? {
        Reply::Error(text) if text.contains("nknown command") => Dialect::Plain,
        _ => Dialect::Native,
    })
}

/// Writes the set-up commands. Returns their names in the order of the replies.
fn greeting(address: &Address, questions: Questions, out: &mut BytesMut) -> Vec<&'static str> {
    let mut names = Vec::new();
    let user = address.user.as_deref().map(str::as_bytes);
    let password = address.password.as_deref().map(str::as_bytes);
    if address.protocol == Protocol::Resp3 {
        names.push("HELLO");
        match password {
            Some(password) => {
                encode(out, &[b"HELLO", b"3", b"AUTH", user.unwrap_or(b"default"), password])
            }
            None => encode(out, &[b"HELLO", b"3"]),
        }
    } else if let Some(password) = password {
        names.push("AUTH");
        match user {
            Some(user) => encode(out, &[b"AUTH", user, password]),
            // Servers older than ACLs know only this form.
            None => encode(out, &[b"AUTH", password]),
        }
    }
    if address.database != 0 {
        names.push("SELECT");
        encode(out, &[b"SELECT", address.database.to_string().as_bytes()]);
    }
    if questions == Questions::DialectAndIdentity {
        names.extend(["COMMAND", "INFO", "INFO", "INFO", "INFO", "RAFT.CLUSTER"]);
        encode(out, &[b"COMMAND", b"INFO", b"LOCK.ACQUIRE"]);
        encode(out, &[b"INFO", b"server"]);
        encode(out, &[b"INFO", b"memory"]);
        encode(out, &[b"INFO", b"replication"]);
        encode(out, &[b"INFO", b"stats"]);
        // Holdfast answers this to every user.
        encode(out, &[b"RAFT.CLUSTER", b"IDENTIFY"]);
    }
    names.push("PING");
    encode(out, &[b"PING"]);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_counts_unless_the_server_may_lack_the_users() {
        for (state, is_final, is_confirmed) in [
            (None, true, false),
            (Some(RaftState::Off), true, false),
            (Some(RaftState::Unjoined), false, false),
            (Some(RaftState::Waiting), false, false),
            (Some(RaftState::Serving), true, true),
        ] {
            let error = weigh(refused("AUTH", "WRONGPASS"), state);
            assert!(error.why.contains("WRONGPASS"));
            let weight = (error.is_denial(), error.is_confirmed);
            assert_eq!(weight, (is_final, is_confirmed), "{state:?}");
        }
    }
}
