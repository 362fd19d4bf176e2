//! Records what clients do with passwords: in the audit log, and for failures also in the log of the server,
//! where programs such as fail2ban find them. Strangers and programs could fill the disk with both, so each
//! user, link and address gets only some events and lines.

use super::attempts::{compared, network};
use super::buckets::{Allowance, BucketKey, Buckets};
use crate::system::clock::tick;
use larder_policy::Tick;
use larder_team::{Caller, Proof, RequestClient, ShareLink, Team, WRONG_PASSWORD};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The target of the lines about failures. The filters of fail2ban that operators have installed name it.
const LOG_TARGET: &str = "larder::http::auth::password_events";

/// Events about one user or link, from all addresses.
const ALL: Allowance = Allowance { burst: 20.0, per_s: 1.0 / 360.0 };
/// Wrong passwords from one address, which may be a device of the user with an old password.
const WRONG: Allowance = Allowance { burst: 3.0, per_s: 1.0 / 3600.0 };
/// Right passwords from one address: a program sends its password with each request.
const RIGHT: Allowance = Allowance { burst: 1.0, per_s: 1.0 / 3600.0 };
/// Lines of the log about one address: enough for fail2ban, which blocks an address after five within ten
/// minutes, and again after the ten minutes for which it is blocked. Source: jail.conf of fail2ban.
const LINES: Allowance = Allowance { burst: 20.0, per_s: 1.0 / 60.0 };
/// Lines of the log about all addresses together: about 1 MB a day.
const ALL_LINES: Allowance = Allowance { burst: 1000.0, per_s: 1.0 / 10.0 };

/// Interval at which a connection checks whether another event about its client is due.
const USE_PAUSE: Duration = Duration::from_secs(60);

/// The keys under which events and lines are counted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    /// Events about the user or link with this name, for a right or a wrong password. The address is `None`
    /// for all together.
    Event { is_right: bool, name: String, address: Option<IpAddr> },
    /// Lines about an address, or `None` for all together.
    Line(Option<IpAddr>),
}

impl BucketKey for Key {
    fn allowance(&self) -> Allowance {
        match self {
            Key::Event { address: None, .. } => ALL,
            Key::Event { is_right, .. } if *is_right => RIGHT,
            Key::Event { .. } => WRONG,
            Key::Line(None) => ALL_LINES,
            Key::Line(Some(_)) => LINES,
        }
    }
}

/// The last client that was counted on a connection because it sent a password. Programs send the password
/// with each request, and to count each of these takes longer than to check the password.
#[derive(Default)]
pub(crate) struct PasswordUse(Option<(Option<IpAddr>, Tick)>);

impl PasswordUse {
    /// Returns true if an event about a client at `address` may be due. Behind a proxy, each request may come
    /// from another client.
    pub(crate) fn is_due(&mut self, address: Option<IpAddr>, now: Tick) -> bool {
        let is_recent = self.0.is_some_and(|(last, at)| last == address && now.since(at) < USE_PAUSE);
        if !is_recent {
            self.0 = Some((address, now));
        }
        !is_recent
    }
}

/// Records events about passwords.
pub(crate) struct PasswordEvents {
    team: Arc<Team>,
    buckets: Mutex<Buckets<Key>>,
}

impl PasswordEvents {
    /// Records events in the audit log of `team`.
    pub(crate) fn new(team: Arc<Team>) -> Self {
        Self { team, buckets: Mutex::default() }
    }

    /// Records that a client has sent a wrong password, or a wrong code, for the user `name`.
    pub(crate) fn failed(&self, name: &str, client: &Arc<RequestClient>, reason: &'static str) {
        self.log_refusal(client, reason);
        if self.take(&events(false, name, client.address)) {
            let name = name.to_owned();
            let client = client.clone();
            self.record(move |team| team.accounts().note_failed_login(&name, &client, reason));
        }
    }

    /// Records that a client has sent a wrong password for a share link.
    pub(crate) fn refused(&self, link: &Arc<ShareLink>, client: &Arc<RequestClient>) {
        self.log_refusal(client, WRONG_PASSWORD);
        if self.take(&events(false, &link.id, client.address)) {
            let link = link.clone();
            let client = client.clone();
            self.record(move |team| team.accounts().note_refused_share(&link, &client));
        }
    }

    /// Logs that the client at `address` has to wait for its next attempt. Attempts of others may be the
    /// reason, so this line is not about a failure.
    pub(crate) fn exhausted(&self, address: IpAddr, wait_s: u64) {
        if self.take(&lines(address)) {
            tracing::warn!(target: LOG_TARGET, %address, wait_s, "too many wrong passwords");
        }
    }

    /// Records that a program uses the password of its user. Other callers cause no event.
    pub(crate) fn used(&self, caller: &Caller) {
        let (Proof::Password(_), Some(address)) = (&caller.proof, caller.address()) else { return };
        if self.take(&events(true, &caller.user, address)) {
            let caller = caller.clone();
            self.record(move |team| team.accounts().note_password_use(&caller));
        }
    }

    /// Logs a failure. The name stays out of the log: it may be a password.
    fn log_refusal(&self, client: &RequestClient, reason: &str) {
        if self.take(&lines(client.address)) {
            let RequestClient { address, request, .. } = client;
            let request = request.as_str();
            tracing::warn!(target: LOG_TARGET, %address, reason, request, "credentials refused");
        }
    }

    /// Returns true if there is room for an event or a line that counts under `keys`.
    fn take(&self, keys: &[Key]) -> bool {
        self.buckets.lock().take(keys, tick()).is_ok()
    }

    /// Writes an event without waiting for it: the time of an answer would reveal which names exist.
    fn record(&self, note: impl FnOnce(&Team) + Send + 'static) {
        let team = self.team.clone();
        tokio::task::spawn_blocking(move || note(&team));
    }
}

/// Returns what an event counts under. `is_right` is true for a right password.
fn events(is_right: bool, name: &str, address: IpAddr) -> [Key; 2] {
    [Some(network(address)), None].map(|address| Key::Event { is_right, name: compared(name), address })
}

/// Returns the keys under which a line about `address` counts.
fn lines(address: IpAddr) -> [Key; 2] {
    [Some(network(address)), None].map(Key::Line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(n: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, n])
    }

    #[test]
    fn the_audit_log_gets_only_some_failures() {
        let mut buckets = Buckets::default();
        let mut fail = |n: u8, name: &str| buckets.take(&events(false, name, from(n)), Tick(0)).is_ok();
        assert_eq!((0..5).filter(|_| fail(1, "owner")).count(), 3, "WRONG");
        assert_eq!((2..=25).filter(|n| fail(*n, "owner")).count(), 17, "the rest of ALL");
        assert!(fail(26, "viewer"));
    }

    #[test]
    fn no_stranger_fills_the_log_of_the_server() {
        let mut buckets = Buckets::default();
        let mut log = |address: IpAddr, at_s: u64| {
            let now = Tick(0).after(Duration::from_secs(at_s));
            buckets.take(&lines(address), now).is_ok()
        };
        assert_eq!((0..100).filter(|_| log(from(1), 0)).count(), 20, "LINES");
        assert_eq!((0..100).filter(|_| log(from(1), 605)).count(), 10, "fail2ban can block it again");
        // A day with a request from another address in each second.
        let count = (0..86_400u32).filter(|n| log(n.to_be_bytes().into(), 605 + u64::from(*n))).count();
        assert!((8640..=9640).contains(&count), "{count}: ALL_LINES");
    }

    #[test]
    fn a_program_with_a_password_is_recorded_once_an_hour() {
        let mut buckets = Buckets::default();
        let mut used = |n: u8, at_s: u64| {
            let now = Tick(0).after(Duration::from_secs(at_s));
            buckets.take(&events(true, "owner", from(n)), now).is_ok()
        };
        assert_eq!((0..3600).filter(|at_s| used(1, *at_s)).count(), 1);
        assert!(used(2, 0) && used(1, 3601));
        let failed = buckets.take(&events(false, "owner", from(1)), Tick(0));
        assert_eq!(failed, Ok(()), "failures are counted by themselves");
    }

    #[test]
    fn a_connection_asks_once_a_minute_for_each_client() {
        let mut last = PasswordUse::default();
        let mut is_due = |n: u8, at_s: u64| {
            let now = Tick(0).after(Duration::from_secs(at_s));
            last.is_due(Some(from(n)), now)
        };
        assert!(is_due(1, 0) && !is_due(1, 59) && is_due(1, 60));
        assert!(is_due(2, 61) && is_due(1, 62) && !is_due(1, 63));
    }
}
