//! Detects that the client of a connection has lost access, for example because its token or its user was
//! removed, or the password was changed. A request for a project also depends on the user's permissions
//! there.

use larder_gate::AccountCheck;
use larder_team::{Caller, Team};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// The access of the client of one connection.
pub(crate) struct ConnectionAccess {
    team: Arc<Team>,
    last: Mutex<LastClient>,
    /// Notified if something changed while the client was authenticated.
    outdated: Notify,
}

/// The client of the last request. Behind a proxy, each request may come from another one.
#[derive(Default)]
struct LastClient {
    /// The access that the client needs; `None` until it is authenticated, and for a stranger.
    check: Option<AccountCheck>,
    address: Option<IpAddr>,
    /// The number of changes on which access depends, from before the client was authenticated.
    version: u64,
}

impl ConnectionAccess {
    /// Creates the access of a connection on which no user has logged in yet.
    pub(crate) fn new(team: &Arc<Team>) -> Self {
        Self { team: team.clone(), last: Mutex::default(), outdated: Notify::new() }
    }

    /// Prepares for the client of a request, which has this address. Call it before the client is
    /// authenticated.
    pub(crate) fn begin(&self, address: IpAddr) {
        let version = self.team.records().access_version();
        *self.last.lock() = LastClient { check: None, address: Some(address), version };
    }

    /// Returns the address of the client if it is not authenticated.
    pub(crate) fn stranger(&self) -> Option<IpAddr> {
        let last = self.last.lock();
        last.address.filter(|_| last.check.is_none())
    }

    /// Makes the connection depend on `check`, which holds while the client has access.
    pub(crate) fn depend_on(&self, check: AccountCheck) {
        let mut last = self.last.lock();
        last.check = Some(check);
        if self.team.records().access_version() != last.version {
            self.outdated.notify_one();
        }
    }

    /// Makes the connection depend on the credentials of `caller`.
    pub(crate) fn depend_on_caller(&self, caller: &Caller) {
        let team = self.team.clone();
        let caller = caller.clone();
        self.depend_on(AccountCheck::new(move || team.callers().is_current(&caller)));
    }

    /// Returns once the client has lost access. Changes count from this call on, also before the first poll.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + Send + '_ {
        let mut changes = self.team.records().access_changes();
        async move {
            loop {
                tokio::select! {
                    // Cannot fail: the team has the sender.
                    _ = changes.changed() => {}
                    () = self.outdated.notified() => {}
                }
                let check = self.last.lock().check.clone();
                if check.is_some_and(|check| check.check().is_err()) {
                    return;
                }
            }
        }
    }
}
