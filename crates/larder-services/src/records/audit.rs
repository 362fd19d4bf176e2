//! Audit log records, ordered newest first.
//!
//! `RecordChanges::audit` adds an event to the commit that makes the change. Normally, each event
//! gets its own record, which is keyed by the time of the event and never changes. Expired records
//! are removed by the periodic sweep.
//!
//! If a user causes too many events within one clock hour, further events of the same kind share
//! one *aggregated* record (see `audit_budget`). That record is keyed by the end of the hour: 15:00
//! for events between 14:00 and 15:00.

use super::{Stored, UnknownFields, sortable_time};
use larder_core::{ProjectNumber, Timestamp};
use larder_rest_proto::RunOutcome;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;

/// The maximum recorded length of a client name, in bytes. An audit log page has up to 1,000 events
/// and must fit in 2 MiB.
const MAX_CLIENT_NAME_BYTES: usize = 100;
/// The length of the timestamp at the start of a key, in bytes.
const TIME_BYTES: usize = 8;
/// The events that represent failures.
const FAILURE_EVENTS: [&str; 3] = ["log-in-failed", "share-refused", "schedule-failed"];

/// The client that sent a request, as stored in the server's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestClient {
    /// The client's IP address.
    pub address: IpAddr,
    /// The client's self-reported name. Only printable ASCII is kept, excluding `"` and `\`.
    pub name: String,
    /// The request ID, which also appears in the response and in the server log.
    pub request_id: String,
}

impl RequestClient {
    /// Describes the client at `address` with the self-reported `name`, for the request with ID
    /// `request_id`.
    pub fn new(address: IpAddr, name: &[u8], request_id: &str) -> Self {
        // Keep only characters that JSON does not need to escape.
        let is_plain = |byte: &&u8| (b' '..=b'~').contains(*byte) && !b"\"\\".contains(*byte);
        let name = name
            .iter()
            .filter(is_plain)
            .take(MAX_CLIENT_NAME_BYTES)
            .map(|byte| char::from(*byte));
        Self {
            address,
            name: name.collect(),
            request_id: request_id.to_owned(),
        }
    }
}

/// An event to record together with the changes that it describes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditEvent {
    /// The user who did it, or [`OPERATOR`](crate::OPERATOR), [`SERVER`](crate::SERVER) or
    /// [`ANONYMOUS`](crate::ANONYMOUS).
    pub actor: String,
    /// The ID of the device, the app password or the session with which the user was logged in.
    pub token_id: Option<String>,
    /// The client and its request, or `None` for a command run on the server's machine.
    pub client: Option<Arc<RequestClient>>,
    /// The name of the event, such as `token-made`.
    pub event: &'static str,
    /// Why a login failed, such as `wrong-password`.
    pub reason: Option<&'static str>,
    /// The affected project.
    pub project: Option<ProjectNumber>,
    /// The affected user, or the ID of the affected token.
    pub object: String,
    /// The names of the settings that were changed, never their values.
    pub settings: Vec<&'static str>,
    /// When the change becomes permanent. Until then, it can be undone.
    pub purge_at: Option<Timestamp>,
    /// The result of a scheduled run.
    pub outcome: Option<RunOutcome>,
    /// True if the actor is subject to the hourly limit on audit records, which applies to
    /// non-admins.
    pub is_rate_limited: bool,
}

/// A stored audit log event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// When it happened.
    pub at: Timestamp,
    /// The user who did it, or another actor: see [`AuditEvent::actor`].
    pub actor: String,
    /// The ID of the device, the app password or the session with which the user was logged in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "token")]
    pub token_id: Option<String>,
    /// The address of the client; `None` for a command on the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The name of the client: see [`RequestClient::name`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The ID of the request: see [`RequestClient::request_id`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "request")]
    pub request_id: Option<String>,
    /// The event name. Newer releases may record events that this release does not know.
    pub event: String,
    /// Why a login failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The affected project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectNumber>,
    /// The affected user, or the ID of the affected token.
    pub object: String,
    /// The names of the settings that were changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
    /// When the change becomes permanent. Until then, it can be undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_at: Option<Timestamp>,
    /// The result of a scheduled run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<RunOutcome>,
    /// The number of earlier events of the same kind and actor that this record also represents.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "others")]
    pub earlier_events: u64,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
    /// The inverted timestamp (the end of the hour, for an aggregated record), followed by a random
    /// number.
    #[serde(skip)]
    key: Vec<u8>,
    /// The expiry of the record. It is set only while the record is written.
    #[serde(skip)]
    expires: Option<Timestamp>,
}

impl AuditEntry {
    /// The index by project and inverted time.
    pub(crate) const BY_PROJECT: u8 = 0;
    /// The index by actor and inverted time.
    pub(crate) const BY_ACTOR: u8 = 1;

    /// Creates the record of an event. `random` distinguishes events with the same timestamp.
    pub(super) fn new(
        event: AuditEvent,
        at: Timestamp,
        random: [u8; 8],
        expires: Timestamp,
    ) -> Self {
        let AuditEvent {
            actor,
            token_id,
            client,
            event,
            reason,
            project,
            object,
            settings,
            purge_at,
            outcome,
            is_rate_limited: _,
        } = event;

        let client = client.as_deref();
        Self {
            at,
            actor,
            token_id,
            address: client.map(|client| client.address),
            client: client.map(|client| client.name.clone()),
            request_id: client.map(|client| client.request_id.clone()),
            event: event.to_owned(),
            reason: reason.map(str::to_owned),
            project,
            object,
            settings: settings.into_iter().map(str::to_owned).collect(),
            purge_at,
            outcome,
            earlier_events: 0,
            unknown_fields: UnknownFields::new(),
            key: [inverted_time(at), random].concat(),
            expires: Some(expires),
        }
    }

    /// Returns the key that the record would have at another time.
    pub(super) fn key_at(&self, time: Timestamp) -> Vec<u8> {
        [&inverted_time(time), &self.key[TIME_BYTES..]].concat()
    }

    /// Turns this into an aggregated record under `key` that also represents `earlier_events`
    /// earlier events.
    pub(super) fn into_aggregate(self, key: Vec<u8>, earlier_events: u64) -> Self {
        Self {
            key,
            earlier_events,
            ..self
        }
    }

    /// Returns true if this event and all events listed after it are older than `since`.
    pub(crate) fn ends_scan_since(&self, since: Timestamp) -> bool {
        // Keys start with the inverted time, so a greater key is an older event.
        self.key
            .get(..TIME_BYTES)
            .is_some_and(|time| *time > inverted_time(since)[..])
    }

    /// Returns true if the event represents a failure.
    pub fn is_failure(&self) -> bool {
        FAILURE_EVENTS.contains(&self.event.as_str())
    }

    /// Returns the key prefix of a project's events in the index.
    pub(crate) fn project_prefix(project: ProjectNumber) -> Vec<u8> {
        project.0.to_be_bytes().to_vec()
    }

    /// Returns the key prefix of an actor's events in the index. The prefix ends in NUL, which
    /// names cannot contain, so it does not match a longer name.
    pub(crate) fn actor_prefix(actor: &str) -> Vec<u8> {
        [actor.as_bytes(), &[0]].concat()
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Returns the names whose flag is true, that is, the settings that a change touches.
pub(crate) fn changed_names(settings: &[(bool, &'static str)]) -> Vec<&'static str> {
    settings
        .iter()
        .filter(|(is_changed, _)| *is_changed)
        .map(|(_, name)| *name)
        .collect()
}

/// Encodes a timestamp so that later times sort first.
pub(super) fn inverted_time(at: Timestamp) -> [u8; TIME_BYTES] {
    sortable_time(at).map(|byte| !byte)
}

impl Stored for AuditEntry {
    const TABLE: RecordTable = RecordTable::Audit;

    fn key(&self) -> Vec<u8> {
        self.key.clone()
    }

    fn with_key(self, key: Vec<u8>) -> Self {
        Self { key, ..self }
    }

    fn indexes(&self) -> Vec<(u8, Vec<u8>)> {
        let time = inverted_time(self.at);
        let index_key = |prefix: Vec<u8>| [prefix, time.to_vec()].concat();
        let mut indexes = Vec::new();
        if let Some(project) = self.project {
            indexes.push((Self::BY_PROJECT, index_key(Self::project_prefix(project))));
        }
        indexes.push((Self::BY_ACTOR, index_key(Self::actor_prefix(&self.actor))));
        indexes
    }

    fn expires(&self) -> Option<Timestamp> {
        self.expires
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_times_sort_first() {
        let times = [i64::MAX, 1, 0, -1, i64::MIN].map(|at| inverted_time(Timestamp(at)));
        assert!(
            times.is_sorted_by(|later, earlier| later < earlier),
            "{times:?}"
        );
    }
}
