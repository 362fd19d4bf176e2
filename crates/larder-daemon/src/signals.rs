//! Waits for the signals that end a process, or make it look for changes.

use larder_core::{Error, Result};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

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
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Handles signals from now on, in the present runtime.
    pub fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).map_err(|e| Error::io("signal handler", e));
        let terminate = listen(SignalKind::terminate())?;
        let interrupt = listen(SignalKind::interrupt())?;
        Ok(Self { terminate, interrupt, hangup: listen(SignalKind::hangup())? })
    }

    /// Returns at a signal that ends the process.
    pub async fn stop(&mut self) {
        while self.receive().await != Wake::Stop {}
    }

    /// Waits for a signal.
    pub async fn receive(&mut self) -> Wake {
        tokio::select! {
            _ = self.terminate.recv() => Wake::Stop,
            _ = self.interrupt.recv() => Wake::Stop,
            _ = self.hangup.recv() => Wake::Look,
        }
    }
}

/// [`Signals`] for a thread without a runtime.
pub struct BlockingSignals {
    runtime: Runtime,
    signals: Signals,
}

impl BlockingSignals {
    /// Handles signals from now on.
    pub fn listen() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| Error::io("starting a thread", e))?;
        let entered = runtime.enter();
        let signals = Signals::listen()?;
        drop(entered);
        Ok(Self { runtime, signals })
    }

    /// Waits for a signal, at most for `limit`.
    pub fn wait(&mut self, limit: Duration) -> Wake {
        self.runtime.block_on(async { timeout(limit, self.signals.receive()).await.unwrap_or(Wake::Time) })
    }
}
