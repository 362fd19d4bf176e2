//! Bodies of requests and responses. `PROTOCOL.md` has an example of each call, which a test replays. Other
//! releases send and read them, so a new field must be optional.

use crate::text::number;
use crate::{QuotaSpace, WireEntry, WireNode, WireOutboxEntry};
use larder_core::Result;
use serde::{Deserialize, Serialize};

/// The starting point of a device: response of `GET /projects/PROJECT`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireProject {
    /// The top folder.
    pub root: WireNode,
    /// The role of the caller: owner, editor or viewer.
    pub role: String,
    /// The position in the change feed.
    pub cursor: String,
}

/// One page of a folder listing, in byte order of the names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WirePage {
    /// The entries.
    pub entries: Vec<WireEntry>,
    /// There are more after the last of them.
    pub more: bool,
}

/// One entry of the change feed, with the resulting state, so that applying it twice or late is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WireChange {
    /// The node that `name` in `parent` leads to now.
    Name {
        /// The folder, decimal.
        parent: String,
        /// The name.
        name: String,
        /// The node; `None` if the name is free.
        node: Option<Box<WireNode>>,
    },
    /// A node as it is now.
    Node(Box<WireNode>),
    /// The id of a node that lost its last name, decimal.
    Gone(String),
}

/// One page of the change feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireChanges {
    /// The changes, oldest first.
    pub changes: Vec<WireChange>,
    /// The position after the last of them.
    pub cursor: String,
    /// There are more.
    pub more: bool,
    /// The space of the project; `None` without a quota, and from earlier servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<WireSpace>,
}

/// The space of a project with a quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSpace {
    /// Bytes of its files, decimal.
    pub used: String,
    /// Bytes by which they can grow, decimal.
    pub available: String,
}

impl WireSpace {
    /// Decodes the numbers.
    ///
    /// # Errors
    /// `Corrupt` for anything else than numbers.
    pub fn read(&self) -> Result<QuotaSpace> {
        Ok(QuotaSpace { used_bytes: number(&self.used)?, available_bytes: number(&self.available)? })
    }
}

impl From<QuotaSpace> for WireSpace {
    fn from(space: QuotaSpace) -> Self {
        let QuotaSpace { used_bytes, available_bytes } = space;
        Self { used: used_bytes.to_string(), available: available_bytes.to_string() }
    }
}

/// The nodes on a path, up to the first name that does not exist.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireFound {
    /// One entry for each name.
    pub entries: Vec<WireEntry>,
    /// All of the path exists.
    pub complete: bool,
}

/// Outbox entries that a device asks to apply, in order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireEntries {
    /// The entries may refer to contents that devices hold, although the server lacks their chunks. Otherwise
    /// the device relies on the server for all that it sends.
    #[serde(default)]
    pub held: bool,
    /// Ids of up to [`SOURCES_MAX`](crate::SOURCES_MAX) files, decimal. Devices may hold chunks that the new
    /// contents share with these.
    #[serde(default)]
    pub sources: Vec<String>,
    /// At most [`PUSHED_MAX`](crate::PUSHED_MAX).
    pub entries: Vec<WireOutboxEntry>,
}

/// The response to [`WireEntries`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WirePushed {
    /// The number of entries, from the first on, that are applied.
    pub done: usize,
    /// Why the next one was not; `None` if all were.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<WireRefused>,
    /// The present state of everything that those entries touch.
    pub changes: Vec<WireChange>,
    /// A position in the change feed behind the applied entries; `None` if there are none, and from earlier
    /// servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Why an entry was not applied.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireRefused {
    /// The kind of the error.
    pub kind: String,
    /// The message for people.
    pub what: String,
    /// The chunks that the server lacks for the entry, in hexadecimal digits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
}

/// A range of node ids that a device received.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WireRange {
    /// Its number, from 1 on.
    pub range: u32,
}

/// New rules of a device.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WireRulesUpdate {
    /// One rule per line.
    pub text: String,
    /// The version of the rules that they replace.
    pub version: u64,
}

/// A notification. An unknown one, of a later version, has no field and counts as a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireNews {
    /// The new position of the change feed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub news: Option<String>,
    /// The new version of the device's rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<u64>,
    /// The number of the stream, if the server asks the device for a report of its state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<u64>,
}

/// An error response. Source: RFC 9457.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireProblem {
    /// Advice for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The kind of the error.
    pub kind: String,
    /// The HTTP status.
    #[serde(default)]
    pub status: u16,
    /// The name of the status.
    #[serde(default)]
    pub title: String,
    /// Always `about:blank`.
    #[serde(default, rename = "type")]
    pub about: String,
    /// The message for people.
    pub what: String,
    /// True if the content is on another machine, so that the rest of the server is available.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub elsewhere: bool,
}
