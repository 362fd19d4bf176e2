//! Notifies devices when a project's change feed has new entries or their rules have changed.
//!
//! `all_projects` is the stream with which a device follows all its projects at once. It is sent
//! over a WebSocket, or as server-sent events by the `events` module.

pub(crate) mod all_projects;
mod events;
