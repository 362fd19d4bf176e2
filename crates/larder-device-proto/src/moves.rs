//! The messages about moves between projects.

use crate::step::WireLocation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of copies in one [`WireCopies`].
pub const MAX_REPORTED_COPIES: usize = 256;

/// Where a file or folder is after a move to another project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NewPlace {
    /// The address `PROJECT/PATH`, with the name that the project has for the user.
    Named(String),
    /// A project that the user cannot see.
    Hidden,
}

/// How a node has left its project.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Where the node is now.
    pub place: NewPlace,
    /// True if the node is a folder, or was moved as part of a folder.
    pub with_folder: bool,
}

/// The response of [`Origin::departures`](crate::Origin::departures).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireDepartures {
    /// The nodes that have moved to another project, by node id. Other nodes are left out.
    pub moved: BTreeMap<String, Departure>,
}

/// The request of [`Origin::move_out`](crate::Origin::move_out).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireMove {
    /// The name to move, with its node.
    pub from: WireLocation,
    /// The ID of the destination project.
    pub project: String,
    /// The new name in that project, with the node that it replaces, if any.
    pub to: WireLocation,
}

/// The response of [`Origin::move_out`](crate::Origin::move_out).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireMoved {
    /// The id of the node in the destination, as a decimal string.
    pub node: String,
    /// The users who cannot read the node, but can still read earlier versions in the old project.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_readers: Vec<String>,
}

/// The request of [`Origin::report_copies`](crate::Origin::report_copies).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireCopies {
    /// The ID of the project that has the copies.
    pub project: String,
    /// The node id of each copy, by the node id of its source. At most [`MAX_REPORTED_COPIES`].
    pub copies: BTreeMap<String, String>,
}

/// The response of [`Origin::report_copies`](crate::Origin::report_copies).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WireReportedCopies {
    /// Like [`WireMoved::earlier_readers`], by the node id of each copy that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_readers: BTreeMap<String, Vec<String>>,
}
