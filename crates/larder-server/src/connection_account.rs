//! Charges the bytes of a connection to the account of the user or device that sends requests on it. `router`
//! names the user after the log-in. Until then, only the limits of the whole server apply.

use super::auth::password_events::PasswordUse;
use super::auth::refusal::Refusal;
use super::connection_access::ConnectionAccess;
use super::connection_pool::ConnectionSlot;
use crate::bandwidth::accounts::{AccountTree, LimitPair, LimitedAccount};
use crate::system::clock::tick;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The account of one connection, which is known once a request has authenticated.
pub(crate) struct ConnectionAccount {
    accounts: Arc<AccountTree>,
    state: Mutex<AccountState>,
    /// Incremented with each change of the account.
    version: AtomicUsize,
    slot: Arc<ConnectionSlot>,
    pub access: ConnectionAccess,
}

struct AccountState {
    who: Option<(String, Option<String>)>,
    /// The limits of the user. They are kept alive here while the device is charged.
    user: Option<Arc<LimitPair>>,
    limits: Arc<LimitPair>,
    /// The last use of the user's password.
    password_use: PasswordUse,
}

impl ConnectionAccount {
    /// Creates the account of the connection in `slot`, on which no user has logged in yet.
    pub(crate) fn new(
        accounts: &Arc<AccountTree>,
        slot: Arc<ConnectionSlot>,
        access: ConnectionAccess,
    ) -> Self {
        let state = AccountState {
            who: None,
            user: None,
            limits: accounts.top().clone(),
            password_use: PasswordUse::default(),
        };
        let version = AtomicUsize::new(1);
        Self { accounts: accounts.clone(), state: Mutex::new(state), version, slot, access }
    }

    /// Charges the bytes from now on to `user`, or to one of the user's devices.
    ///
    /// # Errors
    /// `Busy` if the user has too many connections.
    pub(crate) fn charge_to(&self, user: &str, device: Option<&str>) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if state.who.as_ref().is_some_and(|(of, by)| of == user && by.as_deref() == device) {
            return Ok(());
        }
        if !self.slot.belongs_to(user) {
            return Err(Refusal::Busy);
        }
        let of_user = self.accounts.limits(LimitedAccount::User(user.to_owned()), self.accounts.top());
        state.limits = match device {
            Some(id) => self.accounts.limits(LimitedAccount::Device(id.to_owned()), &of_user),
            None => of_user.clone(),
        };
        state.user = Some(of_user);
        state.who = Some((user.to_owned(), device.map(str::to_owned)));
        state.password_use = PasswordUse::default();
        self.version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns true if an event may be due because a client at `address` has sent the password of the user.
    pub(crate) fn is_password_event_due(&self, address: Option<IpAddr>) -> bool {
        self.state.lock().password_use.is_due(address, tick())
    }

    /// Marks the connection as idle while a client without a login sends the rest of its request. Returns
    /// `None` for other clients, and false if too many such requests come from the same address.
    pub(crate) fn wait_for_stranger(&self) -> Option<bool> {
        let address = self.access.stranger()?;
        // Behind a proxy, another client may have logged in on this connection before.
        self.state.lock().who = None;
        Some(self.slot.wait_for_stranger(address))
    }

    /// Marks the connection as busy again, because the whole request has arrived.
    pub(crate) fn end_wait(&self) {
        self.slot.busy();
    }

    /// Waits for `delay`. Meanwhile the connection counts as idle, so it may be closed for a new one.
    pub(crate) async fn idle_during<T>(&self, delay: impl Future<Output = T>) -> T {
        self.slot.idle();
        let done = delay.await;
        self.slot.busy();
        done
    }

    /// Returns the limits that apply, if the account changed since version `seen`, and updates `seen`.
    pub(crate) fn changed(&self, seen: &mut usize) -> Option<Arc<LimitPair>> {
        let version = self.version.load(Ordering::Acquire);
        (std::mem::replace(seen, version) != version).then(|| self.state.lock().limits.clone())
    }
}
