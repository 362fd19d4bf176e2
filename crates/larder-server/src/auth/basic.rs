//! Password authentication, with a second-factor code for users who have one. Applications send
//! both in headers, and browsers in the body of a login request. See RFC 7617.
//!
//! argon2 runs once per set of credentials, on a small pool of blocking threads, and the result is
//! cached under a keyed hash. Attempts are counted against a rate limit before argon2 runs, so that
//! password guessing cannot overload the server. Two kinds of attempts are not counted:
//!
//! - Correct passwords. These could still fill the pool, so clients take turns on it, and users who
//!   connect from a known address (one they have logged in from before) get a separate pool.
//! - Repeats of the same wrong password, so that a device that keeps sending an old password does
//!   not lock its user out.
//!
//! A cached result applies only to the network that sent the credentials. Otherwise an attacker
//! could ignore the rate limit, and keep guessing until a guess matches a cached password.

use super::basic_header::{encoded_pair, parse_credentials};
use super::login_limiter::{Attempt, LoginLimiter, network};
use super::password_events::PasswordEvents;
use super::rejection::Rejection;
use crate::proxy::request_client::describe_client;
use crate::system::Random;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, header};
use larder_core::Error;
use larder_http::{FairPool, MemoryBudget};
use larder_rest_api::Login;
use larder_services::{Caller, RequestClient, Services, ShareLink, WRONG_CODE, WRONG_PASSWORD};
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::Instrument;

/// The maximum number of concurrent hashes in each of the two pools. One pool is for users at known
/// addresses, and the other for everyone else. Each hash needs 19 MiB and one core. A single sender
/// may use only part of a [`FairPool`], and that share is rounded up to one thread.
const MAX_CONCURRENT_HASHES: usize = 2;
/// Maximum time to wait for a hash before the client must retry.
const HASH_TIMEOUT: Duration = Duration::from_secs(20);
/// The header that carries the second-factor code.
const CODE_HEADER: &str = "larder-code";
/// Maximum number of entries in a credential cache. A full cache is cleared, after which each
/// password has to be hashed once more.
const MAX_CACHED_CREDENTIALS: usize = 4096;
/// The number of recent audit log events that are searched for known addresses at startup.
const STARTUP_EVENTS: usize = 10_000;

/// Authenticates users by password.
pub struct Auth {
    services: Arc<Services>,
    pub(crate) random: Random,
    fingerprint_key: [u8; 32],
    verified: Mutex<HashMap<Fingerprint, Caller>>,
    /// Correct passwords that were sent without the required code. Each maps to the access version
    /// (a counter of changes to access records, such as accounts) at which it was checked, and is
    /// valid until that version changes.
    missing_code: Mutex<HashMap<Fingerprint, u64>>,
    /// Wrong passwords. Each maps to the access version at which it was checked.
    wrong_passwords: Mutex<HashMap<Fingerprint, u64>>,
    /// Passwords that were sent for share links, and whether each one was correct.
    link_passwords: Mutex<HashMap<Fingerprint, bool>>,
    login_limiter: Arc<Mutex<LoginLimiter>>,
    events: PasswordEvents,
    pending_checks: Arc<PendingChecks>,
    known_address_pool: FairPool,
    default_pool: FairPool,
    /// Allows only one lookup of earlier logins at a time. Unauthenticated clients can trigger a
    /// lookup for any number of names, and the lookups compete with password checks for blocking
    /// threads.
    address_lookup_permit: Arc<Semaphore>,
}

/// Identifies credentials, and the network that sent them.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Fingerprint {
    keyed_hash: [u8; 32],
    network: IpAddr,
}

/// Credentials that are being checked. Requests with the same credentials wait for one check
/// (single-flight).
#[derive(Default)]
struct PendingChecks(Mutex<HashMap<Fingerprint, Arc<CheckLock>>>);

type CheckLock = tokio::sync::Mutex<()>;

/// A request's reference to the lock that serializes checks of the same credentials. Dropping the
/// last slot removes the lock from the map.
struct CheckSlot {
    checks: Arc<PendingChecks>,
    fingerprint: Fingerprint,
    lock: Arc<CheckLock>,
}

impl PendingChecks {
    fn slot(self: &Arc<Self>, fingerprint: Fingerprint) -> CheckSlot {
        let lock = self.0.lock().entry(fingerprint).or_default().clone();
        CheckSlot {
            checks: self.clone(),
            fingerprint,
            lock,
        }
    }
}

impl Drop for CheckSlot {
    fn drop(&mut self) {
        let mut checks = self.checks.0.lock();
        // One reference is ours and one is the map's, so no other request waits.
        if Arc::strong_count(&self.lock) <= 2 {
            checks.remove(&self.fingerprint);
        }
    }
}

impl Auth {
    /// Creates an authenticator with an empty cache. It loads the addresses of recent logins from
    /// the audit log, so that even a user's first login after a restart does not queue behind
    /// password guessers.
    pub fn new(services: Arc<Services>, random: fn(&mut [u8])) -> Self {
        let mut login_limiter = LoginLimiter::default();
        match services.audit().recent_logins(STARTUP_EVENTS) {
            Ok(logins) => {
                for (user, address) in logins {
                    login_limiter.add_known_addresses(&user, vec![address]);
                }
            }
            Err(error) => tracing::warn!(%error, "failed to look up earlier logins"),
        }
        Self {
            events: PasswordEvents::new(services.clone()),
            services,
            random: Random(random),
            fingerprint_key: Random(random).array(),
            verified: Mutex::default(),
            missing_code: Mutex::default(),
            wrong_passwords: Mutex::default(),
            link_passwords: Mutex::default(),
            login_limiter: Arc::new(Mutex::new(login_limiter)),
            pending_checks: Arc::default(),
            known_address_pool: FairPool::new(MAX_CONCURRENT_HASHES, MemoryBudget::default()),
            default_pool: FairPool::new(MAX_CONCURRENT_HASHES, MemoryBudget::default()),
            address_lookup_permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the services that store the accounts.
    pub(crate) fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Returns the recorder for password events.
    pub(crate) fn events(&self) -> &PasswordEvents {
        &self.events
    }

    /// Authenticates credentials that were sent in a request body. They are rate limited just like
    /// credentials in headers. `request_headers` holds the request's headers, which describe the
    /// client.
    ///
    /// # Errors
    /// A [`Rejection`] with the reason.
    pub(crate) async fn log_in(
        self: &Arc<Self>,
        login: Login,
        request_headers: &HeaderMap,
        address: IpAddr,
    ) -> Result<Caller, Rejection> {
        let Login {
            user,
            password,
            code,
        } = login;
        let header_value =
            |text: String| HeaderValue::try_from(text).map_err(|_| Rejection::BadCredentials);
        // Turn the login into headers, so that it shares the caches and limits of `authenticate`.
        let pair = STANDARD.encode(format!("{user}:{password}"));
        let mut headers = request_headers.clone();
        headers.remove(CODE_HEADER);
        headers.insert(
            header::AUTHORIZATION,
            header_value(format!("Basic {pair}"))?,
        );
        if let Some(code) = code {
            headers.insert(CODE_HEADER, header_value(code)?);
        }
        self.authenticate(&headers, address).await
    }

    /// Authenticates the user in the Authorization header.
    ///
    /// # Errors
    /// A [`Rejection`] with the reason.
    ///
    /// # Cancel safety
    /// A check that has started runs to completion.
    pub(crate) async fn authenticate(
        self: &Arc<Self>,
        headers: &HeaderMap,
        address: IpAddr,
    ) -> Result<Caller, Rejection> {
        if let Some(caller) = self.cached_caller(headers, address) {
            return Ok(caller);
        }

        let value = headers
            .get(header::AUTHORIZATION)
            .ok_or(Rejection::BadCredentials)?;
        let fingerprint = self
            .header_fingerprint(headers, address)
            .ok_or(Rejection::BadCredentials)?;
        let (user, password) =
            parse_credentials(value.as_bytes()).ok_or(Rejection::BadCredentials)?;

        // A client that opens many connections at once sends the same credentials on each. That
        // counts as one attempt.
        let slot = self.pending_checks.slot(fingerprint);
        let turn = tokio::time::timeout(HASH_TIMEOUT, slot.lock.clone().lock_owned()).await;
        let turn = turn.map_err(|_| Rejection::Busy)?;
        // Another request may have verified the credentials during the wait.
        if let Some(caller) = self.cached_caller(headers, address) {
            return Ok(caller);
        }

        let code = headers
            .get(CODE_HEADER)
            .and_then(|code| code.to_str().ok())
            .filter(|code| !code.is_empty());
        let version = self.services.records().access_version();
        if code.is_none() && self.missing_code.lock().get(&fingerprint) == Some(&version) {
            return Err(Rejection::NeedsCode);
        }
        if self.wrong_passwords.lock().get(&fingerprint) == Some(&version) {
            return Err(Rejection::BadCredentials);
        }

        let attempt = self.begin_attempt(&user, address)?;
        let login = Login {
            user,
            password,
            code: code.map(str::to_owned),
        };
        let client = describe_client(address, headers);
        let auth = self.clone();
        run_to_completion(async move {
            // Other requests with these credentials wait until the result is cached.
            let _slot = slot;
            let _turn = turn;
            let checked = auth.check(login, fingerprint, &client, attempt).await;
            match &checked {
                // Each code is accepted only once, so cache the result only if the user does not
                // need a code.
                Ok(caller) if auth.password_is_sufficient(caller) => {
                    insert_cached(&auth.verified, fingerprint, caller.clone());
                }
                Err(Rejection::NeedsCode) => {
                    insert_cached(&auth.missing_code, fingerprint, version)
                }
                _ => {}
            }
            checked
        })
        .await
    }

    /// Verifies the password, and the code if the user needs one. A wrong password is cached in
    /// `wrong_passwords` under `fingerprint`.
    async fn check(
        &self,
        login: Login,
        fingerprint: Fingerprint,
        client: &Arc<RequestClient>,
        mut attempt: Attempt,
    ) -> Result<Caller, Rejection> {
        let Login {
            user,
            password,
            code,
        } = login;

        let version = self.services.records().access_version();
        let name = user.clone();
        let verified = self
            .hash(&attempt, move |services| {
                services.accounts().verify(&user, &password)
            })
            .await;
        let is_wrong = verified == Err(Rejection::BadCredentials);
        // A wrong password is checked again after every change of access, such as another user's
        // login. That does not make it a new guess.
        let is_repeat = is_wrong && self.wrong_passwords.lock().contains_key(&fingerprint);
        if is_wrong {
            insert_cached(&self.wrong_passwords, fingerprint, version);
        }

        let reason_if_rejected = if verified.is_ok() {
            WRONG_CODE
        } else {
            WRONG_PASSWORD
        };
        let checked = match verified {
            Ok(caller) => self.check_code(caller, code, &mut attempt).await,
            rejected => rejected,
        };

        if matches!(checked, Err(Rejection::BadCredentials)) {
            self.events
                .record_login_failure(&name, client, reason_if_rejected);
        }
        if is_repeat {
            self.login_limiter.lock().refund(attempt, tick());
        } else {
            self.finish_attempt(attempt, &checked);
        }
        checked
    }

    /// Checks the password of a share link, under the same limits as a user's password.
    ///
    /// # Errors
    /// A [`Rejection`] with the reason.
    ///
    /// # Cancel safety
    /// A check that has started runs to completion.
    pub(crate) async fn check_link_password(
        self: &Arc<Self>,
        link: Arc<ShareLink>,
        password: String,
        address: IpAddr,
    ) -> Result<(), Rejection> {
        // Include the stored hash, so that changing the password invalidates the cache entry.
        let stored_hash = link.password_hash.as_deref().unwrap_or_default();
        let fingerprint = self.fingerprint([stored_hash, &password].concat().as_bytes(), address);

        let slot = self.pending_checks.slot(fingerprint);
        let turn = tokio::time::timeout(HASH_TIMEOUT, slot.lock.clone().lock_owned()).await;
        let turn = turn.map_err(|_| Rejection::Busy)?;
        match self.link_passwords.lock().get(&fingerprint) {
            Some(true) => return Ok(()),
            Some(false) => return Err(Rejection::BadCredentials),
            None => {}
        }

        let attempt = self.begin_attempt(&format!("link {}", link.id), address)?;
        let check = move |services: &Services| {
            let is_correct = services.shares().check_password(&link, &password)?;
            Ok(is_correct.then_some(()))
        };
        let auth = self.clone();
        run_to_completion(async move {
            // Other requests with this password wait until the result is cached.
            let _slot = slot;
            let _turn = turn;
            let checked = auth.hash(&attempt, check).await;
            if matches!(checked, Ok(()) | Err(Rejection::BadCredentials)) {
                insert_cached(&auth.link_passwords, fingerprint, checked.is_ok());
            }
            auth.finish_attempt(attempt, &checked);
            checked
        })
        .await
    }

    /// Counts an attempt, before anything is hashed for it.
    pub(crate) fn begin_attempt(&self, name: &str, address: IpAddr) -> Result<Attempt, Rejection> {
        let mut login_limiter = self.login_limiter.lock();
        let attempt = login_limiter.take(address, name, tick());
        // If the attempt is over a limit, look up where this user has logged in before. Those
        // addresses are exempt from some limits, so the next attempt may be admitted.
        if attempt.is_err()
            && let Ok(guard) = self.address_lookup_permit.clone().try_acquire_owned()
            && login_limiter.claim_address_lookup(name)
        {
            self.load_known_addresses(name.to_owned(), guard);
        }
        attempt.map_err(too_many_attempts)
    }

    /// Counts an attempt to join a room.
    pub(crate) fn begin_room_attempt(&self, address: IpAddr) -> Result<Attempt, Rejection> {
        self.login_limiter
            .lock()
            .take_room_code(address, tick())
            .map_err(too_many_attempts)
    }

    /// Looks up the addresses of a user's logins that were too old to be loaded at startup. The
    /// lookup runs in the background and benefits only later attempts. The current attempt does not
    /// wait, because its response time would reveal which names exist.
    fn load_known_addresses(&self, name: String, guard: OwnedSemaphorePermit) {
        let services = self.services.clone();
        let login_limiter = self.login_limiter.clone();
        tokio::task::spawn_blocking(move || {
            let _turn = guard;
            match services.audit().login_addresses(&name) {
                Ok(addresses) => login_limiter.lock().add_known_addresses(&name, addresses),
                Err(error) => {
                    login_limiter.lock().address_lookup_failed(&name);
                    tracing::debug!(%error, "failed to look up earlier logins");
                }
            }
        });
    }

    /// Refunds an attempt, unless it was rejected because of wrong credentials.
    pub(crate) fn finish_attempt<T>(&self, attempt: Attempt, checked: &Result<T, Rejection>) {
        match checked {
            Ok(_) => self.login_limiter.lock().record_success(attempt, tick()),
            // A correct password without its code does not count as a guess.
            Err(Rejection::Busy | Rejection::NeedsCode) => {
                self.login_limiter.lock().refund(attempt, tick())
            }
            Err(_) => {}
        }
    }

    /// Checks the code of a caller who sent the right password, if the user needs one.
    async fn check_code(
        &self,
        caller: Caller,
        code: Option<String>,
        attempt: &mut Attempt,
    ) -> Result<Caller, Rejection> {
        let needs_code = self.services.logins().needs_code(&caller);
        if !needs_code.map_err(log_check_failure)? {
            return Ok(caller);
        }
        let code = code.ok_or(Rejection::NeedsCode)?;
        self.login_limiter
            .lock()
            .take_code(attempt, tick())
            .map_err(too_many_attempts)?;
        let services = self.services.clone();
        let checked =
            tokio::task::spawn_blocking(move || services.logins().verify_code(&caller, &code))
                .await;
        ok_or_reject(checked.map_err(|_| Rejection::Busy)?)
    }

    /// Rejects a caller who still has to set up a required second factor.
    ///
    /// # Errors
    /// `NeedsEnrollment`; `Busy` if the account cannot be read.
    pub(crate) fn require_enrolled(&self, caller: Caller) -> Result<Caller, Rejection> {
        let must_enroll = self.services.callers().must_enroll(&caller);
        if must_enroll.map_err(log_check_failure)? {
            return Err(Rejection::NeedsEnrollment);
        }
        Ok(caller)
    }

    /// Returns true if the password alone authenticates `caller`: the user has no second factor,
    /// and the account has not changed since the check. The second condition rules out a caller
    /// who sent a code just before the factor was removed. If that caller were cached, the password
    /// would remain sufficient after a new factor is added.
    fn password_is_sufficient(&self, caller: &Caller) -> bool {
        matches!(self.services.logins().needs_code(caller), Ok(false))
            && matches!(self.services.callers().revalidate(caller), Ok(true))
    }

    /// Returns the user in the Authorization header if the password has been verified before and
    /// the account has not changed since. An account that cannot be read is treated as changed.
    pub(crate) fn cached_caller(&self, headers: &HeaderMap, address: IpAddr) -> Option<Caller> {
        let fingerprint = self.header_fingerprint(headers, address)?;
        let caller = self.verified.lock().get(&fingerprint).cloned()?;
        let is_unchanged = self.services.callers().revalidate(&caller).ok()?;
        is_unchanged.then_some(caller)
    }

    /// Returns the fingerprint of the user name and password. It is independent of the header's
    /// formatting, because each variant would otherwise cost an argon2 hash.
    fn header_fingerprint(&self, headers: &HeaderMap, address: IpAddr) -> Option<Fingerprint> {
        let pair = encoded_pair(headers.get(header::AUTHORIZATION)?.as_bytes())?;
        Some(self.fingerprint(pair, address))
    }

    fn fingerprint(&self, credentials: &[u8], address: IpAddr) -> Fingerprint {
        Fingerprint {
            keyed_hash: *blake3::keyed_hash(&self.fingerprint_key, credentials).as_bytes(),
            network: network(address),
        }
    }

    /// Runs `check`, which hashes a password, in the sender's queue of the thread pool. The check
    /// occupies its thread until it finishes, even if the client disconnects.
    async fn hash<T: Send + 'static>(
        &self,
        attempt: &Attempt,
        check: impl FnOnce(&Services) -> larder_core::Result<Option<T>> + Send + 'static,
    ) -> Result<T, Rejection> {
        let services = self.services.clone();
        let pool = if attempt.is_known_address {
            &self.known_address_pool
        } else {
            &self.default_pool
        };
        let queue = pool.queue(&attempt.queue_name());
        let checked =
            tokio::time::timeout(HASH_TIMEOUT, queue.call(move || check(&services))).await;
        ok_or_reject(checked.map_err(|_| Rejection::Busy)?)
    }
}

/// Runs a check to completion even if the client disconnects, because an abandoned attempt would
/// count as a wrong password.
async fn run_to_completion<T: Send + 'static>(
    check: impl Future<Output = Result<T, Rejection>> + Send + 'static,
) -> Result<T, Rejection> {
    tokio::spawn(check.in_current_span())
        .await
        .unwrap_or(Err(Rejection::Busy))
}

/// Caches the result for a set of credentials.
fn insert_cached<T>(cache: &Mutex<HashMap<Fingerprint, T>>, fingerprint: Fingerprint, value: T) {
    let mut cache = cache.lock();
    if cache.len() >= MAX_CACHED_CREDENTIALS && !cache.contains_key(&fingerprint) {
        cache.clear();
    }
    cache.insert(fingerprint, value);
}

/// Converts the result of a check into its value or a rejection.
fn ok_or_reject<T>(checked: larder_core::Result<Option<T>>) -> Result<T, Rejection> {
    checked
        .map_err(log_check_failure)?
        .ok_or(Rejection::BadCredentials)
}

fn log_check_failure(error: Error) -> Rejection {
    tracing::error!(%error, "password check failed");
    Rejection::Busy
}

fn too_many_attempts(wait: Duration) -> Rejection {
    // Round up, so that the client does not retry too early.
    Rejection::TooManyAttempts(wait.as_secs() + 1)
}

/// Checks that parsing credentials never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(parse_credentials(input));
}

#[cfg(test)]
mod tests;
