//! Applies a device's [`Gate`] to the calls that carry content.

use larder_core::Result;
use larder_device_proto::Cancel;
use larder_policy::{Direction, Gate};
use tokio::sync::watch;

/// A device's gate, and how one client passes it. The default is always open.
#[derive(Clone)]
pub(crate) struct ClientGate {
    pub(crate) state: watch::Receiver<Gate>,
    /// True if the client serves a command that the user is waiting for.
    pub(crate) is_explicit: bool,
    /// True if held calls wait instead of failing.
    pub(crate) waits: bool,
}

impl Default for ClientGate {
    fn default() -> Self {
        Self {
            state: watch::Sender::default().subscribe(),
            is_explicit: false,
            waits: false,
        }
    }
}

impl ClientGate {
    /// Returns the same gate for a client whose calls fail while they are held.
    pub(crate) fn without_waiting(&self) -> Self {
        Self {
            waits: false,
            ..self.clone()
        }
    }

    /// Fails if content may not move now. `call` says whether an application is waiting for it.
    pub(crate) fn check(&self, direction: Direction, call: Option<&Cancel>) -> Result<()> {
        let is_explicit = self.is_explicit || call.is_some_and(Cancel::is_urgent);
        match self.state.borrow().hold(direction, is_explicit) {
            Some(hold) => Err(hold.error()),
            None => Ok(()),
        }
    }

    /// Waits until the gate differs from its state at the time of this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut state = self.state.clone();
        state.mark_unchanged();
        async move {
            // A gate without a sender never changes.
            if state.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Runs `work`, and aborts it as soon as [`ClientGate::check`] fails.
    pub(crate) async fn guard<T>(
        &self,
        direction: Direction,
        call: Option<&Cancel>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            let changed = self.changed();
            self.check(direction, call)?;
            tokio::select! {
                biased;
                () = changed => {}
                result = &mut work => return result,
            }
        }
    }
}
