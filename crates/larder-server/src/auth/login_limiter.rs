//! Rate limits password attempts, with token buckets per address and per user name.
//!
//! This module does no I/O, and takes the time as an argument. A correct password gets its token
//! refunded, so only wrong passwords count. Once a user has logged in from an address, that user's
//! attempts from that address draw on separate buckets, which refill faster. After a restart, the
//! caller recovers these addresses from the audit log. Even when a bucket is empty, each address
//! keeps a few attempts per name, so that an attacker cannot lock users out.

use super::buckets::{BucketKey, Buckets};
use larder_policy::Tick;
use larder_policy::token_bucket::Allowance;
use std::collections::HashSet;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// The time in which an unfamiliar address regains its attempts. [`PER_ADDRESS`] and [`FALLBACK`]
/// together allow 10 attempts for one name. Source: the defaults of Nextcloud's brute force
/// protection.
const REFILL_SECS: u64 = 30 * 60;
/// Failed attempts from one address, for users who have never logged in from it.
const PER_ADDRESS: Allowance = Allowance {
    burst: 8,
    period: Duration::from_secs(REFILL_SECS / 8),
};
/// Failed attempts from one address, for users who have logged in from it before.
const PER_KNOWN_ADDRESS: Allowance = Allowance {
    burst: 10,
    period: Duration::from_secs(6),
};
/// Failed attempts from all networks (/64) of an IPv6 site (/48). It does not apply to a user who
/// has logged in from the same network before. A site can have 65,536 networks, and each attempt
/// costs a password hash.
const PER_SITE: Allowance = Allowance {
    burst: 50,
    period: Duration::from_secs(REFILL_SECS / 50),
};
/// Failed attempts for one user name, from all addresses.
const PER_USER: Allowance = Allowance {
    burst: 30,
    period: Duration::from_secs(3),
};
/// The fallback allowance once the buckets above are empty: failed attempts for one name from one
/// address.
const FALLBACK: Allowance = Allowance {
    burst: 2,
    period: Duration::from_secs(REFILL_SECS / 2),
};
/// Like [`FALLBACK`], for a user who has logged in from the address before.
const KNOWN_FALLBACK: Allowance = Allowance {
    burst: 2,
    period: Duration::from_secs(60),
};
/// The fallback allowance for one address across all names. It does not apply if the user has
/// logged in from that address before.
const FALLBACK_PER_ADDRESS: Allowance = Allowance {
    burst: 10,
    period: Duration::from_secs(REFILL_SECS / 4),
};
/// The fallback allowance for one name across all addresses. It does not apply to addresses that
/// the user has logged in from before.
const FALLBACK_PER_USER: Allowance = Allowance {
    burst: 10,
    period: Duration::from_secs(30),
};
/// Wrong second-factor codes after a correct password, per user. Three codes in a million are valid
/// at any time, so an attacker with a stolen password needs 26 years for a 50% chance.
const CODES: Allowance = Allowance {
    burst: 10,
    period: Duration::from_secs(3600),
};
/// Failed attempts to join a room from one address. The allowance is generous, because receivers
/// keep retrying the correct code after a server restart, and a code has 44 bits.
const ROOMS_PER_ADDRESS: Allowance = Allowance {
    burst: 60,
    period: Duration::from_secs(1),
};
/// Failed attempts to join a room from all networks of an IPv6 site.
const ROOMS_PER_SITE: Allowance = Allowance {
    burst: 300,
    period: Duration::from_millis(200),
};
/// The maximum number of remembered user and address pairs. The set is cleared when it overflows.
const MAX_KNOWN_LOGINS: usize = 10_000;
/// The number of leading characters of a name that are used as its rate limit key.
const NAME_CHARS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Key {
    Address(IpAddr),
    Site(IpAddr),
    User(String),
    Fallback(IpAddr, String),
    FallbackAddress(IpAddr),
    FallbackUser(String),
    KnownAddress(IpAddr),
    KnownFallback(IpAddr, String),
    /// Second-factor codes for one user from one address. All addresses that the user has not
    /// logged in from share one bucket, whose address is `None`.
    Code(Option<IpAddr>, String),
    RoomAddress(IpAddr),
    RoomSite(IpAddr),
}

impl BucketKey for Key {
    fn allowance(&self) -> Allowance {
        match self {
            Key::Address(_) => PER_ADDRESS,
            Key::Site(_) => PER_SITE,
            Key::User(_) => PER_USER,
            Key::Fallback(..) => FALLBACK,
            Key::FallbackAddress(_) => FALLBACK_PER_ADDRESS,
            Key::FallbackUser(_) => FALLBACK_PER_USER,
            Key::KnownAddress(_) => PER_KNOWN_ADDRESS,
            Key::KnownFallback(..) => KNOWN_FALLBACK,
            Key::Code(..) => CODES,
            Key::RoomAddress(_) => ROOMS_PER_ADDRESS,
            Key::RoomSite(_) => ROOMS_PER_SITE,
        }
    }
}

/// Tracks login attempts.
#[derive(Default)]
pub(crate) struct LoginLimiter {
    buckets: Buckets<Key>,
    /// The pairs of address and user that have logged in successfully.
    known_logins: HashSet<(IpAddr, String)>,
    /// Users whose earlier logins have already been requested from the audit log.
    looked_up_users: HashSet<String>,
}

/// An attempt that was counted.
#[derive(Debug)]
#[must_use = "return the attempt if the password is correct"]
pub(crate) struct Attempt {
    address: IpAddr,
    user: String,
    /// True if the user has logged in from this address before.
    pub is_known_address: bool,
    keys: Vec<Key>,
}

impl Attempt {
    /// Returns the name of the queue in which the attempt waits, made up of the site and the user.
    /// A user's logins therefore queue only behind attempts from the same site.
    pub(crate) fn queue_name(&self) -> String {
        format!("{} {}", site(self.address), self.user)
    }
}

impl LoginLimiter {
    /// Counts an attempt.
    ///
    /// # Errors
    /// If the limit is reached, counts nothing and returns the time to wait before the next
    /// attempt.
    pub(crate) fn take(
        &mut self,
        address: IpAddr,
        user: &str,
        now: Tick,
    ) -> Result<Attempt, Duration> {
        let address = network(address);
        let user = name_key(user);
        let is_known_address = self.known_logins.contains(&(address, user.clone()));

        let (keys, fallback) = if is_known_address {
            (
                vec![Key::KnownAddress(address)],
                vec![Key::KnownFallback(address, user.clone())],
            )
        } else {
            let site = Key::Site(site(address));
            (
                vec![Key::Address(address), Key::User(user.clone()), site.clone()],
                vec![
                    Key::Fallback(address, user.clone()),
                    Key::FallbackAddress(address),
                    Key::FallbackUser(user.clone()),
                    site,
                ],
            )
        };

        let keys = match self.buckets.take(&keys, now) {
            Ok(()) => keys,
            Err(wait) => {
                // If the fallback allowance is used up too, report the wait for the regular one.
                self.buckets.take(&fallback, now).map_err(|_| wait)?;
                fallback
            }
        };
        Ok(Attempt {
            address,
            user,
            is_known_address,
            keys,
        })
    }

    /// Counts an attempt to join a room. Only the address matters, so that a stranger can neither
    /// find out which rooms are open nor lock others out of a room.
    ///
    /// # Errors
    /// Same as [`LoginLimiter::take`].
    pub(crate) fn take_room_code(
        &mut self,
        address: IpAddr,
        now: Tick,
    ) -> Result<Attempt, Duration> {
        let keys = vec![
            Key::RoomAddress(network(address)),
            Key::RoomSite(site(address)),
        ];
        self.buckets.take(&keys, now)?;
        Ok(Attempt {
            address,
            user: String::new(),
            is_known_address: false,
            keys,
        })
    }

    /// Additionally counts a second-factor code that came with a correct password. Codes are short,
    /// so far fewer attempts are allowed.
    ///
    /// # Errors
    /// If the limit is reached, does not count the code and returns the time to wait before the
    /// next one.
    pub(crate) fn take_code(&mut self, attempt: &mut Attempt, now: Tick) -> Result<(), Duration> {
        let Attempt {
            address,
            user,
            is_known_address,
            keys,
        } = attempt;
        let known_address = is_known_address.then_some(*address);
        let key = Key::Code(known_address, user.clone());
        self.buckets.take(std::slice::from_ref(&key), now)?;
        keys.push(key);
        Ok(())
    }

    /// Refunds the tokens of an attempt that did not show the password to be wrong.
    pub(crate) fn refund(&mut self, attempt: Attempt, now: Tick) {
        self.buckets.refund(attempt.keys, now);
    }

    /// Refunds the tokens of a successful attempt, and remembers the address.
    pub(crate) fn record_success(&mut self, attempt: Attempt, now: Tick) {
        self.remember(attempt.address, attempt.user.clone());
        self.refund(attempt, now);
    }

    /// Returns true if the caller should look up the user's earlier logins and pass their addresses
    /// to [`LoginLimiter::add_known_addresses`]. It returns true only once per user, unless the
    /// lookup fails.
    pub(crate) fn claim_address_lookup(&mut self, user: &str) -> bool {
        if self.looked_up_users.len() >= MAX_KNOWN_LOGINS {
            self.looked_up_users.clear();
        }
        self.looked_up_users.insert(name_key(user))
    }

    /// Records that a user's earlier logins could not be read, so that a later attempt retries.
    pub(crate) fn address_lookup_failed(&mut self, user: &str) {
        self.looked_up_users.remove(&name_key(user));
    }

    /// Remembers addresses from which a user has logged in before.
    pub(crate) fn add_known_addresses(&mut self, user: &str, addresses: Vec<IpAddr>) {
        for address in addresses {
            self.remember(network(address), name_key(user));
        }
    }

    fn remember(&mut self, address: IpAddr, user: String) {
        if self.known_logins.len() >= MAX_KNOWN_LOGINS {
            self.known_logins.clear();
            self.looked_up_users.clear();
        }
        self.known_logins.insert((address, user));
    }
}

/// Returns the rate limit key of a name. It ignores case, as logins do, and is truncated, because
/// unauthenticated clients can send names of any length.
pub(crate) fn name_key(name: &str) -> String {
    name.chars()
        .take(NAME_CHARS)
        .collect::<String>()
        .to_lowercase()
}

/// Returns the network that an address is counted under. An IPv6 user can pick any address in a
/// /64, so the whole /64 counts as one.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    prefix(address, 64)
}

/// Returns the site that an address is counted under, in addition to its network. An ISP may assign
/// a whole IPv6 /48 to one customer. See RFC 6177.
pub(crate) fn site(address: IpAddr) -> IpAddr {
    prefix(address, 48)
}

/// Returns the first `length_bits` of an IPv6 address. An IPv4 address is returned whole.
fn prefix(address: IpAddr, length_bits: u32) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(
            v6.to_bits() & !(u128::MAX >> length_bits),
        )),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// Makes attempts until none is left, and returns their number.
    fn exhaust(attempts: &mut LoginLimiter, address: IpAddr, user: &str) -> usize {
        (0..1000)
            .take_while(|_| attempts.take(address, user, Tick(0)).is_ok())
            .count()
    }

    fn from(n: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, n])
    }

    #[test]
    fn failed_attempts_run_out_and_refill() {
        let mut attempts = LoginLimiter::default();
        assert_eq!(
            exhaust(&mut attempts, HOME, "admin"),
            10,
            "PER_ADDRESS and FALLBACK"
        );
        let wait = attempts
            .take(HOME, "admin", Tick(0))
            .expect_err("no attempt is left");
        attempts
            .take(HOME, "Admin", Tick(0))
            .expect_err("another case gives no further attempts");
        assert!(wait <= PER_ADDRESS.period, "{wait:?}");
        let _ = attempts
            .take(HOME, "admin", Tick(0).after(wait))
            .expect("an attempt is left after the wait");
    }

    #[test]
    fn unfamiliar_address_gets_ten_guesses_in_thirty_minutes() {
        let mut attempts = LoginLimiter::default();
        exhaust(&mut attempts, HOME, "admin");

        let mut guesses = 0;
        for minute in 1..=24 * 60 {
            let now = Tick(0).after(Duration::from_secs(60 * minute));
            while attempts.take(HOME, "admin", now).is_ok() {
                guesses += 1;
            }
        }
        assert_eq!(guesses, 48 * 10);
    }

    #[test]
    fn known_address_recovers_within_seconds_but_only_for_its_user() {
        let mut attempts = LoginLimiter::default();
        attempts.add_known_addresses("ann", vec![HOME]);
        assert_eq!(exhaust(&mut attempts, HOME, "admin"), 10);
        assert_eq!(exhaust(&mut attempts, HOME, "ann"), 12);

        let later = Tick(0).after(Duration::from_secs(6));
        assert!(attempts.take(HOME, "ann", later).is_ok());
        assert!(attempts.take(HOME, "admin", later).is_err());
    }

    #[test]
    fn wrong_room_codes_affect_neither_other_addresses_nor_logins() {
        let mut attempts = LoginLimiter::default();
        for n in 1..=20 {
            let tries = (0..1000).take_while(|_| attempts.take_room_code(from(n), Tick(0)).is_ok());
            assert_eq!(tries.count(), 60);
        }
        assert_eq!(exhaust(&mut attempts, from(1), "admin"), 10);
    }

    #[test]
    fn user_limit_applies_across_addresses() {
        let mut attempts = LoginLimiter::default();
        let tries: usize = (1..=200)
            .map(|n| exhaust(&mut attempts, from(n), "admin"))
            .sum();
        assert_eq!(tries, 30 + 10, "PER_USER and FALLBACK_PER_USER");
        let _ = attempts
            .take(from(201), "other", Tick(0))
            .expect("other users are not limited");
    }

    #[test]
    fn an_attacker_does_not_lock_other_users_out() {
        let mut attempts = LoginLimiter::default();
        let correct_attempt = attempts
            .take(from(99), "owner", Tick(0))
            .expect("the first attempt is accepted");
        attempts.record_success(correct_attempt, Tick(0));
        for n in 1..=4 {
            exhaust(&mut attempts, from(n), "owner");
        }
        let _ = attempts
            .take(from(99), "owner", Tick(0))
            .expect("an address with an earlier login is not limited");
        let _ = attempts
            .take(from(100), "owner", Tick(0))
            .expect("new addresses are accepted at a low rate");
        exhaust(&mut attempts, HOME, "owner");
        let _ = attempts
            .take(HOME, "viewer", Tick(0))
            .expect("other users of the guesser's address can log in");
    }

    #[test]
    fn known_address_bypasses_the_user_limit() {
        let mut attempts = LoginLimiter::default();
        for n in 1..=200 {
            exhaust(&mut attempts, from(n), "owner");
        }
        assert!(
            attempts.take(from(201), "owner", Tick(0)).is_err(),
            "strangers have used up all attempts"
        );
        assert!(attempts.claim_address_lookup("owner") && !attempts.claim_address_lookup("owner"));
        attempts.address_lookup_failed("owner");
        assert!(
            attempts.claim_address_lookup("owner"),
            "the disk may work again"
        );
        attempts.add_known_addresses("owner", vec![from(201)]);
        let _ = attempts
            .take(from(201), "owner", Tick(0))
            .expect("the user has logged in from there before");
    }

    #[test]
    fn correct_passwords_are_not_counted() {
        let mut attempts = LoginLimiter::default();
        for _ in 0..1000 {
            let attempt = attempts
                .take(HOME, "admin", Tick(0))
                .expect("correct passwords are not counted");
            attempts.record_success(attempt, Tick(0));
        }
    }

    #[test]
    fn unknown_addresses_share_one_code_limit() {
        let mut attempts = LoginLimiter::default();
        let correct_attempt = attempts
            .take(from(1), "owner", Tick(0))
            .expect("the first attempt is accepted");
        attempts.record_success(correct_attempt, Tick(0));
        let mut try_code = |n: u8| {
            let attempt = attempts.take(from(n), "owner", Tick(0));
            attempt.is_ok_and(|mut attempt| attempts.take_code(&mut attempt, Tick(0)).is_ok())
        };
        assert_eq!((2..=200).filter(|n| try_code(*n)).count(), 10);
        assert!(try_code(1), "a known address has its own code limit");
    }

    #[test]
    fn ipv6_network_counts_as_one_address() {
        let mut attempts = LoginLimiter::default();
        let from = |n: u16| IpAddr::from([0x2001, 0xdb8, 0, 1, 0, 0, 0, n]);
        let tries = (0..100)
            .filter(|n| attempts.take(from(*n), &n.to_string(), Tick(0)).is_ok())
            .count();
        assert_eq!(tries, 8 + 10, "PER_ADDRESS and FALLBACK_PER_ADDRESS");
    }

    #[test]
    fn ipv6_site_cannot_block_other_logins() {
        let mut attempts = LoginLimiter::default();
        let from = |site: u16, n: u16| IpAddr::from([0x2001, 0xdb8, site, n, 0, 0, 0, 1]);
        let correct_attempt = attempts
            .take(from(1, 0), "owner", Tick(0))
            .expect("the first attempt is accepted");
        attempts.record_success(correct_attempt, Tick(0));
        let tries = (1..1000)
            .filter(|n| attempts.take(from(1, *n), &n.to_string(), Tick(0)).is_ok())
            .count();
        assert_eq!(tries, 50, "PER_SITE");
        let _ = attempts
            .take(from(1, 0), "owner", Tick(0))
            .expect("a user has logged in from there before");
        let _ = attempts
            .take(from(2, 0), "viewer", Tick(0))
            .expect("other sites are not limited");
    }

    #[test]
    #[ignore = "slow; tests/run runs it"]
    fn memory_is_bounded() {
        let mut attempts = LoginLimiter::default();
        for n in 0..40_000u32 {
            let now = Tick(u64::from(n) * 10_000_000_000);
            if let Ok(attempt) = attempts.take(IpAddr::from(n.to_be_bytes()), "x", now)
                && n % 2 == 0
            {
                attempts.record_success(attempt, now);
            }
        }
        assert!(attempts.known_logins.len() <= MAX_KNOWN_LOGINS);
    }
}
