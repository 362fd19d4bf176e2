//! Tests valid requests by malicious members: a viewer, an editor and their devices must not be able to stop,
//! fill or take over the server.
//!
//! [`target::Target::attack`] states what must hold during and after each attack: the
//! server's memory hardly grows, the owner is still served, and the work ends soon after the client has
//! disconnected.

pub mod answers;
pub mod bodies;
pub mod copies;
pub mod far;
pub mod locks;
pub mod published;
pub mod rules;
pub mod strangers;
pub mod target;
pub mod unread;
