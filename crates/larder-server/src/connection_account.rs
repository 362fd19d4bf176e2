//! Charges a connection's traffic to the user or device that sends requests on it. `router` sets
//! the user after authentication. Until then, only the server-wide limits apply.

use super::auth::password_events::PasswordUse;
use super::auth::rejection::Rejection;
use super::connection_access::ConnectionAccess;
use super::connection_pool::{ConnectionSlot, Pause, PauseKind};
use larder_bandwidth::connection::{ConnectionLimits, NetworkPath};
use larder_bandwidth::limiter::Limiter;
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The account of one connection, which is known once a request has authenticated.
pub(crate) struct ConnectionAccount {
    pub limiter: Arc<Limiter>,
    state: Mutex<AccountState>,
    /// Incremented whenever the connection is charged to different limits.
    version: AtomicUsize,
    slot: Arc<ConnectionSlot>,
    pub access: ConnectionAccess,
}

struct AccountState {
    /// The user's name, and the ID of the device if there is one.
    charged_to: Option<(String, Option<String>)>,
    limits: ConnectionLimits,
    /// The last use of the user's password.
    password_use: PasswordUse,
    /// Set if the client may pause the current request.
    pause_kind: Option<PauseKind>,
}

impl AccountState {
    fn is_charged_to(&self, user: &str, device: Option<&str>) -> bool {
        match &self.charged_to {
            Some((current_user, current_device)) => {
                current_user == user && current_device.as_deref() == device
            }
            None => false,
        }
    }
}

/// The result of [`ConnectionAccount::begin_anonymous_wait`].
pub(crate) enum AnonymousWait {
    Started,
    /// The client is authenticated, so the connection stays busy.
    NotAnonymous,
    /// Too many unfinished requests come from the client's address.
    TooManyRequests,
}

impl ConnectionAccount {
    /// Creates the account of the connection in `slot`, on which no user has logged in yet.
    pub(crate) fn new(
        limiter: Arc<Limiter>,
        path: NetworkPath,
        slot: Arc<ConnectionSlot>,
        access: ConnectionAccess,
    ) -> Self {
        let state = AccountState {
            charged_to: None,
            limits: ConnectionLimits::anonymous(&limiter, path),
            password_use: PasswordUse::default(),
            pause_kind: None,
        };
        // Streams start at version 0, so their first call to `limits_if_changed` gets the limits.
        let version = AtomicUsize::new(1);
        Self {
            limiter,
            state: Mutex::new(state),
            version,
            slot,
            access,
        }
    }

    /// Charges the bytes from now on to `user`, or to one of the user's devices.
    ///
    /// # Errors
    /// `Busy` if the user has too many connections.
    pub(crate) fn charge_to(&self, user: &str, device: Option<&str>) -> Result<(), Rejection> {
        let mut state = self.state.lock();
        if state.is_charged_to(user, device) {
            return Ok(());
        }
        if !self.slot.assign_to(user) {
            return Err(Rejection::Busy);
        }

        self.switch_account(&mut state, user, device);
        Ok(())
    }

    /// Charges the bytes from now on to the share link or room `account`, which a guest at `client`
    /// is using.
    ///
    /// # Errors
    /// `Busy` if guests have too many connections.
    pub(crate) fn charge_to_guest(&self, account: &str, client: IpAddr) -> Result<(), Rejection> {
        // Behind a proxy, the address can change even if the account stays the same.
        let mut state = self.state.lock();
        if !self.slot.assign_to_guest(account, client) {
            return Err(Rejection::Busy);
        }

        if !state.is_charged_to(account, None) {
            self.switch_account(&mut state, account, None);
        }
        Ok(())
    }

    fn switch_account(&self, state: &mut AccountState, user: &str, device: Option<&str>) {
        state.limits = ConnectionLimits::of_user(&self.limiter, state.limits.path(), user, device);
        state.charged_to = Some((user.to_owned(), device.map(str::to_owned)));
        state.password_use = PasswordUse::default();
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Records whether the current request comes from the internet through a tunnel, which can carry
    /// several clients on one connection. Does nothing if the connection itself is from the internet.
    pub(crate) fn set_tunneled(&self, is_tunneled: bool) {
        let mut state = self.state.lock();
        let path = match state.limits.path() {
            NetworkPath::Lan if is_tunneled => NetworkPath::Tunnel,
            NetworkPath::Tunnel if !is_tunneled => NetworkPath::Lan,
            _ => return,
        };

        state.limits = match &state.charged_to {
            Some((user, device)) => {
                ConnectionLimits::of_user(&self.limiter, path, user, device.as_deref())
            }
            None => ConnectionLimits::anonymous(&self.limiter, path),
        };
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Returns true if it may be time to record another audit event for the use of the user's
    /// password by the client at `address`.
    pub(crate) fn is_password_event_due(&self, address: Option<IpAddr>) -> bool {
        self.state.lock().password_use.is_due(address, tick())
    }

    /// Marks the connection as idle while an anonymous client sends the rest of its request.
    pub(crate) fn begin_anonymous_wait(&self) -> AnonymousWait {
        let Some(address) = self.access.anonymous_address() else {
            return AnonymousWait::NotAnonymous;
        };
        // Behind a proxy, another client may have logged in on this connection before.
        self.state.lock().charged_to = None;
        if self.slot.begin_anonymous_wait(address) {
            AnonymousWait::Started
        } else {
            AnonymousWait::TooManyRequests
        }
    }

    /// Marks the connection as busy again, because the whole request has arrived.
    pub(crate) fn end_anonymous_wait(&self) {
        self.slot.busy();
    }

    /// Sets whether the client may pause the current request for longer than the client timeout.
    pub(crate) fn allow_pause(&self, kind: Option<PauseKind>) {
        self.state.lock().pause_kind = kind;
    }

    /// Returns true if the client may pause the current request.
    pub(crate) fn may_pause(&self) -> bool {
        self.state.lock().pause_kind.is_some()
    }

    /// Counts the current request as paused. Returns `None` if the connection must be closed
    /// instead.
    pub(crate) fn begin_pause(&self) -> Option<Pause> {
        let kind = self.state.lock().pause_kind?;
        self.slot.begin_pause(kind)
    }

    /// Waits for `delay`. Meanwhile the connection counts as idle, so it may be closed for a new
    /// one.
    pub(crate) async fn idle_during<T>(&self, delay: impl Future<Output = T>) -> T {
        self.slot.idle();
        let output = delay.await;
        self.slot.busy();
        output
    }

    /// Returns the limits that apply, if the account changed since version `seen_version`, and
    /// updates `seen_version`.
    pub(crate) fn limits_if_changed(&self, seen_version: &mut usize) -> Option<ConnectionLimits> {
        let version = self.version.load(Ordering::Acquire);
        if version == *seen_version {
            return None;
        }

        *seen_version = version;
        Some(self.state.lock().limits.clone())
    }
}
