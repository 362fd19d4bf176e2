//! A change between its checks and its commit. `change` plans it, and `together` commits several at once.

use larder_core::{DrivePath, Location, Node};
use larder_store::{Expect, Op};

/// A deletion or a rename that is ready for a commit.
pub(super) struct PlannedChange {
    pub(super) expect: Vec<Expect>,
    /// Empty if there is nothing to do.
    pub(super) ops: Vec<Op>,
    pub(super) path: DrivePath,
    /// The new path; `None` for a deletion.
    pub(super) to: Option<DrivePath>,
    /// The place and the node that `path` leads to.
    pub(super) from: Location,
    pub(super) node: Node,
}
