//! Waits for a signal or a timeout, in processes that only supervise others.

use larder_core::{Error, Result};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Why the process wakes up.
#[derive(PartialEq, Eq)]
pub enum Wake {
    /// It is to end.
    Stop,
    /// It is to look for changes now.
    Look,
    /// The time has passed.
    Time,
}

/// The signals that the process handles.
pub struct Signals {
    runtime: Runtime,
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Handles signals from now on.
    pub fn listen() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| Error::io("starting a thread", e))?;
        let listen = |kind| signal(kind).map_err(|e| Error::io("signal handler", e));
        let entered = runtime.enter();
        let terminate = listen(SignalKind::terminate())?;
        let interrupt = listen(SignalKind::interrupt())?;
        let hangup = listen(SignalKind::hangup())?;
        drop(entered);
        Ok(Self { runtime, terminate, interrupt, hangup })
    }

    /// Waits for a signal, at most for `limit`.
    pub fn wait(&mut self, limit: Duration) -> Wake {
        let Self { runtime, terminate, interrupt, hangup } = self;
        runtime.block_on(async {
            tokio::select! {
                _ = terminate.recv() => Wake::Stop,
                _ = interrupt.recv() => Wake::Stop,
                _ = hangup.recv() => Wake::Look,
                () = tokio::time::sleep(limit) => Wake::Time,
            }
        })
    }
}
