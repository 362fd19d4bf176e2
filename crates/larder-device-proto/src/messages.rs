//! Request and response bodies. `PROTOCOL.md` has an example of each call, and a test replays those
//! examples. New fields must be optional, to stay compatible with other releases.

use crate::step::WireLocation;
use crate::text::parse_number;
use crate::{QuotaSpace, WireDeviceNews, WireEntry, WireLock, WireNode, WireOutboxEntry};
use larder_core::FailedStep;
use larder_core::Result;
use serde::{Deserialize, Serialize};

/// The response to `GET /projects/PROJECT`, from which a device starts syncing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireProject {
    /// The root folder.
    pub root: WireNode,
    /// The caller's role: owner, editor or viewer.
    pub role: String,
    /// The position in the change feed.
    pub cursor: String,
}

/// One page of a folder listing, sorted bytewise by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WirePage {
    /// The entries.
    pub entries: Vec<WireEntry>,
    /// Whether more entries follow this page.
    pub more: bool,
}

/// A request to list folders and their descendants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireTreeRequest {
    /// Between 1 and [`MAX_TREE_FOLDERS`](crate::MAX_TREE_FOLDERS) folder ids, as decimal strings.
    pub folders: Vec<String>,
}

/// The JSON form of [`TreePage`](crate::TreePage).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireTreePage {
    /// The number of requested folders that were processed, counting from the first.
    pub done: usize,
    /// The listed folders, in breadth-first order.
    pub folders: Vec<WireTreeFolder>,
    /// The ids of the folders that exist but could not be listed, as decimal strings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<String>,
}

/// One folder in a [`WireTreePage`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireTreeFolder {
    /// The folder id, as a decimal string.
    pub id: String,
    /// The first page of its listing.
    pub page: WirePage,
}

/// An entry in the change feed. It carries the resulting state, so applying it twice or late is
/// harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WireChange {
    /// The node that `name` in `parent` now refers to.
    Name {
        /// The folder id, as a decimal string.
        parent: String,
        /// The name.
        name: String,
        /// The node, or `None` if the name no longer exists.
        node: Option<Box<WireNode>>,
    },
    /// The current state of a node.
    Node(Box<WireNode>),
    /// The id of a node whose last name was removed, as a decimal string.
    Gone(String),
}

impl WireChange {
    /// Returns the node whose state the change includes.
    pub fn node(&self) -> Option<&WireNode> {
        match self {
            Self::Name { node, .. } => node.as_deref(),
            Self::Node(node) => Some(node),
            Self::Gone(_) => None,
        }
    }
}

/// One page of the change feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireChanges {
    /// The changes, oldest first.
    pub changes: Vec<WireChange>,
    /// The feed position after the last change.
    pub cursor: String,
    /// Whether more changes follow this page.
    pub more: bool,
    /// Whether deleted nodes were purged in this part of the feed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purged: bool,
    /// The project's quota usage, or `None` if it has no quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<WireSpace>,
    /// The free space of the server in whole MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_mib: Option<u64>,
    /// On the last page, the locks that block changes by this device.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locks: Vec<WireLock>,
}

/// The response to `POST /check`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireCheckResponse {
    /// The results for the first projects of the request. `None` means that the device has to read
    /// the project's feed and rules.
    pub unchanged: Vec<Option<WireUnchanged>>,
}

/// A project without changes, new rules or locks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireUnchanged {
    /// The end of the change feed.
    pub cursor: String,
    /// The quota usage, if the project has a quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<WireSpace>,
    /// The free space of the server in whole MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_mib: Option<u64>,
}

/// The quota usage of a project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireSpace {
    /// Total size of the project's files in bytes, as a decimal string.
    pub used: String,
    /// Bytes remaining under the quota, as a decimal string.
    pub available: String,
}

impl WireSpace {
    /// Parses the byte counts.
    ///
    /// # Errors
    /// `Corrupt` if a field is not a number.
    pub fn decode(&self) -> Result<QuotaSpace> {
        Ok(QuotaSpace {
            used_bytes: parse_number(&self.used)?,
            available_bytes: parse_number(&self.available)?,
        })
    }
}

impl From<QuotaSpace> for WireSpace {
    fn from(space: QuotaSpace) -> Self {
        let QuotaSpace {
            used_bytes,
            available_bytes,
        } = space;
        Self {
            used: used_bytes.to_string(),
            available: available_bytes.to_string(),
        }
    }
}

/// The nodes along a path, up to the first component that does not exist.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireResolvedPath {
    /// One entry per path component.
    pub entries: Vec<WireEntry>,
    /// Whether the whole path exists.
    pub complete: bool,
}

/// A request to apply a device's outbox entries, in order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WirePushRequest {
    /// If true, the entries may refer to device-hosted content whose chunks the server does not
    /// have. If false, the device relies on the server to store everything it pushes.
    #[serde(default)]
    pub held: bool,
    /// The entries, at most [`MAX_REQUEST_ENTRIES`](crate::MAX_REQUEST_ENTRIES).
    pub entries: Vec<WireOutboxEntry>,
}

/// The response to [`WirePushRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WirePushResponse {
    /// The number of entries applied, counting from the first.
    pub done: usize,
    /// Why the next entry was rejected, or `None` if all were applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<WireRejection>,
    /// Further conflicts, in the order of their entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_conflicts: Vec<WireLaterConflict>,
    /// The current state of everything touched by the applied entries and the rejected entry.
    pub changes: Vec<WireChange>,
    /// A change feed position after the applied entries. If none were applied, it only identifies
    /// the server process, so that a device can detect a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The request of [`Origin::states`](crate::Origin::states).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WireStateRequest {
    /// The names to describe.
    pub names: Vec<WireLocation>,
    /// The ids of the nodes to describe, as decimal strings.
    pub nodes: Vec<String>,
}

/// The JSON form of a [`StatePage`](crate::StatePage).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireStatePage {
    /// How many of the names, followed by the nodes, are described.
    pub done: usize,
    /// Their state.
    pub changes: Vec<WireChange>,
    /// The described nodes that are gone and cannot be restored, as decimal strings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub purged: Vec<String>,
    /// The current position of the change feed.
    pub cursor: String,
}

/// The nodes that a query asks about.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireNodeIds {
    /// Up to [`MAX_QUERY_NODES`](crate::MAX_QUERY_NODES) node ids, as decimal strings.
    pub nodes: Vec<String>,
}

/// The reason an entry was rejected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireRejection {
    /// The error kind.
    pub kind: String,
    /// A human-readable message.
    pub message: String,
    /// The step that does not fit the server's tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<FailedStep>,
    /// The hex ids of chunks that the entry needs but the server does not have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_chunks: Vec<String>,
}

/// The JSON form of a [`LaterConflict`](crate::LaterConflict).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireLaterConflict {
    /// The position of the entry in the request.
    pub entry: usize,
    /// The step that expects another name or content.
    pub step: FailedStep,
    /// The current state of everything that the entry touches.
    pub changes: Vec<WireChange>,
}

/// A range of node ids allocated to a device.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WireIdRange {
    /// The range number, starting at 1.
    pub range: u32,
}

/// A request to replace a device's selective sync rules.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WireRulesUpdate {
    /// One rule per line.
    pub text: String,
    /// The version of the rules being replaced.
    pub version: u64,
}

/// A notification from the server. An unknown notification from a newer release decodes with no
/// fields set, and is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireNotification {
    /// If set, the server is requesting a status report from the device. The value is the id of the
    /// notification stream, which the device quotes in its report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<u64>,
    /// The changes to all projects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<WireDeviceNews>,
}

/// An error response, in the problem details format of RFC 9457.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireProblem {
    /// Advice for the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The error kind.
    pub kind: String,
    /// The name of the [`ErrorCode`](larder_core::ErrorCode).
    #[serde(default)]
    pub code: String,
    /// The parameters of the error code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub params: Option<larder_core::ErrorParams>,
    /// The HTTP status.
    #[serde(default)]
    pub status: u16,
    /// The HTTP reason phrase.
    #[serde(default)]
    pub title: String,
    /// The problem type, which is always `about:blank`.
    #[serde(default, rename = "type")]
    pub about: String,
    /// A human-readable message.
    pub detail: String,
    /// True if the error concerns content stored on another machine, so the server itself is still
    /// available.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub elsewhere: bool,
}
