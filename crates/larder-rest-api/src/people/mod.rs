//! The people of the server: users, their log-ins, devices and app passwords, and the audit log.
//!
//! These handlers only translate. `larder-team` stores what they are about, and checks who may change it.

pub(super) mod audit;
pub(super) mod devices;
pub(super) mod identities;
pub(super) mod links;
pub(super) mod passkeys;
pub(super) mod second_factor;
pub(super) mod sessions;
pub(super) mod settings;
pub(super) mod tokens;
pub(super) mod users;
