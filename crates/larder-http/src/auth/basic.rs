//! Authentication by password, and by a code for users who need one. Programs send both in headers, browsers
//! in the body of a log-in. Source: RFC 7617.
//!
//! argon2 runs once for each set of credentials, on a blocking thread, a few at a time. The result is cached
//! under a keyed hash. Attempts are counted before argon2 runs, so that guessing passwords does not load the
//! server. Right passwords are not counted, so senders take turns, and users who have logged in from the same
//! address before wait for no one else. Nor is a wrong one counted that is sent again: a device that goes on
//! with an old password must not lock its user out.

use super::attempts::{Attempt, Attempts, network};
use super::basic_header::{credentials, encoded_pair};
use super::password_events::PasswordEvents;
use super::refusal::Refusal;
use crate::proxy::request_client::described;
use crate::system::Random;
use crate::system::clock::tick;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, header};
use larder_core::Error;
use larder_gate::{Gate, MemoryBudget};
use larder_rest::LogIn;
use larder_team::{Caller, RequestClient, Team, WRONG_CODE, WRONG_PASSWORD};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::Instrument;

/// Maximum number of concurrent hashes for users at known addresses, and the same for others. Each needs 19
/// MiB and a core. A sender gets one at a time, because a [`Gate`] rounds up the share of a user.
const HASHES_AT_A_TIME: usize = 2;
/// Maximum time to wait for a hash before the client must retry.
const HASH_WAIT: Duration = Duration::from_secs(20);
/// The header with the code of a user who needs one.
const CODE: &str = "larder-code";
/// Maximum number of cached credentials. Beyond it the cache is cleared, which costs one hash for each.
const KNOWN_MAX: usize = 4096;

/// Authenticates users by password.
pub struct Auth {
    team: Arc<Team>,
    pub(crate) random: Random,
    key: [u8; 32],
    known: Mutex<HashMap<Fingerprint, Caller>>,
    /// Right passwords that came without a code, each with the access version at which it was checked. An
    /// entry counts until that version changes.
    codeless: Mutex<HashMap<Fingerprint, u64>>,
    /// Wrong passwords, each with the network that sent it, and with that version. Other networks must not
    /// learn from a quick answer what a user has typed.
    wrong: Mutex<HashMap<Fingerprint, u64>>,
    attempts: Arc<Mutex<Attempts>>,
    events: PasswordEvents,
    checks: Arc<Checks>,
    hashing_for_known: Gate,
    hashing: Gate,
    /// Lets one user's earlier log-ins be looked up at a time: strangers send any number of names, and
    /// checks of passwords need the same threads.
    recalling: Arc<Semaphore>,
}

/// A keyed hash of a user name and a password.
type Fingerprint = [u8; 32];

/// Credentials that are being checked. Requests with the same credentials wait for one check (single-flight).
#[derive(Default)]
struct Checks(Mutex<HashMap<Fingerprint, Arc<Queue>>>);

type Queue = tokio::sync::Mutex<()>;

/// A slot in the queue for the same credentials.
struct CheckSlot {
    checks: Arc<Checks>,
    fingerprint: Fingerprint,
    queue: Arc<Queue>,
}

impl Checks {
    fn slot(self: &Arc<Self>, fingerprint: Fingerprint) -> CheckSlot {
        let queue = self.0.lock().entry(fingerprint).or_default().clone();
        CheckSlot { checks: self.clone(), fingerprint, queue }
    }
}

impl Drop for CheckSlot {
    fn drop(&mut self) {
        let mut queues = self.checks.0.lock();
        // One reference is ours and one is the map's, so no other request waits.
        if Arc::strong_count(&self.queue) <= 2 {
            queues.remove(&self.fingerprint);
        }
    }
}

impl Auth {
    /// Creates an authenticator with an empty cache.
    pub fn new(team: Arc<Team>, random: fn(&mut [u8])) -> Self {
        Self {
            events: PasswordEvents::new(team.clone()),
            team,
            random: Random(random),
            key: Random(random).array(),
            known: Mutex::default(),
            codeless: Mutex::default(),
            wrong: Mutex::default(),
            attempts: Arc::default(),
            checks: Arc::default(),
            hashing_for_known: Gate::new(HASHES_AT_A_TIME, MemoryBudget::default()),
            hashing: Gate::new(HASHES_AT_A_TIME, MemoryBudget::default()),
            recalling: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the team whose users it authenticates.
    pub(crate) fn team(&self) -> &Arc<Team> {
        &self.team
    }

    /// Records what clients do with passwords.
    pub(crate) fn events(&self) -> &PasswordEvents {
        &self.events
    }

    /// Returns the user whose credentials came in the body of a request. They count as those in headers do.
    /// `request` has the headers of the request, which describe its client.
    ///
    /// # Errors
    /// A [`Refusal`], which says why.
    pub(crate) async fn log_in(
        self: &Arc<Self>,
        sent: LogIn,
        request: &HeaderMap,
        address: IpAddr,
    ) -> Result<Caller, Refusal> {
        let LogIn { user, password, code } = sent;
        let field = |text: String| HeaderValue::try_from(text).map_err(|_| Refusal::Unknown);
        let pair = STANDARD.encode(format!("{user}:{password}"));
        let mut headers = request.clone();
        headers.remove(CODE);
        headers.insert(header::AUTHORIZATION, field(format!("Basic {pair}"))?);
        if let Some(code) = code {
            headers.insert(CODE, field(code)?);
        }
        self.identify(&headers, address).await
    }

    /// Returns the user that the Authorization header authenticates.
    ///
    /// # Errors
    /// A [`Refusal`], which says why.
    ///
    /// # Cancel safety
    /// A check that has begun goes on.
    pub(crate) async fn identify(
        self: &Arc<Self>,
        headers: &HeaderMap,
        address: IpAddr,
    ) -> Result<Caller, Refusal> {
        if let Some(caller) = self.remembered(headers) {
            return Ok(caller);
        }
        let value = headers.get(header::AUTHORIZATION).ok_or(Refusal::Unknown)?;
        let fingerprint = self.fingerprint(headers).ok_or(Refusal::Unknown)?;
        let (user, password) = credentials(value.as_bytes()).ok_or(Refusal::Unknown)?;
        // A client that opens many connections at once sends the same credentials on each. That counts as one
        // attempt.
        let slot = self.checks.slot(fingerprint);
        let turn = tokio::time::timeout(HASH_WAIT, slot.queue.clone().lock_owned()).await;
        let turn = turn.map_err(|_| Refusal::Busy)?;
        if let Some(caller) = self.remembered(headers) {
            return Ok(caller);
        }
        let code = headers.get(CODE).and_then(|code| code.to_str().ok()).filter(|code| !code.is_empty());
        let version = self.team.records().access_version();
        if code.is_none() && self.codeless.lock().get(&fingerprint) == Some(&version) {
            return Err(Refusal::NeedsCode);
        }
        let guess = self.guess(&fingerprint, address);
        if self.wrong.lock().get(&guess) == Some(&version) {
            return Err(Refusal::Unknown);
        }
        let taken = self.begin(&user, address)?;
        let sent = LogIn { user, password, code: code.map(str::to_owned) };
        let client = described(address, headers);
        let auth = self.clone();
        to_its_end(async move {
            let _slot = slot;
            let _turn = turn;
            let checked = auth.check(sent, guess, &client, taken).await;
            match &checked {
                // Each code is accepted once, so the result is remembered only if the user needs none.
                Ok(caller) if auth.needs_no_code(caller) => {
                    remember(&auth.known, fingerprint, caller.clone());
                }
                Err(Refusal::NeedsCode) => remember(&auth.codeless, fingerprint, version),
                _ => {}
            }
            checked
        })
        .await
    }

    /// Returns the user with this password, and with this code if the user needs one. Remembers `guess` if
    /// the password is wrong.
    async fn check(
        &self,
        sent: LogIn,
        guess: Fingerprint,
        client: &Arc<RequestClient>,
        mut taken: Attempt,
    ) -> Result<Caller, Refusal> {
        let LogIn { user, password, code } = sent;
        let version = self.team.records().access_version();
        let name = user.clone();
        let verified = self.hash(&taken, move |team| team.accounts().verify(&user, &password)).await;
        if verified == Err(Refusal::Unknown) {
            remember(&self.wrong, guess, version);
        }
        let reason = if verified.is_ok() { WRONG_CODE } else { WRONG_PASSWORD };
        let checked = match verified {
            Ok(caller) => self.with_code(caller, code, &mut taken).await,
            refused => refused,
        };
        if matches!(checked, Err(Refusal::Unknown)) {
            self.events.failed(&name, client, reason);
        }
        self.end(taken, &checked);
        checked
    }

    /// Checks a password that belongs to no user, such as that of a share link. `check` hashes it, and
    /// returns `None` if it is wrong. The attempt counts under `name`.
    ///
    /// # Errors
    /// A [`Refusal`], which says why.
    ///
    /// # Cancel safety
    /// A check that has begun goes on.
    pub(crate) async fn attempt<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        address: IpAddr,
        check: impl FnOnce(&Team) -> larder_core::Result<Option<T>> + Send + 'static,
    ) -> Result<T, Refusal> {
        let taken = self.begin(name, address)?;
        let auth = self.clone();
        to_its_end(async move {
            let checked = auth.hash(&taken, check).await;
            auth.end(taken, &checked);
            checked
        })
        .await
    }

    /// Counts an attempt, before anything is hashed for it.
    pub(crate) fn begin(&self, name: &str, address: IpAddr) -> Result<Attempt, Refusal> {
        let mut attempts = self.attempts.lock();
        let taken = attempts.take(address, name, tick());
        if taken.is_err()
            && let Ok(turn) = self.recalling.clone().try_acquire_owned()
            && attempts.needs_recall(name)
        {
            self.recall(name.to_owned(), turn);
        }
        taken.map_err(too_many)
    }

    /// Looks up where a user has logged in before the last start, for later attempts. The present one does
    /// not wait for it: the time of its answer would reveal which names exist.
    fn recall(&self, name: String, turn: OwnedSemaphorePermit) {
        let team = self.team.clone();
        let attempts = self.attempts.clone();
        tokio::task::spawn_blocking(move || {
            let _turn = turn;
            match team.audit().log_in_addresses(&name) {
                Ok(addresses) => attempts.lock().recall(&name, addresses),
                Err(error) => {
                    attempts.lock().recall_failed(&name);
                    tracing::debug!(%error, "earlier log-ins not found");
                }
            }
        });
    }

    /// Gives an attempt back, unless it was refused because of wrong credentials.
    pub(crate) fn end<T>(&self, taken: Attempt, checked: &Result<T, Refusal>) {
        match checked {
            Ok(_) => self.attempts.lock().succeeded(taken, tick()),
            // Without its code, a right password does not count as a guess.
            Err(Refusal::Busy | Refusal::NeedsCode) => self.attempts.lock().give_back(taken, tick()),
            Err(_) => {}
        }
    }

    /// Checks the code of a caller who sent the right password, if the user needs one.
    async fn with_code(
        &self,
        caller: Caller,
        code: Option<String>,
        taken: &mut Attempt,
    ) -> Result<Caller, Refusal> {
        if !self.team.logins().needs_code(&caller).map_err(failed)? {
            return Ok(caller);
        }
        let code = code.ok_or(Refusal::NeedsCode)?;
        self.attempts.lock().take_code(taken, tick()).map_err(too_many)?;
        let team = self.team.clone();
        let checked = tokio::task::spawn_blocking(move || team.logins().with_code(&caller, &code)).await;
        found(checked.map_err(|_| Refusal::Busy)?)
    }

    /// Returns true if the password alone authenticates `caller`. That is not so for one who has sent a code,
    /// also if the user has just removed the second factor: with another one, the password alone would count.
    fn needs_no_code(&self, caller: &Caller) -> bool {
        matches!(self.team.logins().needs_code(caller), Ok(false))
            && matches!(self.team.callers().confirm(caller), Ok(true))
    }

    /// Returns the user that the Authorization header authenticates, if its password was verified before and
    /// the account has not changed since. An account that cannot be read may have changed.
    pub(crate) fn remembered(&self, headers: &HeaderMap) -> Option<Caller> {
        let fingerprint = self.fingerprint(headers)?;
        let caller = self.known.lock().get(&fingerprint).cloned()?;
        self.team.callers().confirm(&caller).ok()?.then_some(caller)
    }

    /// Returns a keyed hash of the user name and the password. It does not depend on how the header is
    /// written: otherwise, each way to write it would cost an argon2 hash.
    fn fingerprint(&self, headers: &HeaderMap) -> Option<Fingerprint> {
        let pair = encoded_pair(headers.get(header::AUTHORIZATION)?.as_bytes())?;
        Some(*blake3::keyed_hash(&self.key, pair).as_bytes())
    }

    /// Returns a keyed hash of credentials and of the network from which they come.
    fn guess(&self, fingerprint: &Fingerprint, address: IpAddr) -> Fingerprint {
        let network = network(address).to_string();
        *blake3::keyed_hash(&self.key, &[&fingerprint[..], network.as_bytes()].concat()).as_bytes()
    }

    /// Runs a check that hashes a password, in the queue of its sender. The check keeps its place until it
    /// ends, even if the client disconnects.
    async fn hash<T: Send + 'static>(
        &self,
        taken: &Attempt,
        check: impl FnOnce(&Team) -> larder_core::Result<Option<T>> + Send + 'static,
    ) -> Result<T, Refusal> {
        let team = self.team.clone();
        let gate = if taken.is_of_known { &self.hashing_for_known } else { &self.hashing };
        let lane = gate.lane(&taken.queue());
        let checked = tokio::time::timeout(HASH_WAIT, lane.call(move || check(&team))).await;
        found(checked.map_err(|_| Refusal::Busy)?)
    }
}

/// Runs a check to its end, also if the client leaves: its attempt would count as a wrong password.
async fn to_its_end<T: Send + 'static>(
    check: impl Future<Output = Result<T, Refusal>> + Send + 'static,
) -> Result<T, Refusal> {
    tokio::spawn(check.in_current_span()).await.unwrap_or(Err(Refusal::Busy))
}

/// Adds the result for credentials.
fn remember<T>(known: &Mutex<HashMap<Fingerprint, T>>, fingerprint: Fingerprint, what: T) {
    let mut known = known.lock();
    if known.len() >= KNOWN_MAX && !known.contains_key(&fingerprint) {
        known.clear();
    }
    known.insert(fingerprint, what);
}

/// Returns what a check has found, or why there is nothing.
fn found<T>(checked: larder_core::Result<Option<T>>) -> Result<T, Refusal> {
    checked.map_err(failed)?.ok_or(Refusal::Unknown)
}

fn failed(error: Error) -> Refusal {
    tracing::error!(%error, "password check failed");
    Refusal::Busy
}

fn too_many(wait: Duration) -> Refusal {
    Refusal::TooMany(wait.as_secs() + 1)
}

#[cfg(test)]
mod tests;
