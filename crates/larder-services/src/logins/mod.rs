//! Logins and browser sessions.
//!
//! - `sessions` manages browser sessions.
//! - `second_factor` verifies authenticator app codes, which are required in addition to the
//!   password.
//! - `identities` (OpenID) and `passkeys` each replace both the password and the second factor.
//! - `signatures` issues and checks passkey challenges, `webauthn` verifies browser responses, and
//!   `cose` parses the public keys in them.
//! - `links` creates one-time links that log in another browser.
//! - `preferences` stores the settings that a user's browsers share.

use crate::SharedDeps;
use crate::accounts::Accounts;
use crate::callers::Callers;
use crate::records::Records;
use crate::secrets_key::SecretsKey;
use larder_drive::Clock;
use links::LoginLinks;
use std::sync::Arc;

mod cose;
mod identities;
mod links;
mod passkeys;
mod preferences;
mod second_factor;
mod sessions;
mod signatures;
mod webauthn;

#[cfg(fuzzing)]
pub(crate) use webauthn::fuzz_check as fuzz_passkey;

pub use identities::VerifiedIdentity;
pub use links::LoginLink;
pub use preferences::MAX_PREFERENCES_BYTES;
pub(crate) use preferences::remove_preferences;
pub use second_factor::TotpSecret;
pub(crate) use second_factor::last_code_guard;
pub use sessions::SessionInfo;
pub use signatures::NewPasskey;

/// Manages browser sessions and the login methods that create them.
pub struct Logins {
    records: Records,
    clock: Clock,
    random: fn(&mut [u8]),
    secrets_key: Arc<SecretsKey>,
    callers: Arc<Callers>,
    accounts: Arc<Accounts>,
    /// The login links that other browsers can use.
    links: LoginLinks,
}

impl Logins {
    pub(crate) fn new(deps: &SharedDeps, accounts: &Arc<Accounts>) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            secrets_key: deps.secrets_key.clone(),
            callers: deps.callers.clone(),
            accounts: accounts.clone(),
            links: LoginLinks::default(),
        })
    }
}
