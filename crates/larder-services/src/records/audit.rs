//! The records of the audit log, newest first. `RecordChanges::note` adds an event to the commit that makes
//! the change. Only a later event of the same kind may replace it: see `audit_budget`. A record that events
//! share lies at the end of its hour. A sweep removes records that have expired.

use super::{Stored, UnknownFields, ordered};
use larder_core::{ProjectNumber, Timestamp};
use larder_messages::RunOutcome;
use larder_store::catalog::RecordTable;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use std::sync::Arc;

/// The longest name of a client that is recorded, in bytes. A page of the audit log has up to 1,000 events,
/// and must fit into 2 MiB.
const NAME_MAX_BYTES: usize = 100;
/// The length of the time at the beginning of a key.
const TIME_BYTES: usize = 8;
/// The events about something that has failed.
const FAILURES: [&str; 3] = ["log-in-failed", "share-refused", "schedule-failed"];

/// The client that has sent a request, as the records of a server name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestClient {
    /// The address of the client.
    pub address: IpAddr,
    /// The name of the client, as it introduced itself. Only printable ASCII is kept, without `"` and `\`.
    pub name: String,
    /// The id of the request. It is also in the answer and in the log of the server.
    pub request: String,
}

impl RequestClient {
    /// Describes the client at `address` that has sent `request` and calls itself `name`.
    pub fn new(address: IpAddr, name: &[u8], request: &str) -> Self {
        // JSON does not escape these characters.
        let is_plain = |byte: &&u8| (b' '..=b'~').contains(*byte) && !b"\"\\".contains(*byte);
        let name = name.iter().filter(is_plain).take(NAME_MAX_BYTES).map(|byte| char::from(*byte));
        Self { address, name: name.collect(), request: request.to_owned() }
    }
}

/// An event to record with the changes that it is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditEvent {
    /// The user who did it, or [`OPERATOR`](crate::OPERATOR), [`SERVER`](crate::SERVER) or
    /// [`STRANGER`](crate::STRANGER).
    pub actor: String,
    /// The id of the device, the app password or the session with which the user was logged in.
    pub token: Option<String>,
    /// The client, and its request; `None` for a command on the server.
    pub client: Option<Arc<RequestClient>>,
    /// The name of the event, such as `token-made`.
    pub event: &'static str,
    /// Why a log-in has failed, such as `wrong-password`.
    pub reason: Option<&'static str>,
    /// The project that it is about.
    pub project: Option<ProjectNumber>,
    /// The user, or the id of the token, that it is about.
    pub object: String,
    /// The names of the settings that were changed, never their values.
    pub settings: Vec<&'static str>,
    /// When the change becomes permanent. Until then, it can be undone.
    pub purge_at: Option<Timestamp>,
    /// The result of a scheduled run.
    pub outcome: Option<RunOutcome>,
    /// True for a user who gets only some records in an hour: not an admin.
    pub is_limited: bool,
}

/// An event, as it was recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// When it happened.
    pub at: Timestamp,
    /// The user who did it, or another actor: see [`AuditEvent::actor`].
    pub actor: String,
    /// The id of the device, the app password or the session with which the user was logged in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The address of the client; `None` for a command on the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The name of the client: see [`RequestClient::name`]. Early releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The id of the request: see [`RequestClient::request`]. Early releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The name of the event. Later releases record more events than this one.
    pub event: String,
    /// Why a log-in has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The project that it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectNumber>,
    /// The user, or the id of the token, that it is about.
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
    /// How many earlier events of the same kind and actor the record stands for, too.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub others: u64,
    /// Fields that this release does not know.
    #[serde(flatten)]
    pub other: UnknownFields,
    /// The inverted time, or that of the end of its hour, and a random number.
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

    /// Creates the record of an event. `random` distinguishes events of the same time.
    pub(super) fn new(event: AuditEvent, at: Timestamp, random: [u8; 8], expires: Timestamp) -> Self {
        let AuditEvent {
            actor,
            token,
            client,
            event,
            reason,
            project,
            object,
            settings,
            purge_at,
            outcome,
            is_limited: _,
        } = event;
        let client = client.as_deref();
        Self {
            at,
            actor,
            token,
            address: client.map(|client| client.address),
            client: client.map(|client| client.name.clone()),
            request: client.map(|client| client.request.clone()),
            event: event.to_owned(),
            reason: reason.map(str::to_owned),
            project,
            object,
            settings: settings.into_iter().map(str::to_owned).collect(),
            purge_at,
            outcome,
            others: 0,
            other: UnknownFields::new(),
            key: [inverted(at), random].concat(),
            expires: Some(expires),
        }
    }

    /// Returns the key that the record would have at another time.
    pub(super) fn key_at(&self, time: Timestamp) -> Vec<u8> {
        [&inverted(time), &self.key[TIME_BYTES..]].concat()
    }

    /// Returns the record that stands for `others`, too, under their common key.
    pub(super) fn shared(self, key: Vec<u8>, others: u64) -> Self {
        Self { key, others, ..self }
    }

    /// Returns true if this event and all that a list has after it are older than `since`.
    pub(crate) fn is_past(&self, since: Timestamp) -> bool {
        self.key.get(..TIME_BYTES).is_some_and(|time| *time > inverted(since)[..])
    }

    /// Returns true if the event is about something that has failed.
    pub fn has_failed(&self) -> bool {
        FAILURES.contains(&self.event.as_str())
    }

    /// Returns the key prefix of a project's events in the index.
    pub(crate) fn of_project(project: ProjectNumber) -> Vec<u8> {
        project.0.to_be_bytes().to_vec()
    }

    /// Returns the key prefix of an actor's events in the index. Names contain no NUL, so it does not match a
    /// longer name.
    pub(crate) fn of_actor(actor: &str) -> Vec<u8> {
        [actor.as_bytes(), &[0]].concat()
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Returns the names of the settings that a change contains, from all that it can contain.
pub(crate) fn names_of_changed(settings: &[(bool, &'static str)]) -> Vec<&'static str> {
    settings.iter().filter(|(is_changed, _)| *is_changed).map(|(_, name)| *name).collect()
}

/// Returns the bytes of a time so that later times sort first.
pub(super) fn inverted(at: Timestamp) -> [u8; TIME_BYTES] {
    ordered(at).map(|byte| !byte)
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
        let time = inverted(self.at);
        let of_actor = (Self::BY_ACTOR, [Self::of_actor(&self.actor), time.to_vec()].concat());
        let of_project = |project| (Self::BY_PROJECT, [Self::of_project(project), time.to_vec()].concat());
        self.project.map(of_project).into_iter().chain([of_actor]).collect()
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
        let times = [i64::MAX, 1, 0, -1, i64::MIN].map(|at| inverted(Timestamp(at)));
        assert!(times.is_sorted_by(|later, earlier| later < earlier), "{times:?}");
    }
}
