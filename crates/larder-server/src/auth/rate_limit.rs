//! Limits how many requests users and strangers may send.
//!
//! Users are counted by name and strangers by address, so no one can use up the allowance of another.
//! Visitors of share links have as much as users, because a shared folder may contain thousands of files.
//! Requests for files have a higher limit of their own: those over WebDAV, the calls of devices and the
//! pieces of uploads. A mount may read thousands of files a second. At that limit, requests are slowed down,
//! because many programs take a refusal for a failure of the drive. Programs on this machine do not count as
//! strangers.

use super::attempts::network;
use super::buckets::{Allowance, BucketKey, Buckets};
use super::refusal::Refusal;
use crate::counts::HttpCounts;
use crate::proxy::Client;
use crate::system::clock::tick;
use larder_policy::Tick;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Requests of one user, or of one address for one share link. A script that sends more has an error. The
/// burst equals the rate of ten seconds, here and below.
const PER_USER: Allowance = Allowance { burst: 6000.0, per_s: 600.0 };
/// Requests without a login from one address, behind which there may be an office.
const PER_ADDRESS: Allowance = Allowance { burst: 600.0, per_s: 60.0 };
/// The same for files. Some clients send each request without the password first.
const FILES_PER_ADDRESS: Allowance = Allowance { burst: 6000.0, per_s: 600.0 };
/// Default number of requests for files that a user may send in a second.
pub const FILES_PER_USER: u32 = 10_000;
/// The longest delay of a request for files. Devices take a connection for lost if an answer does not begin
/// within two seconds.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The sender of requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Sender {
    User(String),
    /// A user's requests for files, with their maximum number a second.
    FileUser(String, u32),
    /// With the id of a share link.
    Visitor(String, IpAddr),
    Stranger(IpAddr),
    FileStranger(IpAddr),
}

impl BucketKey for Sender {
    fn allowance(&self) -> Allowance {
        match self {
            Sender::User(_) | Sender::Visitor(..) => PER_USER,
            Sender::FileUser(_, per_s) => {
                let per_s = f64::from(*per_s);
                Allowance { burst: 10.0 * per_s, per_s }
            }
            Sender::Stranger(_) => PER_ADDRESS,
            Sender::FileStranger(_) => FILES_PER_ADDRESS,
        }
    }
}

/// Counts requests.
pub struct RequestRates {
    buckets: Mutex<Buckets<Sender>>,
    files_per_user: u32,
    counts: Arc<HttpCounts>,
}

impl RequestRates {
    /// Lets each user send `files_per_user` requests for files in a second. Delayed ones are added to
    /// `counts`.
    pub fn new(files_per_user: u32, counts: Arc<HttpCounts>) -> Self {
        Self { buckets: Mutex::default(), files_per_user, counts }
    }

    /// Counts a user's request for files. Over the limit, waits until the rate allows the request.
    ///
    /// # Errors
    /// `TooFast` if that would take longer than a second.
    pub(crate) async fn delay_file_user(&self, name: &str) -> Result<(), Refusal> {
        self.delay(Sender::FileUser(name.to_owned(), self.files_per_user)).await
    }

    /// Does the same for a request for files without a login.
    ///
    /// # Errors
    /// Same as [`RequestRates::delay_file_user`].
    pub(crate) async fn delay_file_stranger(&self, client: Client) -> Result<(), Refusal> {
        if client.is_local {
            return Ok(());
        }
        self.delay(Sender::FileStranger(network(client.address))).await
    }

    /// Counts any other request of a user.
    ///
    /// # Errors
    /// `TooFast` beyond the limit.
    pub(crate) fn count_user(&self, name: &str) -> Result<(), Refusal> {
        self.count(Sender::User(name.to_owned()), tick())
    }

    /// Counts a request about a share link that works.
    ///
    /// # Errors
    /// `TooFast` beyond the limit.
    pub(crate) fn count_visitor(&self, link: &str, client: Client) -> Result<(), Refusal> {
        self.count_remote(client, |address| Sender::Visitor(link.to_owned(), address))
    }

    /// Counts any other request without a login.
    ///
    /// # Errors
    /// `TooFast` beyond the limit.
    pub(crate) fn count_stranger(&self, client: Client) -> Result<(), Refusal> {
        self.count_remote(client, Sender::Stranger)
    }

    fn count_remote(&self, client: Client, sender: impl FnOnce(IpAddr) -> Sender) -> Result<(), Refusal> {
        if client.is_local { Ok(()) } else { self.count(sender(network(client.address)), tick()) }
    }

    async fn delay(&self, sender: Sender) -> Result<(), Refusal> {
        let reserved = self.buckets.lock().reserve(sender, tick(), DELAY_MAX);
        let wait = reserved.map_err(|wait| Refusal::TooFast(wait.as_secs() + 1))?;
        if !wait.is_zero() {
            self.counts.delayed.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    fn count(&self, sender: Sender, now: Tick) -> Result<(), Refusal> {
        let taken = self.buckets.lock().take(&[sender], now);
        taken.map_err(|wait| Refusal::TooFast(wait.as_secs() + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn no_sender_uses_up_the_requests_of_another() {
        let rates = RequestRates::new(20, Arc::default());
        let user = |name: &str| Sender::User(name.to_owned());
        let stranger = |n: u8| Sender::Stranger(IpAddr::from([10, 0, 0, n]));
        let count = |sender: &Sender, now| {
            let is_counted = |_: &u32| rates.count(sender.clone(), now).is_ok();
            (0..10_000).filter(is_counted).count()
        };
        let visitor = Sender::Visitor("0123".to_owned(), IpAddr::from([10, 0, 0, 1]));
        let files = Sender::FileUser("ann".to_owned(), rates.files_per_user);
        let counted = [user("ann"), files, stranger(1), visitor].map(|sender| count(&sender, Tick(0)));
        assert_eq!(counted, [6000, 200, 600, 6000]);
        assert_eq!(rates.count(user("ann"), Tick(0)), Err(Refusal::TooFast(1)));
        for other in [user("ben"), stranger(2)] {
            assert_eq!(rates.count(other, Tick(0)), Ok(()));
        }
        assert_eq!(count(&user("ann"), Tick(0).after(Duration::from_secs(1))), 600);
    }
}
