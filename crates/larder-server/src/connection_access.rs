//! Detects that the client of a connection has lost access, for example because its token or its
//! user was removed, or the password was changed. A request for a project also depends on the
//! user's permissions there.

use larder_core::AccountCheck;
use larder_services::{Caller, Services};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// Tracks whether the client of one connection still has access.
pub(crate) struct ConnectionAccess {
    services: Arc<Services>,
    last_client: Mutex<LastClient>,
    /// Notified if access rights changed while the client was being authenticated.
    recheck_needed: Notify,
}

/// The client of the most recent request. Behind a proxy, each request may come from a different
/// client.
#[derive(Default)]
struct LastClient {
    /// Checks the access that the client needs. `None` before authentication and for anonymous
    /// clients.
    check: Option<AccountCheck>,
    address: Option<IpAddr>,
    /// The counter of changes to access rights, as read before the client was authenticated.
    access_version: u64,
}

impl ConnectionAccess {
    /// Creates the state for a connection on which no user has logged in yet.
    pub(crate) fn new(services: &Arc<Services>) -> Self {
        Self {
            services: services.clone(),
            last_client: Mutex::default(),
            recheck_needed: Notify::new(),
        }
    }

    /// Resets the state for a new request from `address`. Must be called before the client is
    /// authenticated.
    pub(crate) fn begin_request(&self, address: IpAddr) {
        let access_version = self.services.records().access_version();
        *self.last_client.lock() = LastClient {
            check: None,
            address: Some(address),
            access_version,
        };
    }

    /// Returns the address of the client if it is not authenticated.
    pub(crate) fn anonymous_address(&self) -> Option<IpAddr> {
        let last_client = self.last_client.lock();
        let is_authenticated = last_client.check.is_some();
        if is_authenticated {
            None
        } else {
            last_client.address
        }
    }

    /// Makes the connection depend on `check`, which must pass for as long as the client has
    /// access. The connection is closed once it fails.
    pub(crate) fn depend_on(&self, check: AccountCheck) {
        let mut last_client = self.last_client.lock();
        last_client.check = Some(check);
        if self.services.records().access_version() != last_client.access_version {
            self.recheck_needed.notify_one();
        }
    }

    /// Makes the connection depend on the credentials of `caller`.
    pub(crate) fn depend_on_caller(&self, caller: &Caller) {
        let services = self.services.clone();
        let caller = caller.clone();
        self.depend_on(AccountCheck::new(move || {
            services.callers().is_still_valid(&caller)
        }));
    }

    /// Resolves once the client has lost access. Changes are observed from the time of this call,
    /// even before the future is first polled.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + Send + '_ {
        let mut changes = self.services.records().access_changes();
        async move {
            loop {
                tokio::select! {
                    // Cannot fail, because `services` owns the sender.
                    _ = changes.changed() => {}
                    () = self.recheck_needed.notified() => {}
                }
                let check = self.last_client.lock().check.clone();
                if check.is_some_and(|check| check.check().is_err()) {
                    return;
                }
            }
        }
    }
}
