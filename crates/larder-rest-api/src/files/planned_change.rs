//! A change that has been validated but not yet committed. `change` plans it, and `atomic` commits
//! several at once.

use larder_core::{DrivePath, Location, Node, Result};
use larder_drive::{Actor, Drive};
use larder_store::{Durability, Expect, Op};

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
    /// The token from [`Drive::change_tokens`] that the folder `node` must still have.
    pub(super) change_token: Option<u64>,
}

/// Applies `changes` in one commit.
pub(super) fn commit_all(drive: &Drive, actor: &Actor, changes: &[PlannedChange]) -> Result<()> {
    let expect = changes
        .iter()
        .flat_map(|change| change.expect.clone())
        .collect();
    let ops = changes
        .iter()
        .flat_map(|change| change.ops.clone())
        .collect();
    let (folders, tokens) = changes
        .iter()
        .filter_map(|change| Some((change.node.id, change.change_token?)))
        .unzip();

    let commits = drive.commits().if_unchanged(folders, tokens);
    commits.commit(actor, expect, ops, Durability::Process)?;
    Ok(())
}
