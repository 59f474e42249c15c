//! Catches the signals that would end the process, and leave the source paused or the target read-only.

use std::io;
use std::time::Duration;

use futures_util::future::select_all;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::tools::remote::error::RemoteError::{self, Stopped};

pub(super) struct Signals {
    caught: Vec<Signal>,
    runtime: Runtime,
}

impl Signals {
    /// SIGHUP is left alone, so that a long copy can run under `nohup`.
    pub(super) fn new() -> Result<Self, RemoteError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| uncaught(&error))?;
        let mut signals = Self { caught: Vec::new(), runtime };
        signals.catch(SignalKind::interrupt())?;
        signals.catch(SignalKind::terminate())?;
        Ok(signals)
    }

    pub(super) fn catch(&mut self, kind: SignalKind) -> Result<(), RemoteError> {
        let _entered = self.runtime.enter();
        self.caught.push(signal(kind).map_err(|error| uncaught(&error))?);
        Ok(())
    }

    /// Fails if a signal has arrived since the last call, or arrives meanwhile.
    pub(super) fn sleep(&mut self, duration: Duration) -> Result<(), RemoteError> {
        let any = select_all(self.caught.iter_mut().map(|signal| Box::pin(signal.recv())));
        match self.runtime.block_on(async { tokio::time::timeout(duration, any).await.is_ok() }) {
            true => Err(Stopped("The command was interrupted".into())),
            false => Ok(()),
        }
    }
}

fn uncaught(error: &io::Error) -> RemoteError {
    Stopped(format!("signals cannot be caught: {error}"))
}
