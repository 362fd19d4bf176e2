//! Handles the signals that stop a process or make it check for changes.

use larder_core::{Error, Result};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

/// The reason that a wait ended.
#[derive(PartialEq, Eq)]
pub enum WakeReason {
    /// SIGTERM or SIGINT: the process should exit.
    Stop,
    /// SIGHUP: the process should check for changes now.
    Reload,
    /// The timeout elapsed.
    Timeout,
}

/// The signals that the process handles.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Installs the signal handlers on the current tokio runtime.
    pub fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).map_err(|e| Error::io("signal handler", e));
        let terminate = listen(SignalKind::terminate())?;
        let interrupt = listen(SignalKind::interrupt())?;
        Ok(Self {
            terminate,
            interrupt,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for SIGTERM or SIGINT, ignoring SIGHUP.
    pub async fn wait_for_stop(&mut self) {
        while self.receive().await != WakeReason::Stop {}
    }

    /// Waits for a signal.
    pub async fn receive(&mut self) -> WakeReason {
        tokio::select! {
            _ = self.terminate.recv() => WakeReason::Stop,
            _ = self.interrupt.recv() => WakeReason::Stop,
            _ = self.hangup.recv() => WakeReason::Reload,
        }
    }
}

/// [`Signals`] for a thread without a runtime.
pub struct BlockingSignals {
    runtime: Runtime,
    signals: Signals,
}

impl BlockingSignals {
    /// Installs the signal handlers.
    pub fn listen() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|e| Error::io("starting a thread", e))?;
        let entered = runtime.enter();
        let signals = Signals::listen()?;
        drop(entered);
        Ok(Self { runtime, signals })
    }

    /// Waits for a signal, or until `limit` has elapsed.
    pub fn wait(&mut self, limit: Duration) -> WakeReason {
        self.runtime.block_on(async {
            timeout(limit, self.signals.receive())
                .await
                .unwrap_or(WakeReason::Timeout)
        })
    }
}
