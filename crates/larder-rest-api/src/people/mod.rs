//! Endpoints for users, their logins, devices and app passwords, and the audit log.
//!
//! These handlers are thin adapters. `larder-services` stores the data and checks who may change
//! it.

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
