//! A change that has been validated but not yet committed. `change` plans it, and `atomic` commits
//! several at once.

use larder_core::{DrivePath, Location, Node};
use larder_store::{Expect, Op};

/// A deletion or rename that is ready to be committed.
pub(super) struct PlannedChange {
    pub(super) expect: Vec<Expect>,
    /// Empty if there is nothing to do.
    pub(super) ops: Vec<Op>,
    pub(super) path: DrivePath,
    /// The new path; `None` for a deletion.
    pub(super) to: Option<DrivePath>,
    /// The location that `path` resolves to. `node` is the node there.
    pub(super) from: Location,
    pub(super) node: Node,
}
