//! Records password use in the audit log. Failures also go to the server log, where tools such as
//! fail2ban can find them. Clients could fill the disk through either log, so events and log lines
//! are rate limited per user, link and address.
//!
//! The fail2ban filter in `docs/guide/server.md` matches the path of this module.

use super::buckets::{BucketKey, Buckets};
use super::login_limiter::{name_key, network};
use larder_policy::Tick;
use larder_policy::token_bucket::Allowance;
use larder_services::{Caller, Credentials, RequestClient, Services, ShareLink, WRONG_PASSWORD};
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Events about one user or link, from all addresses.
const ALL_EVENTS: Allowance = Allowance {
    burst: 20,
    period: Duration::from_secs(360),
};
/// Events about wrong passwords for one user or link from one address. These may come from one of
/// the user's own devices that still has an old password.
const FAILURE_EVENTS: Allowance = Allowance {
    burst: 3,
    period: Duration::from_secs(3600),
};
/// Events about correct passwords for one user from one address. The limit is low because
/// applications send their password with every request.
const SUCCESS_EVENTS: Allowance = Allowance {
    burst: 1,
    period: Duration::from_secs(3600),
};
/// Log lines about one address. This is enough for fail2ban, which bans an address after five
/// failures within ten minutes, to ban it again once the ten-minute ban has expired. Source:
/// fail2ban's jail.conf.
const LINES_PER_ADDRESS: Allowance = Allowance {
    burst: 20,
    period: Duration::from_secs(60),
};
/// Log lines about all addresses together, which amounts to about 1 MB a day.
const ALL_LINES: Allowance = Allowance {
    burst: 1000,
    period: Duration::from_secs(10),
};

/// How often a connection checks whether its client's password use should be recorded again.
const USE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Whether an event is about a correct or a wrong password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Outcome {
    Correct,
    Wrong,
}

/// The keys under which events and lines are counted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    /// Events about the user or link with this name, for either correct or wrong passwords. The
    /// address is `None` for the total over all addresses.
    Event {
        outcome: Outcome,
        name: String,
        address: Option<IpAddr>,
    },
    /// Log lines about one address, or about all addresses for `None`.
    Line(Option<IpAddr>),
}

impl BucketKey for Key {
    fn allowance(&self) -> Allowance {
        match self {
            Key::Event { address: None, .. } => ALL_EVENTS,
            Key::Event { outcome, .. } => match outcome {
                Outcome::Correct => SUCCESS_EVENTS,
                Outcome::Wrong => FAILURE_EVENTS,
            },
            Key::Line(None) => ALL_LINES,
            Key::Line(Some(_)) => LINES_PER_ADDRESS,
        }
    }
}

/// Spares a connection from consulting the event rate limit for every request. Applications send
/// the password each time, and the rate limit takes longer to check than the cached password. Holds
/// the client address and the time of the last check.
#[derive(Default)]
pub(crate) struct PasswordUse(Option<(Option<IpAddr>, Tick)>);

impl PasswordUse {
    /// Returns true if it may be time to record another event about the client at `address`. The
    /// address is compared because, behind a proxy, each request on a connection may come from a
    /// different client.
    pub(crate) fn is_due(&mut self, address: Option<IpAddr>, now: Tick) -> bool {
        if let Some((last_address, checked_at)) = self.0
            && last_address == address
            && now.since(checked_at) < USE_CHECK_INTERVAL
        {
            return false;
        }
        self.0 = Some((address, now));
        true
    }
}

/// Records events about passwords.
pub(crate) struct PasswordEvents {
    services: Arc<Services>,
    buckets: Mutex<Buckets<Key>>,
}

impl PasswordEvents {
    /// Creates a recorder that writes events to the audit log of `services`.
    pub(crate) fn new(services: Arc<Services>) -> Self {
        Self {
            services,
            buckets: Mutex::default(),
        }
    }

    /// Records that a client has sent a wrong password, or a wrong code, for the user `name`.
    pub(crate) fn record_login_failure(
        &self,
        name: &str,
        client: &Arc<RequestClient>,
        reason: &'static str,
    ) {
        self.log_rejection(client, reason);
        if self.try_acquire(&event_keys(Outcome::Wrong, name, client.address)) {
            let name = name.to_owned();
            let client = client.clone();
            self.record(move |services| {
                services
                    .accounts()
                    .audit_failed_login(&name, &client, reason)
            });
        }
    }

    /// Records that a client has sent a wrong password for a share link.
    pub(crate) fn record_share_failure(&self, link: &Arc<ShareLink>, client: &Arc<RequestClient>) {
        self.log_rejection(client, WRONG_PASSWORD);
        if self.try_acquire(&event_keys(Outcome::Wrong, &link.id, client.address)) {
            let link = link.clone();
            let client = client.clone();
            self.record(move |services| services.accounts().audit_rejected_share(&link, &client));
        }
    }

    /// Logs that the client at `address` is rate limited. This is not logged as a failure, because
    /// other clients' attempts may be the cause.
    pub(crate) fn log_rate_limited(&self, address: IpAddr, wait_s: u64) {
        if self.try_acquire(&line_keys(address)) {
            tracing::warn!(%address, wait_s, "too many wrong passwords");
        }
    }

    /// Records that an application is using its user's password. Does nothing for other callers.
    pub(crate) fn record_use(&self, caller: &Caller) {
        let (Credentials::Password(_), Some(address)) = (&caller.credentials, caller.address())
        else {
            return;
        };
        if self.try_acquire(&event_keys(Outcome::Correct, &caller.user, address)) {
            let caller = caller.clone();
            self.record(move |services| services.accounts().audit_password_use(&caller));
        }
    }

    /// Logs a failure. The user name is omitted, because it could be a mistyped password.
    fn log_rejection(&self, client: &RequestClient, reason: &str) {
        if self.try_acquire(&line_keys(client.address)) {
            let RequestClient {
                address,
                request_id,
                ..
            } = client;
            let request = request_id.as_str();
            tracing::warn!(%address, reason, request, "credentials refused");
        }
    }

    /// Returns true if the rate limits for `keys` allow another event or log line.
    fn try_acquire(&self, keys: &[Key]) -> bool {
        self.buckets.lock().take(keys, tick()).is_ok()
    }

    /// Writes an event in the background, because waiting would let response times reveal which
    /// names exist.
    fn record(&self, write_event: impl FnOnce(&Services) + Send + 'static) {
        let services = self.services.clone();
        tokio::task::spawn_blocking(move || write_event(&services));
    }
}

/// Returns the rate limit keys for an event: one for its address, and one for all addresses.
fn event_keys(outcome: Outcome, name: &str, address: IpAddr) -> [Key; 2] {
    [Some(network(address)), None].map(|address| Key::Event {
        outcome,
        name: name_key(name),
        address,
    })
}

/// Returns the keys under which a line about `address` counts.
fn line_keys(address: IpAddr) -> [Key; 2] {
    [Some(network(address)), None].map(Key::Line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(n: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, n])
    }

    #[test]
    fn audit_events_for_failures_are_rate_limited() {
        let mut buckets = Buckets::default();
        let mut fail = |n: u8, name: &str| {
            buckets
                .take(&event_keys(Outcome::Wrong, name, from(n)), Tick(0))
                .is_ok()
        };
        assert_eq!((0..5).filter(|_| fail(1, "owner")).count(), 3);
        assert_eq!(
            (2..=25).filter(|n| fail(*n, "owner")).count(),
            17,
            "the rest of ALL_EVENTS"
        );
        assert!(fail(26, "viewer"));
    }

    #[test]
    fn anonymous_clients_cannot_flood_the_server_log() {
        let mut buckets = Buckets::default();
        let mut log = |address: IpAddr, at_s: u64| {
            let now = Tick(0).after(Duration::from_secs(at_s));
            buckets.take(&line_keys(address), now).is_ok()
        };
        assert_eq!((0..100).filter(|_| log(from(1), 0)).count(), 20, "LINES");
        assert_eq!(
            (0..100).filter(|_| log(from(1), 605)).count(),
            10,
            "fail2ban can block it again"
        );
        // One request per second for a day, each from a different address.
        let count = (0..86_400u32)
            .filter(|n| log(n.to_be_bytes().into(), 605 + u64::from(*n)))
            .count();
        assert!((8640..=9640).contains(&count), "{count}: ALL_LINES");
    }

    #[test]
    fn password_use_is_recorded_once_an_hour() {
        let mut buckets = Buckets::default();
        let mut record_use = |n: u8, at_s: u64| {
            let now = Tick(0).after(Duration::from_secs(at_s));
            buckets
                .take(&event_keys(Outcome::Correct, "owner", from(n)), now)
                .is_ok()
        };
        assert_eq!((0..3600).filter(|at_s| record_use(1, *at_s)).count(), 1);
        assert!(record_use(2, 0) && record_use(1, 3601));
        let failure_result = buckets.take(&event_keys(Outcome::Wrong, "owner", from(1)), Tick(0));
        assert_eq!(failure_result, Ok(()), "failures are counted separately");
    }

    #[test]
    fn connection_checks_each_client_once_a_minute() {
        let mut last = PasswordUse::default();
        let mut is_due = |n: u8, at_s: u64| {
            let now = Tick(0).after(Duration::from_secs(at_s));
            last.is_due(Some(from(n)), now)
        };
        assert!(is_due(1, 0) && !is_due(1, 59) && is_due(1, 60));
        assert!(is_due(2, 61) && is_due(1, 62) && !is_due(1, 63));
    }
}
