//! Tests valid requests from malicious members. A viewer, an editor and their devices must not be
//! able to stall the server, exhaust its resources or take it over.
//!
//! [`target::Target::attack`] checks the invariants that must hold during and after each attack:
//! the server's memory barely grows, the owner is still served, and the work stops soon after the
//! client disconnects.

pub mod amplification;
pub mod anonymous;
pub mod bodies;
pub mod copies;
pub mod expensive;
pub mod locks;
pub mod published;
pub mod rules;
pub mod target;
pub mod unread;
