//! Log-ins: `sessions` of browsers, the `second_factor` beside the password, and `identities` at an OpenID
//! provider in place of both. `passkeys` replace both, too, by their `signatures`. `links` pass a log-in on
//! to another browser, and `preferences` are what the browsers of a user share.
//!
//! `webauthn` verifies the responses of browsers, and `cose` reads the public keys in them.

use crate::ServiceParts;
use crate::accounts::Accounts;
use crate::callers::Callers;
use crate::records::Records;
use crate::seal_key::SealKey;
use larder_drive::Clock;
use links::LogInLinks;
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

pub use identities::ConfirmedIdentity;
pub use links::LogInLink;
pub use preferences::PREFERENCES_MAX_BYTES;
pub(crate) use preferences::forget_preferences;
pub use second_factor::TotpSecret;
pub(crate) use second_factor::last_code_of;
pub use sessions::ListedSession;
pub use signatures::NewPasskey;

/// The sessions of browsers, and the ways to begin one.
pub struct LogIns {
    records: Records,
    clock: Clock,
    random: fn(&mut [u8]),
    seal_key: Arc<SealKey>,
    callers: Arc<Callers>,
    accounts: Arc<Accounts>,
    /// The links with which other browsers can log in.
    links: LogInLinks,
}

impl LogIns {
    pub(crate) fn new(parts: &ServiceParts, accounts: &Arc<Accounts>) -> Arc<Self> {
        Arc::new(Self {
            records: parts.records.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            seal_key: parts.seal_key.clone(),
            callers: parts.callers.clone(),
            accounts: accounts.clone(),
            links: LogInLinks::default(),
        })
    }
}
