//! Log-ins: `sessions` of browsers, the `second_factor` beside the password, and `identities` at an OpenID
//! provider in place of both. `passkeys` replace both, too, by their `signatures`. `links` pass a log-in on
//! to another browser, and `preferences` are what the browsers of a user share.

mod identities;
mod links;
mod passkeys;
mod preferences;
mod second_factor;
mod sessions;
mod signatures;

pub use identities::ConfirmedIdentity;
pub use links::LogInLink;
pub(crate) use links::LogInLinks;
pub use preferences::PREFERENCES_MAX_BYTES;
pub(crate) use preferences::forget_preferences;
pub use second_factor::TotpSecret;
pub(crate) use second_factor::last_code_of;
pub use sessions::ListedSession;
pub use signatures::NewPasskey;
