//! The messages with which a device follows all its projects at once. Source: `PROTOCOL.md`
//! § Following many projects.

use crate::WireLimits;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of projects in one [`WireCheckRequest`].
pub const MAX_CHECKED_PROJECTS: usize = 256;

/// An event of `GET /news`. An empty event confirms that nothing has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WireDeviceNews {
    /// The IDs of the projects whose change feeds the device should read.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub changed: BTreeSet<String>,
    /// The versions of the device's rules that may have changed, by project ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rules: BTreeMap<String, u64>,
    /// True if the device should check all its projects.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub check: bool,
    /// True if the user's projects, their names or the user's roles may have changed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub projects: bool,
    /// The limits that apply to the device, if they may have changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<WireLimits>,
}

/// The body of `POST /check`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireCheckRequest {
    /// At most [`MAX_CHECKED_PROJECTS`] projects.
    pub projects: Vec<WirePosition>,
}

/// How far a device has followed a project.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WirePosition {
    /// The project's ID.
    pub id: String,
    /// The device's cursor.
    pub after: String,
    /// The [tag](crate::RulesRecord::tag) of the device's rules.
    pub rules: String,
}
