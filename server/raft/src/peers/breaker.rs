//! Ends a connection from outside, because the way that it takes has failed.
//!
//! TCP would notice that only after minutes, and after a link is back it waits for as long as the
//! link was gone.

use std::io;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::Poll;

use futures_util::task::AtomicWaker;

/// Belongs to one connection.
#[derive(Debug, Default)]
pub struct Breaker {
    is_tripped: AtomicBool,
    /// Whether it has been written to since it was last read.
    is_unanswered: AtomicBool,
    /// Whether it may be lost, and has not been read since.
    is_suspect: AtomicBool,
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

    /// Notes that the connection may be lost.
    pub fn suspect(&self) {
        self.is_suspect.store(true, Relaxed);
    }

    /// As [`Breaker::suspect`], if an answer is due.
    pub fn suspect_if_unanswered(&self) {
        if self.is_unanswered.load(Relaxed) {
            self.suspect();
        }
    }

    /// Takes [`Breaker::suspect`] back.
    pub fn trust(&self) {
        self.is_suspect.store(false, Relaxed);
    }

    /// Trips if nothing has arrived since [`Breaker::suspect`].
    pub fn trip_if_suspect(&self) {
        if self.is_suspect.load(Relaxed) {
            self.trip();
        }
    }

    /// Reads from the connection, or opens it.
    pub(crate) async fn read<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let read = self.guard(&self.reader, work).await;
        self.is_unanswered.store(false, Relaxed);
        self.trust();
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
