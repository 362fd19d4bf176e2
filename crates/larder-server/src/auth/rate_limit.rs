//! Rate limits requests from users and anonymous clients.
//!
//! Users are counted by name and anonymous clients by address, so nobody can use up someone else's
//! allowance. Share link visitors get the same allowance as users, because a shared folder may
//! contain thousands of files. Anonymous clients on this machine are not limited.
//!
//! File requests (WebDAV, device calls and upload parts) have a separate, higher limit, because a
//! mount may read thousands of files per second. At that limit, requests are delayed rather than
//! rejected, because many applications treat a rejection as a drive failure.

use super::buckets::{BucketKey, Buckets};
use super::login_limiter::network;
use super::rejection::Rejection;
use crate::counters::HttpCounters;
use crate::proxy::Client;
use larder_policy::Tick;
use larder_policy::token_bucket::Allowance;
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Requests from one user, or from one address to one share link. A script that sends more is
/// probably buggy.
const PER_USER: Allowance = per_second(600);
/// Anonymous requests from one address, which may be shared by a whole office.
const PER_ADDRESS: Allowance = per_second(60);
/// Anonymous file requests from one address. Some clients first send every request without
/// credentials.
const FILES_PER_ADDRESS: Allowance = per_second(600);
/// The default limit on file requests per user per second.
pub const FILES_PER_USER: u32 = 10_000;
/// The maximum delay for a file request. Devices consider a connection lost if a response does not
/// start within two seconds.
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Returns an allowance of this many requests per second, with a burst of ten seconds' worth.
const fn per_second(requests: u32) -> Allowance {
    Allowance {
        burst: 10 * requests,
        period: Duration::from_nanos(1_000_000_000 / requests as u64),
    }
}

/// The sender of requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Sender {
    User(String),
    /// A user's file requests, with their limit per second.
    UserFiles(String, u32),
    /// A visitor of the share link with this ID.
    Visitor(String, IpAddr),
    Anonymous(IpAddr),
    AnonymousFiles(IpAddr),
}

impl BucketKey for Sender {
    fn allowance(&self) -> Allowance {
        match self {
            Sender::User(_) | Sender::Visitor(..) => PER_USER,
            Sender::UserFiles(_, requests) => per_second(*requests),
            Sender::Anonymous(_) => PER_ADDRESS,
            Sender::AnonymousFiles(_) => FILES_PER_ADDRESS,
        }
    }
}

/// Enforces the request rate limits.
pub struct RateLimiter {
    buckets: Mutex<Buckets<Sender>>,
    files_per_user: u32,
    counters: Arc<HttpCounters>,
}

impl RateLimiter {
    /// Creates a limiter that allows each user `files_per_user` file requests per second. Delayed
    /// requests are recorded in `counters`.
    pub fn new(files_per_user: u32, counters: Arc<HttpCounters>) -> Self {
        Self {
            buckets: Mutex::default(),
            files_per_user,
            counters,
        }
    }

    /// Counts a user's file request. If the user is over the limit, waits until the request is
    /// allowed.
    ///
    /// # Errors
    /// `RateLimited` if the wait would exceed one second.
    pub(crate) async fn throttle_user_files(&self, name: &str) -> Result<(), Rejection> {
        self.delay(Sender::UserFiles(name.to_owned(), self.files_per_user))
            .await
    }

    /// Counts an anonymous file request, and waits if the client is over the limit.
    ///
    /// # Errors
    /// Same as [`RateLimiter::throttle_user_files`].
    pub(crate) async fn throttle_anonymous_files(&self, client: Client) -> Result<(), Rejection> {
        if client.is_local {
            return Ok(());
        }
        self.delay(Sender::AnonymousFiles(network(client.address)))
            .await
    }

    /// Counts a user's request that is not a file request.
    ///
    /// # Errors
    /// `RateLimited` if the limit is exceeded.
    pub(crate) fn count_user(&self, name: &str) -> Result<(), Rejection> {
        self.count(Sender::User(name.to_owned()), tick())
    }

    /// Counts a request to a valid share link.
    ///
    /// # Errors
    /// `RateLimited` if the limit is exceeded.
    pub(crate) fn count_visitor(&self, link: &str, client: Client) -> Result<(), Rejection> {
        self.count_unless_local(client, |address| Sender::Visitor(link.to_owned(), address))
    }

    /// Counts an anonymous request that is neither a file request nor a request to a valid share
    /// link.
    ///
    /// # Errors
    /// `RateLimited` if the limit is exceeded.
    pub(crate) fn count_anonymous(&self, client: Client) -> Result<(), Rejection> {
        self.count_unless_local(client, Sender::Anonymous)
    }

    fn count_unless_local(
        &self,
        client: Client,
        sender: impl FnOnce(IpAddr) -> Sender,
    ) -> Result<(), Rejection> {
        if client.is_local {
            Ok(())
        } else {
            self.count(sender(network(client.address)), tick())
        }
    }

    async fn delay(&self, sender: Sender) -> Result<(), Rejection> {
        let reserved = self.buckets.lock().reserve(sender, tick(), MAX_DELAY);
        let wait = reserved.map_err(rate_limited)?;
        if !wait.is_zero() {
            self.counters
                .delayed_requests
                .fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    fn count(&self, sender: Sender, now: Tick) -> Result<(), Rejection> {
        let taken = self.buckets.lock().take(&[sender], now);
        taken.map_err(rate_limited)
    }
}

fn rate_limited(wait: Duration) -> Rejection {
    // Round up, so that the client does not retry too early.
    Rejection::RateLimited(wait.as_secs() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn senders_have_separate_limits() {
        let rates = RateLimiter::new(20, Arc::default());
        let user = |name: &str| Sender::User(name.to_owned());
        let stranger = |n: u8| Sender::Anonymous(IpAddr::from([10, 0, 0, n]));
        let count = |sender: &Sender, now| {
            let is_counted = |_: &u32| rates.count(sender.clone(), now).is_ok();
            (0..10_000).filter(is_counted).count()
        };
        let visitor = Sender::Visitor("0123".to_owned(), IpAddr::from([10, 0, 0, 1]));
        let files = Sender::UserFiles("ann".to_owned(), rates.files_per_user);
        let counted =
            [user("ann"), files, stranger(1), visitor].map(|sender| count(&sender, Tick(0)));
        assert_eq!(counted, [6000, 200, 600, 6000]);
        assert_eq!(
            rates.count(user("ann"), Tick(0)),
            Err(Rejection::RateLimited(1))
        );
        for other in [user("ben"), stranger(2)] {
            assert_eq!(rates.count(other, Tick(0)), Ok(()));
        }
        assert_eq!(
            count(&user("ann"), Tick(0).after(Duration::from_secs(1))),
            600
        );
    }
}
