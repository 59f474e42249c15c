//! Ends a connection from outside, because the way that it takes has failed.
//!
//! TCP would notice that only after minutes, and after a link is back it waits for as long as the
//! link was gone.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Poll;

use futures_util::task::AtomicWaker;

/// Belongs to one connection.
#[derive(Debug, Default)]
pub struct Breaker {
    is_tripped: AtomicBool,
    /// Whether it has been written to since it was last read.
    is_unanswered: AtomicBool,
    /// How often it has been read.
    reads: AtomicU64,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Breaker {
    /// Makes all reads and writes fail, those that wait too.
    pub(crate) fn trip(&self) {
        self.is_tripped.store(true, Release);
        self.reader.wake();
        self.writer.wake();
    }

    /// Whether an answer is due.
    pub fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Relaxed)
    }

    /// Begins to watch a connection that may be lost.
    pub fn suspect(self: &Arc<Self>) -> Suspect {
        Suspect { breaker: Arc::clone(self), reads: self.reads.load(Relaxed) }
    }

    /// Reads from the connection, or opens it.
    pub(crate) async fn read<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let read = self.guard(&self.reader, work).await;
        self.is_unanswered.store(false, Relaxed);
        self.reads.fetch_add(1, Relaxed);
        read
    }

    /// Writes to the connection.
    pub(crate) async fn write(&self, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        self.is_unanswered.store(true, Relaxed);
        self.guard(&self.writer, work).await
    }

    async fn guard<T>(
        &self,
        waker: &AtomicWaker,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut work = pin!(work);
        std::future::poll_fn(|context| {
            if !self.is_tripped.load(Acquire) {
                if let Poll::Ready(done) = work.as_mut().poll(context) {
                    return Poll::Ready(done);
                }
                waker.register(context.waker());
            }
            match self.is_tripped.load(Acquire) {
                true => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
                false => Poll::Pending,
            }
        })
        .await
    }
}

/// A connection that may be lost, unless something arrives on it.
#[derive(Debug)]
#[must_use]
pub struct Suspect {
    breaker: Arc<Breaker>,
    reads: u64,
}

impl Suspect {
    /// Ends the connection if nothing has arrived since [`Breaker::suspect`].
    pub fn trip_if_silent(self) {
        if self.breaker.reads.load(Relaxed) == self.reads {
            self.breaker.trip();
        }
    }
}
