//! The HTTP client under `object_store`. It keeps a silent connection from holding up a request.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use holdfast_alloc::buffers::Buffer;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use tokio::time::timeout;
use tokio_rustls::rustls::crypto::ring;

/// A request without an answer is sent again after this time, plus a second for each MiB of its body. The delay then
/// doubles. The first attempt goes on, so a slow link gets through, too. All of our requests may arrive twice.
const HEDGE_AFTER: Duration = Duration::from_secs(2);
/// An answer that has begun may pause for this long.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Told why a request will be repeated.
pub type OnRetry = fn(&str);

#[derive(Debug, Clone)]
pub(crate) struct Connector {
    on_retry: Option<OnRetry>,
    has_answered: Arc<AtomicBool>,
}

impl Connector {
    pub(crate) fn new(on_retry: Option<OnRetry>) -> Self {
        Self { on_retry, has_answered: Arc::default() }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // reqwest takes its cryptography from the process. An error means that it is already there.
        #[expect(deprecated, reason = "rustls prefers aws-lc, which is much harder to build")]
        let _ = ring::default_provider().install_default();
        let mut options = options.clone();
        if rustls_native_certs::load_native_certs().certs.is_empty() {
            // Otherwise reqwest would refuse even plain HTTP.
            options = options.with_no_system_certificates(true);
        }
        let client = ReqwestConnector::default().connect(&options)?;
        Ok(HttpClient::new(Hedged { client, connector: self.clone() }))
    }
}

#[derive(Debug)]
struct Hedged {
    client: HttpClient,
    connector: Connector,
}

impl Hedged {
    async fn whole_answer(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut delay =
            HEDGE_AFTER + Duration::from_secs(request.body().content_length() as u64 >> 20);
        // The answer to HEAD has the length of an object, but no body.
        let has_body = request.method() != "HEAD";
        let mut attempts = FuturesUnordered::new();
        let (head, body) = loop {
            attempts.push(self.client.execute(request.clone()));
            if let Ok(Some(answer)) = timeout(delay, attempts.next()).await {
                break answer?.into_parts();
            }
            delay *= 2;
        };
        drop(attempts);
        self.connector.has_answered.store(true, Relaxed);
        let mut pieces = body.bytes_stream();
        let mut body = Buffer::Backup.vec(Vec::new);
        let len =
            head.headers.get("content-length").and_then(|len| len.to_str().ok()?.parse().ok());
        if has_body && let Some(len) = len {
            // A length that cannot be right fails below, when the bytes do not come.
            let _ = body.edit(|bytes| bytes.try_reserve_exact(len));
        }
        let silent =
            |_| HttpError::new(HttpErrorKind::Timeout, io::Error::from(io::ErrorKind::TimedOut));
        while let Some(piece) = timeout(PAUSE_MAX, pieces.next()).await.map_err(silent)? {
            let piece = piece?;
            body.edit(|bytes| bytes.extend_from_slice(&piece));
        }
        Ok(HttpResponse::from_parts(head, Bytes::from_owner(body).into()))
    }
}

impl HttpService for Hedged {
    fn call<'own: 'call, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        Self: 'call,
    {
        Box::pin(async move {
            let tell = self.connector.on_retry.unwrap_or(|_| {});
            // The kind of an error decides whether `object_store` tries again.
            match self.whole_answer(request).await {
                // Probably the address is wrong.
                Err(error) if !self.connector.has_answered.load(Relaxed) => {
                    Err(HttpError::new(HttpErrorKind::Unknown, error))
                }
                Err(error) => {
                    tell(&error.to_string());
                    Err(HttpError::new(HttpErrorKind::Request, error))
                }
                Ok(answer) => {
                    if matches!(answer.status().as_u16(), 408 | 429 | 500..) {
                        tell(&answer.status().to_string());
                    }
                    Ok(answer)
                }
            }
        })
    }
}
