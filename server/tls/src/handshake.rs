//! Runs the handshakes of clients in turn, on threads that serve nobody else.
//!
//! A signature takes milliseconds. Thousands of them on the workers would hold up established clients, and the
//! heartbeats of a leader.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

/// The handshakes of one kind of port. Each kind has its own, so that a health check never waits for a crowd of clients.
#[derive(Debug)]
pub struct HandshakeQueue {
    /// The threads that may compute a step of a handshake.
    threads: Semaphore,
    /// New handshakes queue here first. Otherwise none would end before all of a crowd have begun.
    entrance: Semaphore,
}

impl Default for HandshakeQueue {
    fn default() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let half = processors.div_ceil(2);
        Self { threads: Semaphore::new(half), entrance: Semaphore::new(half) }
    }
}

/// Tells a handshake's task that its socket is ready.
#[derive(Default)]
struct Readiness(Notify);

impl Wake for Readiness {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs `handshake`, whose client has sent its first bytes.
///
/// # Errors
/// Its own, or `TimedOut` once it has waited `time_left` for the client. The wait for a thread does not count.
pub async fn shake_in_turn<S: Send + 'static>(
    queue: &'static HandshakeQueue,
    mut handshake: Pin<Box<dyn Future<Output = io::Result<S>> + Send>>,
    mut time_left: Duration,
) -> io::Result<S> {
    let readiness = Arc::<Readiness>::default();
    let mut entrance = queue.entrance.acquire().await.ok();
    loop {
        let permits = (queue.threads.acquire().await, entrance.take());
        let waker = Waker::from(Arc::clone(&readiness));
        let step = tokio::task::spawn_blocking(move || {
            let polled = handshake.as_mut().poll(&mut Context::from_waker(&waker));
            drop(permits);
            (polled, handshake)
        });
        handshake = match step.await? {
            (Poll::Ready(ended), _) => return ended,
            (Poll::Pending, handshake) => handshake,
        };
        let began = Instant::now();
        timeout(time_left, readiness.0.notified()).await?;
        time_left = time_left.checked_sub(began.elapsed()).ok_or(io::ErrorKind::TimedOut)?;
    }
}
