//! Limits how often a password can be tried, with token buckets for each address and each user name.
//!
//! Pure: time is an argument. A right password returns its token, so only wrong ones count. Once a user has
//! logged in from an address, attempts for this user from there no longer use the bucket of the name. After a
//! restart, the caller finds these addresses in the audit log. If a bucket is empty, each address still has a
//! few attempts for each name, so that an attacker cannot lock users out.

use super::buckets::{Allowance, BucketKey, Buckets};
use larder_policy::Tick;
use std::collections::HashSet;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// Wrong attempts from one address.
const PER_ADDRESS: Allowance = Allowance { burst: 10.0, per_s: 1.0 / 6.0 };
/// Wrong attempts from all networks of an IPv6 site, except those for a user who has logged in from the same
/// network before. A site may have 65,536 networks, and each attempt costs a hash.
const PER_SITE: Allowance = Allowance { burst: 50.0, per_s: 1.0 };
/// Wrong attempts for one user name, from all addresses.
const PER_USER: Allowance = Allowance { burst: 30.0, per_s: 1.0 / 3.0 };
/// The allowance after those are used up: further wrong attempts for one name from one address.
const LATE: Allowance = Allowance { burst: 2.0, per_s: 1.0 / 60.0 };
/// The same from one address for all names, unless this user has logged in from there before.
const LATE_PER_ADDRESS: Allowance = Allowance { burst: 10.0, per_s: 1.0 / 2.0 };
/// The same for one name from all addresses, with the same exception.
const LATE_PER_USER: Allowance = Allowance { burst: 10.0, per_s: 1.0 / 30.0 };
/// Wrong codes after the right password, for one user. Three of a million codes are valid at a time, so a
/// thief of the password needs 26 years for an even chance.
const CODES: Allowance = Allowance { burst: 10.0, per_s: 1.0 / 3600.0 };
/// Maximum number of remembered pairs of user and address. Beyond it all are dropped.
const KNOWN_LOGINS_MAX: usize = 10_000;
/// Number of characters of a name that are compared.
const NAME_LETTERS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    Address(IpAddr),
    Site(IpAddr),
    User(String),
    Late(IpAddr, String),
    LateOfAddress(IpAddr),
    LateOfUser(String),
    /// The address is `None` for all from which the user has not logged in.
    Code(Option<IpAddr>, String),
}

impl BucketKey for Key {
    fn allowance(&self) -> Allowance {
        match self {
            Key::Address(_) => PER_ADDRESS,
            Key::Site(_) => PER_SITE,
            Key::User(_) => PER_USER,
            Key::Late(..) => LATE,
            Key::LateOfAddress(_) => LATE_PER_ADDRESS,
            Key::LateOfUser(_) => LATE_PER_USER,
            Key::Code(..) => CODES,
        }
    }
}

/// Counts attempts.
#[derive(Default)]
pub(crate) struct Attempts {
    buckets: Buckets<Key>,
    /// Addresses, with the users who have logged in from there.
    known_logins: HashSet<(IpAddr, String)>,
    /// Users whose earlier log-ins were requested.
    recalled: HashSet<String>,
}

/// An attempt that was counted.
#[derive(Debug)]
#[must_use = "return the attempt if the password is correct"]
pub(crate) struct Attempt {
    address: IpAddr,
    user: String,
    /// True if the user has logged in from this address before.
    pub is_of_known: bool,
    keys: Vec<Key>,
}

impl Attempt {
    /// Returns the name of the queue in which it waits: the site and the user. So the log-ins of a user wait
    /// only for attempts from the same site.
    pub(crate) fn queue(&self) -> String {
        format!("{} {}", site(self.address), self.user)
    }
}

impl Attempts {
    /// Counts an attempt.
    ///
    /// # Errors
    /// The time to wait before the next attempt; nothing was counted.
    pub(crate) fn take(&mut self, address: IpAddr, user: &str, now: Tick) -> Result<Attempt, Duration> {
        let address = network(address);
        let user = compared(user);
        let is_of_known = self.known_logins.contains(&(address, user.clone()));
        let mut keys = vec![Key::Address(address)];
        let mut late = vec![Key::Late(address, user.clone())];
        if !is_of_known {
            let site = Key::Site(site(address));
            keys.extend([Key::User(user.clone()), site.clone()]);
            late.extend([Key::LateOfAddress(address), Key::LateOfUser(user.clone()), site]);
        }
        let keys = match self.buckets.take(&keys, now) {
            Ok(()) => keys,
            Err(wait) => {
                self.buckets.take(&late, now).map_err(|_| wait)?;
                late
            }
        };
        Ok(Attempt { address, user, is_of_known, keys })
    }

    /// Also counts a code, which came with the right password. A code is short, so there are far fewer
    /// attempts.
    ///
    /// # Errors
    /// The time to wait before the next code; it was not counted.
    pub(crate) fn take_code(&mut self, taken: &mut Attempt, now: Tick) -> Result<(), Duration> {
        let Attempt { address, user, is_of_known, keys } = taken;
        let key = Key::Code(is_of_known.then_some(*address), user.clone());
        self.buckets.take(std::slice::from_ref(&key), now)?;
        keys.push(key);
        Ok(())
    }

    /// Returns the tokens of an attempt that ended without a result about the password.
    pub(crate) fn give_back(&mut self, taken: Attempt, now: Tick) {
        self.buckets.give_back(taken.keys, now);
    }

    /// Returns the tokens of an attempt with the right password, and remembers the address.
    pub(crate) fn succeeded(&mut self, taken: Attempt, now: Tick) {
        self.remember(taken.address, taken.user.clone());
        self.give_back(taken, now);
    }

    /// Returns true if the caller should pass the earlier log-ins of a user to [`Attempts::recall`]. That is
    /// so once for each user, unless that fails.
    pub(crate) fn needs_recall(&mut self, user: &str) -> bool {
        if self.recalled.len() >= KNOWN_LOGINS_MAX {
            self.recalled.clear();
        }
        self.recalled.insert(compared(user))
    }

    /// Lets a later attempt ask for the earlier log-ins of a user again, because they could not be read.
    pub(crate) fn recall_failed(&mut self, user: &str) {
        self.recalled.remove(&compared(user));
    }

    /// Remembers addresses from which a user has logged in before.
    pub(crate) fn recall(&mut self, user: &str, addresses: Vec<IpAddr>) {
        addresses.into_iter().for_each(|address| self.remember(network(address), compared(user)));
    }

    fn remember(&mut self, address: IpAddr, user: String) {
        if self.known_logins.len() >= KNOWN_LOGINS_MAX {
            self.known_logins.clear();
            self.recalled.clear();
        }
        self.known_logins.insert((address, user));
    }
}

/// Returns the part of a name that counts. Strangers send names of any length.
pub(crate) fn compared(name: &str) -> String {
    name.chars().take(NAME_LETTERS).collect()
}

/// Returns the network that an address counts as. An IPv6 user can choose any address in a /64, so that
/// counts as one.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    prefix(address, 64)
}

/// Returns the site that an address counts as, besides its network. An IPv6 provider may give a customer a
/// /48. Source: RFC 6177.
pub(crate) fn site(address: IpAddr) -> IpAddr {
    prefix(address, 48)
}

/// Returns an IPv4 address, or the first `length_bits` of an IPv6 address.
fn prefix(address: IpAddr, length_bits: u32) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & !(u128::MAX >> length_bits))),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// Makes attempts until none is left, and returns their number.
    fn use_up(attempts: &mut Attempts, address: IpAddr, user: &str) -> usize {
        (0..1000).take_while(|_| attempts.take(address, user, Tick(0)).is_ok()).count()
    }

    fn from(n: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, n])
    }

    #[test]
    fn wrong_tries_run_out_and_come_back_with_time() {
        let mut attempts = Attempts::default();
        assert_eq!(use_up(&mut attempts, HOME, "admin"), 12, "PER_ADDRESS and LATE");
        let wait = attempts.take(HOME, "admin", Tick(0)).expect_err("no attempt is left");
        assert!(wait <= Duration::from_secs(6), "{wait:?}");
        let _ = attempts.take(HOME, "admin", Tick(0).after(wait)).expect("an attempt is left after the wait");
    }

    #[test]
    fn many_addresses_share_one_user() {
        let mut attempts = Attempts::default();
        let tries: usize = (1..=200).map(|n| use_up(&mut attempts, from(n), "admin")).sum();
        assert_eq!(tries, 30 + 10, "PER_USER and LATE_PER_USER");
        let _ = attempts.take(from(201), "other", Tick(0)).expect("other users are not limited");
    }

    #[test]
    fn an_attacker_does_not_lock_other_users_out() {
        let mut attempts = Attempts::default();
        let right = attempts.take(from(99), "owner", Tick(0)).expect("the first attempt is accepted");
        attempts.succeeded(right, Tick(0));
        for n in 1..=4 {
            use_up(&mut attempts, from(n), "owner");
        }
        let _ = attempts
            .take(from(99), "owner", Tick(0))
            .expect("an address with an earlier login is not limited");
        let _ = attempts.take(from(100), "owner", Tick(0)).expect("new addresses are accepted at a low rate");
        use_up(&mut attempts, HOME, "owner");
        let _ =
            attempts.take(HOME, "viewer", Tick(0)).expect("other users of the guesser's address can log in");
    }

    #[test]
    fn an_address_of_an_earlier_log_in_is_not_limited() {
        let mut attempts = Attempts::default();
        for n in 1..=200 {
            use_up(&mut attempts, from(n), "owner");
        }
        assert!(attempts.take(from(201), "owner", Tick(0)).is_err(), "strangers have used up all attempts");
        assert!(attempts.needs_recall("owner") && !attempts.needs_recall("owner"));
        attempts.recall_failed("owner");
        assert!(attempts.needs_recall("owner"), "the disk may work again");
        attempts.recall("owner", vec![from(201)]);
        let _ = attempts.take(from(201), "owner", Tick(0)).expect("the user has logged in from there before");
    }

    #[test]
    fn a_right_password_costs_nothing() {
        let mut attempts = Attempts::default();
        for _ in 0..1000 {
            let taken = attempts.take(HOME, "admin", Tick(0)).expect("correct passwords use no attempt");
            attempts.succeeded(taken, Tick(0));
        }
    }

    #[test]
    fn wrong_codes_run_out_for_all_strangers_together() {
        let mut attempts = Attempts::default();
        let right = attempts.take(from(1), "owner", Tick(0)).expect("the first attempt is accepted");
        attempts.succeeded(right, Tick(0));
        let mut try_code = |n: u8| {
            let taken = attempts.take(from(n), "owner", Tick(0));
            taken.is_ok_and(|mut taken| attempts.take_code(&mut taken, Tick(0)).is_ok())
        };
        assert_eq!((2..=200).filter(|n| try_code(*n)).count(), 10);
        assert!(try_code(1), "an address with an earlier login has codes of its own");
    }

    #[test]
    fn one_network_of_ipv6_counts_once() {
        let mut attempts = Attempts::default();
        let from = |n: u16| IpAddr::from([0x2001, 0xdb8, 0, 1, 0, 0, 0, n]);
        let tries = (0..100).filter(|n| attempts.take(from(*n), &n.to_string(), Tick(0)).is_ok()).count();
        assert_eq!(tries, 10 + 10, "PER_ADDRESS and LATE_PER_ADDRESS");
    }

    #[test]
    fn one_site_of_ipv6_leaves_log_ins_to_others() {
        let mut attempts = Attempts::default();
        let from = |site: u16, n: u16| IpAddr::from([0x2001, 0xdb8, site, n, 0, 0, 0, 1]);
        let right = attempts.take(from(1, 0), "owner", Tick(0)).expect("the first attempt is accepted");
        attempts.succeeded(right, Tick(0));
        let tries = (1..1000).filter(|n| attempts.take(from(1, *n), &n.to_string(), Tick(0)).is_ok()).count();
        assert_eq!(tries, 50, "PER_SITE");
        let _ = attempts.take(from(1, 0), "owner", Tick(0)).expect("a user has logged in from there before");
        let _ = attempts.take(from(2, 0), "viewer", Tick(0)).expect("other sites are not limited");
    }

    #[test]
    fn memory_is_bounded() {
        let mut attempts = Attempts::default();
        for n in 0..40_000u32 {
            let now = Tick(u64::from(n) * 10_000_000_000);
            if let Ok(taken) = attempts.take(IpAddr::from(n.to_be_bytes()), "x", now)
                && n % 2 == 0
            {
                attempts.succeeded(taken, now);
            }
        }
        assert!(attempts.known_logins.len() <= KNOWN_LOGINS_MAX);
    }
}
