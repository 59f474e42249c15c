//! Reads requests and finds the page that answers them.
//!
//! Everything that a stranger sends is bounded: headers by length and time, bodies by length, and
//! the time in which an answer must be read.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_io_timeout::TimeoutStream;

use super::access::{self, Access, Denied};
use super::commands::Logins;
use super::page::{Page, json, text};
use super::peer::Peer;
use super::{break_lock, commands, console, events, health, load, metrics, sign_in, status};
use crate::acl::User;
use crate::net::workers::Workers;
use crate::node::Node;

/// Longest head of a request in bytes; hyper needs at least 8 KiB.
const HEAD_LEN_MAX: usize = 16 << 10;
/// Time for the head of a request. An idle connection is closed after it, too.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that reads nothing for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves a connection until it ends. The stream may be a socket, TLS on one, or any other.
pub async fn serve<S>((node, workers): (Arc<Node>, Arc<Workers>), stream: S, peer: Arc<Peer>)
where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let service = service_fn(move |request| {
        let (node, workers, peer) = (Arc::clone(&node), Arc::clone(&workers), Arc::clone(&peer));
        async move { Ok::<_, Infallible>(respond((&node, &workers), &peer, request).await) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_LEN_MAX);
    // A client may end its side once it has sent the request, as `nc -N` does.
    builder.half_close(true);
    let served = builder.serve_connection(TokioIo::new(Box::pin(stream)), service).await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection to the admin port ended");
    }
}

async fn respond(
    (node, workers): (&Arc<Node>, &Arc<Workers>),
    peer: &Arc<Peer>,
    request: Request<Incoming>,
) -> Response<Page> {
    let path = request.uri().path().to_owned();
    // The console is refused too, so that nobody types a secret into it.
    if node.settings.admin_tls_only()
        && !peer.has_tls.load(Relaxed)
        && !path.starts_with("/health/")
    {
        return text(StatusCode::FORBIDDEN, "use https://: this node has 'admin-tls-only yes'\n");
    }
    let needed = match path.as_str() {
        commands::PATH | break_lock::PATH | break_lock::OBSTACLES_PATH => Method::POST,
        _ => Method::GET,
    };
    if let Some(file) = console::find(&path) {
        return if is_method(&request, &needed) { file } else { wrong_method(&needed) };
    }
    // Pages that hold no data, and those that a probe without a secret must reach.
    let open = match path.as_str() {
        "/health/live" => health::live(),
        "/health/backup" => health::backup(node),
        "/health/leader" => health::leader(node),
        "/health/ready" => health::ready(node),
        // The users that may see the other pages are not known yet.
        _ if node.is_starting() => health::ready(node),
        sign_in::PATH => sign_in::page(node, peer, request.headers()),
        metrics::PATH
        | "/status"
        | load::PATH
        | events::PATH
        | events::LAST_PATH
        | commands::PATH
        | break_lock::PATH
        | break_lock::OBSTACLES_PATH => {
            return match access::of(node, peer, request.headers()) {
                Err(denied) => refuse(denied),
                Ok(Access::Metrics(denied)) if !only_monitors(&path, denied) => refuse(denied),
                Ok(_) if !is_method(&request, &needed) => wrong_method(&needed),
                Ok(access) => {
                    peer.is_known.store(true, Relaxed);
                    match access {
                        Access::Metrics(_) if path == metrics::PATH => metrics::page(node),
                        Access::Metrics(_) => json(StatusCode::OK, &status::of(node).await),
                        Access::User(user) => {
                            respond_to((node, workers), peer, user, request).await
                        }
                    }
                }
            };
        }
        _ => return text(StatusCode::NOT_FOUND, "there is no such page\n"),
    };
    if is_method(&request, &needed) { open } else { wrong_method(&needed) }
}

/// Whether a request that may run no commands, for this reason, still gets the page.
fn only_monitors(path: &str, denied: Denied) -> bool {
    path == metrics::PATH || path == "/status" && denied == Denied::NoClientPort
}

/// Answers a request of a user who has authenticated.
async fn respond_to(
    server @ (node, _): (&Arc<Node>, &Arc<Workers>),
    peer: &Arc<Peer>,
    user: Arc<User>,
    request: Request<Incoming>,
) -> Response<Page> {
    match request.uri().path() {
        commands::PATH => {
            // Users without a password are not protected from one who is logged in already.
            let logins =
                match user.is_unrestricted() || access::is_open(node, peer, request.headers()) {
                    true => Logins::Allowed,
                    false => Logins::Refused,
                };
            match read_json(request, commands::BODY_LEN_MAX).await {
                Ok(body) => commands::run(server, peer, (user, logins), &body).await,
                Err((status, reason)) => text(status, reason),
            }
        }
        break_lock::PATH => match read_json(request, break_lock::BODY_LEN_MAX).await {
            Ok(body) => break_lock::run(server, peer, user, &body).await,
            Err((status, reason)) => text(status, reason),
        },
        break_lock::OBSTACLES_PATH => match read_json(request, break_lock::BODY_LEN_MAX).await {
            Ok(body) => break_lock::obstacles(&user, &body),
            Err((status, reason)) => text(status, reason),
        },
        _ if !crate::commands::info::is_open_to(&user) => refuse(Denied::Forbidden),
        metrics::PATH => metrics::page(node),
        load::PATH => load::page(node, &user).await,
        events::PATH => events::open(node, peer, request.headers(), user),
        events::LAST_PATH => events::last(node, &user),
        _ => json(StatusCode::OK, &status::of(node).await),
    }
}

/// Reads the body of a request, which must say that it is JSON.
async fn read_json(
    request: Request<Incoming>,
    len_max: usize,
) -> Result<Bytes, (StatusCode, &'static str)> {
    // A page of another site can only send such a request after asking, and gets no permission.
    let kind = request.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    if !kind.is_some_and(|kind| kind.starts_with(b"application/json")) {
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, "send application/json\n"));
    }
    let body = Limited::new(request.into_body(), len_max).collect();
    match tokio::time::timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(_)) => Err((StatusCode::PAYLOAD_TOO_LARGE, "the request is too long\n")),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time\n")),
    }
}

fn is_method(request: &Request<Incoming>, needed: &Method) -> bool {
    request.method() == needed || *needed == Method::GET && request.method() == Method::HEAD
}

fn wrong_method(needed: &Method) -> Response<Page> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, format!("use {needed}\n"));
    let allowed = if *needed == Method::POST { "POST" } else { "GET, HEAD" };
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn refuse(denied: Denied) -> Response<Page> {
    let reason = format!("{}\n", denied.reason());
    if denied != Denied::Unknown {
        return text(StatusCode::FORBIDDEN, reason);
    }
    let mut response = text(StatusCode::UNAUTHORIZED, reason);
    // Not `Basic`: browsers would ask for a password themselves, before the console can.
    let scheme = HeaderValue::from_static("Bearer realm=\"holdfast\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, scheme);
    response
}
